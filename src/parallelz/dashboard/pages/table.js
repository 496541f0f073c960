// A table whose rows change while one looks at it. Only visible cells whose text has changed are
// touched, so a thousand engines can be updated every second.
//
// A column has a `title`, and functions of a row: `text`; and perhaps `value` to sort by (then its
// title is a button), `link` to an address, `tone` for a class, `hint`, `share` for a bar in
// the cell, and `content` to show instead of the text. `isNumber` aligns it, and
// `isOptional` hides it while it is empty.

import { h, show } from "./dom.js";

const MANY = 100; // rows; fewer are always up to date
const MARGIN = 20;
const MARGIN_PX = 18; // the empty end of the last column

export class Table {
  constructor(label, columns, keyOf, { sort = null, isDescending = false } = {}) {
    this.columns = columns;
    this.keyOf = keyOf;
    this.sort = sort;
    this.isDescending = isDescending;
    this.rows = [];
    this.lines = new Map();
    this.heads = columns.map((column) => this.head(column));
    this.body = h("tbody");
    this.element = h(
      "div",
      { class: "scroll" },
      h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, this.heads)), this.body),
    );
    this.mark();
    this.hintAtMore();
    this.scrolled = () => this.update(this.rows);
  }

  // Narrow screens often show no scroll bar.
  hintAtMore() {
    const box = this.element;
    const look = () => box.classList.toggle("goes-on", !box.scrollLeft && box.scrollWidth > box.clientWidth + MARGIN_PX);
    const observer = new ResizeObserver(look);
    for (const each of [box, box.firstChild]) observer.observe(each);
    box.addEventListener("scroll", look, { passive: true });
  }

  head(column) {
    const title = column.value
      ? h("button", { type: "button", onclick: () => this.sortBy(column) }, column.title)
      : column.title;
    return h("th", { scope: "col", class: column.isNumber ? "number" : null }, title);
  }

  sortBy(column) {
    this.isDescending = this.sort === column.title ? !this.isDescending : Boolean(column.isNumber);
    this.sort = column.title;
    this.mark();
    this.update(this.rows);
  }

  mark() {
    this.columns.forEach((column, place) => {
      const order = this.isDescending ? "descending" : "ascending";
      if (column.title === this.sort) this.heads[place].setAttribute("aria-sort", order);
      else this.heads[place].removeAttribute("aria-sort");
    });
  }

  update(rows) {
    this.rows = rows;
    const column = this.columns.find((each) => each.title === this.sort);
    const sorted = column ? [...rows].sort((a, b) => this.compare(column, a, b)) : rows;
    const before = this.lines;
    const isVisible = this.visible();
    const hidden = this.columns.map((each) => Boolean(each.isOptional) && !rows.some(each.text));
    this.heads.forEach((head, place) => (head.hidden = hidden[place]));
    // Remove first, so that the other rows need not move.
    const keys = new Set(rows.map(this.keyOf));
    for (const [key, line] of before) if (!keys.has(key)) line.element.remove();
    const focused = document.activeElement;
    this.lines = new Map();
    sorted.forEach((row, place) => {
      const key = this.keyOf(row);
      const known = before.get(key);
      const line = known ?? new Line(this.columns);
      this.lines.set(key, line);
      if (!known || isVisible(place)) line.show(row, hidden);
      const there = this.body.children[place];
      if (there !== line.element) this.body.insertBefore(line.element, there ?? null);
    });
    if (focused !== document.activeElement && this.body.contains(focused)) focused.focus({ preventScroll: true });
  }

  // Return a function that tells whether the row at a place can be seen, or nearly.
  visible() {
    const box = this.body.getBoundingClientRect();
    const height = box.height / Math.max(this.lines.size, 1);
    if (this.lines.size < MANY || !height) return () => true;
    addEventListener("scroll", this.scrolled, { passive: true, once: true });
    const first = -box.top / height - MARGIN;
    const last = (innerHeight - box.top) / height + MARGIN;
    return (place) => place > first && place < last;
  }

  compare(column, a, b) {
    const [one, other] = [column.value(a), column.value(b)];
    const order = one === other ? 0 : one == null || one < other ? -1 : 1;
    return this.isDescending ? -order : order;
  }
}

class Line {
  constructor(columns) {
    this.columns = columns;
    this.shown = columns.map(() => null);
    this.cells = columns.map((column) => h("td", { class: column.isNumber ? "number" : null }));
    this.element = h("tr", {}, this.cells);
  }

  show(row, hidden) {
    this.columns.forEach((column, place) => {
      this.cells[place].hidden = hidden[place];
      const text = String(column.text(row) ?? "");
      const link = column.link?.(row) ?? null;
      const tone = column.tone?.(row) ?? "";
      const hint = column.hint?.(row) ?? "";
      const state = `${text}\n${link}\n${tone}\n${hint}\n${column.share?.(row).toFixed(2)}`;
      if (state === this.shown[place]) return;
      this.shown[place] = state;
      const cell = this.cells[place];
      const content = column.content?.(row) ?? (link && text ? h("a", { href: link }, text) : text);
      show(cell, content, column.share && h("i", { class: "meter", style: `--share: ${Math.min(column.share(row), 1)}` }));
      cell.className = `${column.isNumber ? "number" : ""} ${column.class ?? ""} ${tone}`.trim();
      cell.classList.toggle("metered", Boolean(column.share));
      cell.title = column.class === "name" ? `${text}\n${hint}`.trim() : hint; // names may be cut
    });
  }
}
