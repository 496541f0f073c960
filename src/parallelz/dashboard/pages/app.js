// Shows the page that the address names, and keeps it up to date while somebody can see it.
//
// Only this module decides whether a page is current. It builds the page again when its run has
// changed, updates it whatever has the focus, and marks it as old when an update fails or is slow.
//
// A page is `new Page(main, place, { run, refresh })`. It has `update(overview, run)`, and perhaps
// `close()` and `period`, the least milliseconds between updates. `refresh()` asks for one now.

import "./colours.js";
import { h, show } from "./dom.js";
import * as failures from "./failures.js";
import * as group from "./group.js";
import * as logs from "./logs.js";
import * as overview from "./overview.js";
import { link, note, read } from "./place.js";
import * as search from "./search.js";
import { Refused, abandon, ask, askAlways, tokenFor } from "./server.js";
import { showRuns, showState, showTrouble } from "./state.js";
import * as stream from "./stream.js";
import * as task from "./task.js";

const PERIOD_MS = 1000;
const PERIOD_MAX_MS = 5000;
const PAUSE_PER_UPDATE = 20; // if engines use all cores, updates take long and should be rare
const PAUSE_PER_UPDATE_MIN = 5; // this one also holds beyond PERIOD_MAX_MS
const SLOW_MS = 5000;
const SILENT = "The dashboard does not answer. Is it still running?";
const SLOW = "This page is waiting for the history or the controller.";
const NO_TOKEN = "This address has no valid token. Use the address that the dashboard has printed.";

// `shows` is "live" for the running cluster, and "chosen" for the run in the address.
const PAGES = {
  overview: { ...overview, title: "Now", shows: "live" },
  stream: { ...stream, title: "Tasks", shows: "chosen" },
  failures: { ...failures, title: "Failures", shows: "chosen" },
  search: { ...search, title: "Search" },
  logs: { ...logs, title: "Logs" },
  task: { ...task, title: "Task", isInner: true },
  group: { ...group, title: "Failed tasks", shows: "chosen", isInner: true },
};

const main = document.getElementById("page");
const nav = document.getElementById("pages");

let name = "overview";
let page = null;
let subject = null; // the run for which `page` was built
let seen = null; // the latest overview
let updating = null; // the update that is under way
let due = 0;
let isAsking = false;
let timer = 0;
const troubles = { server: "", page: "" };

async function open() {
  const code = read().get("code");
  if (code) note({ code: null, token: (await tokenFor(code).catch(() => null)) ?? read().get("token") });
  name = Object.hasOwn(PAGES, read().get("page")) ? read().get("page") : "overview";
  if (PAGES[name].shows === "live") note({ run: null });
  const tabs = Object.entries(PAGES).filter(([, each]) => !each.isInner);
  show(nav, tabs.map(([each, { title }]) => h("a", { href: link(each), "aria-current": each === name ? "page" : null }, title)));
  document.title = `${PAGES[name].title} · parallelz`;
  if (PAGES[name].shows !== "chosen") showRuns([]);
  clear();
  tell("page", "");
  refresh();
}

function clear() {
  page?.close?.();
  page = null;
  main.replaceChildren();
  main.className = name;
}

// Drop the update that is under way, and make the next one due.
function invalidate() {
  abandon();
  updating = null;
  due = 0;
}

function refresh() {
  invalidate();
  tick();
}

// Ask how the cluster is, and start an update of the page without waiting for it.
async function tick() {
  clearTimeout(timer);
  if (document.hidden || isAsking) return;
  if (!read().get("token")) return tell("server", NO_TOKEN);
  isAsking = true;
  const begin = Date.now();
  const slow = setTimeout(() => tell("server", SILENT), SLOW_MS);
  try {
    const life = seen?.life;
    seen = await askAlways("overview");
    if (seen.life !== life) invalidate();
    showState(seen);
    tell("server", "");
    if (!updating && Date.now() >= due) update();
  } catch (error) {
    tell("server", textOf(error));
    due = 0;
  }
  clearTimeout(slow);
  isAsking = false;
  timer = setTimeout(tick, Math.min(Math.max(PERIOD_MS, PAUSE_PER_UPDATE * (Date.now() - begin)), PERIOD_MAX_MS));
}

async function update() {
  const own = (updating = {});
  const begin = Date.now();
  const slow = setTimeout(() => updating === own && tell("page", SLOW), SLOW_MS);
  let trouble = "";
  try {
    const { Page, shows } = PAGES[name];
    const run = shows === "chosen" ? await chosenRun() : null;
    const wanted = shows === "live" ? seen.life : run?.started_s;
    if (!page || wanted !== subject) {
      clear();
      subject = wanted;
      page = new Page(main, read(), { run, refresh });
    }
    await page.update(seen, run);
  } catch (error) {
    if (updating === own) trouble = textOf(error);
  }
  clearTimeout(slow);
  if (updating !== own) return;
  updating = null;
  tell("page", trouble);
  if (page) due = begin + pauseAfter(Date.now() - begin);
}

async function chosenRun() {
  const runs = (await ask("runs")).map((run, place) => ({ ...run, isLatest: !place, isLive: !place && Boolean(seen.life) }));
  const number = read().get("run");
  const run = number ? runs.find((each) => each.number === Number(number)) : runs[0];
  showRuns(runs, run);
  if (run) return run;
  clear();
  throw new Refused(number ? `the history has no run ${number}` : "the history is empty");
}

// One slow update, such as the first, does not count.
function pauseAfter(took) {
  const usual = Math.min(took, page.took ?? 0);
  page.took = took;
  return Math.max(page.period ?? 0, Math.min(PAUSE_PER_UPDATE * usual, PERIOD_MAX_MS), PAUSE_PER_UPDATE_MIN * usual);
}

function tell(source, text) {
  troubles[source] = text;
  showTrouble(troubles.server || troubles.page);
}

function textOf(error) {
  if (error instanceof Refused) return error.message;
  if (!(error instanceof TypeError && /fetch|network|load/i.test(error.message))) console.error(error);
  return SILENT;
}

addEventListener("hashchange", open);
document.addEventListener("visibilitychange", () => {
  due = 0;
  tick();
});
open();
