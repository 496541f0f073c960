// Makes elements. Texts become text nodes, never HTML, so nothing that a user's program has
// printed or named can become a part of the page.

export function h(tag, attributes = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

// Return a notice for a page that has nothing else to show.
export function notice(text) {
  return h("p", { class: "notice" }, text);
}

// Return the parts of a text, in which the ids of tasks that `addressOf` knows are links.
export function withLinks(text, addressOf) {
  return text.split(/(\w+-\d+)/).map((part, place) => (place % 2 && addressOf(part) ? h("a", { href: addressOf(part) }, part) : part));
}

export const isAtEnd = (element) => element.scrollTop + element.clientHeight > element.scrollHeight - 30;

// Give an element these children, but keep the nodes that it has and change only what differs.
// So the focus, the selected text and the scroll position survive an update. Nodes are matched by
// tag and `data-key`. They keep their listeners.
export function show(parent, ...children) {
  const focused = document.activeElement;
  patch(parent, h("div", {}, children));
  if (focused !== document.activeElement && parent.contains(focused)) focused.focus({ preventScroll: true });
}

function patch(old, fresh) {
  const keyOf = (node) => `${node.nodeName} ${node.dataset?.key ?? ""}`;
  const unused = new Map();
  for (const node of old.childNodes) unused.get(keyOf(node))?.push(node) ?? unused.set(keyOf(node), [node]);
  const nodes = [...fresh.childNodes].map((node) => {
    const kept = unused.get(keyOf(node))?.shift();
    if (kept instanceof Text) patchText(kept, node.data);
    else if (kept) patchElement(kept, node);
    return kept ?? node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  nodes.forEach((node, place) => node === old.childNodes[place] || old.insertBefore(node, old.childNodes[place] ?? null));
}

function patchElement(old, fresh) {
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  patch(old, fresh);
}

function patchText(node, text) {
  const { data } = node;
  if (data === text) return;
  let same = 0;
  while (same < data.length && data[same] === text[same]) same++;
  node.replaceData(same, data.length - same, text.slice(same));
}
