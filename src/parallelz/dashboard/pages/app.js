// Shows the page that the address names, and keeps it up to date while somebody can see it.

import "./colours.js";
import { h, notice } from "./dom.js";
import { link, note, read } from "./place.js";
import { Refused, ask, tokenFor } from "./server.js";
import { showState } from "./state.js";

const PERIOD_MS = 1000;
const PERIOD_MAX_MS = 5000;
const PAUSE_PER_UPDATE = 20; // if engines use all cores, updates take long and should be rare
const STATE_PERIOD_MS = 5000;
const PAGES = {
  overview: "Now",
  stream: "Tasks",
  failures: "Failures",
  search: "Search",
  logs: "Logs",
};
const OTHER_PAGES = { task: "Task", group: "Failed tasks" };

const main = document.getElementById("page");
const nav = document.getElementById("pages");

let page = null; // has update(), which is called every second, and perhaps close()
let opened = 0;
let timer = 0;
let stateDue = 0;

async function open() {
  const name = read().get("page") ?? "overview";
  const number = ++opened;
  const known = name in PAGES || name in OTHER_PAGES ? name : "overview";
  const { Page } = await import(`./${known}.js`);
  if (number !== opened) return; // the user has gone on
  nav.replaceChildren(
    ...Object.entries(PAGES).map(([each, title]) =>
      h("a", { href: link(each), "aria-current": each === known ? "page" : null }, title),
    ),
  );
  page?.close?.();
  main.replaceChildren();
  main.className = known;
  page = new Page(main, read());
  document.title = `${PAGES[known] ?? OTHER_PAGES[known]} · parallelz`;
  tick();
}

async function tick() {
  clearTimeout(timer);
  const shown = page;
  if (document.hidden || !shown) return;
  if (Date.now() > stateDue) {
    stateDue = Date.now() + STATE_PERIOD_MS;
    ask("overview").then(showState, () => {}); // the page itself says what is wrong
  }
  const begin = Date.now();
  try {
    await shown.update();
    if (shown === page) main.querySelector(":scope > .notice.trouble")?.remove();
  } catch (error) {
    if (shown === page) tell(error);
  }
  clearTimeout(timer);
  const pause = shown.wasUpdated ? PAUSE_PER_UPDATE * (Date.now() - begin) : 0; // the first has more to read
  shown.wasUpdated = true;
  timer = setTimeout(tick, Math.min(Math.max(PERIOD_MS, pause), PERIOD_MAX_MS));
}

// Say above the page what is wrong. What it shows already stays.
function tell(error) {
  const isAnswer = error instanceof Refused;
  if (!isAnswer && !(error instanceof TypeError && /fetch|network|load/i.test(error.message))) {
    console.error(error);
  }
  const text = isAnswer ? error.message : "The dashboard does not answer. Is it still running?";
  const old = main.querySelector(":scope > .notice.trouble");
  if (old?.textContent === text) return;
  old?.remove();
  const told = notice(text);
  told.classList.add("trouble");
  main.prepend(told);
}

async function start() {
  const code = read().get("code");
  if (code) {
    const token = await tokenFor(code);
    if (token) note({ code: null, token });
  }
  if (!read().get("token")) {
    main.replaceChildren(
      notice("This address has no valid token. Use the address that the dashboard has printed."),
    );
    return;
  }
  addEventListener("hashchange", open);
  document.addEventListener("visibilitychange", tick);
  await open();
}

start();
