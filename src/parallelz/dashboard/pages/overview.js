// The first page: how far the work is, how well the engines are used, what waits, and why.

import { h, show, withLinks } from "./dom.js";
import { count, counted, rate, size, span } from "./format.js";
import { link } from "./place.js";
import { ProgressList, unfinished } from "./progress.js";
import { Recent } from "./recent.js";
import { Refused, ask } from "./server.js";
import { FAILURES_COUNT_MAX, zoomFlames } from "./shared.js";
import { Table } from "./table.js";

const LONGER = 3; // how many times as long as usual is worth a remark
const LONG_S = 5; // shorter tasks are not
const NEAR_LIMIT = 0.8; // of an engine's memory limit
const REMARKS_MAX = 4;
const WATCH = "Where do tasks spend their time?";
const FAILURES_MAX = 4;
const FAILURES_PERIOD_MS = 3000;
const FAILURES_PERIOD_MAX_MS = 10000;
const PAUSE_PER_READ = 20;

const ENGINES = [
  { title: "Engine", text: (e) => e.engine_id, value: (e) => e.engine_id, isNumber: true },
  { title: "Host", text: (e) => e.host, value: (e) => e.host },
  { title: "State", text: (e) => e.state, value: (e) => e.state, tone: (e) => `state ${e.state}` },
  {
    title: "Runs",
    text: (e) => e.function || e.task,
    value: (e) => e.function,
    link: (e) => (e.task_id ? link("task", { id: e.task_id }) : null),
    hint: (e) => e.task,
    class: "name",
  },
  {
    title: "For",
    text: (e) => (e.task ? span(e.for_s) : ""),
    value: (e) => (e.task ? e.for_s : null),
    tone: (e) => (e.isLong ? "warning" : ""),
    isNumber: true,
  },
  {
    title: "CPU",
    text: (e) => (e.cpu_percent == null ? "" : `${Math.round(e.cpu_percent)} %`),
    value: (e) => e.cpu_percent,
    share: (e) => e.cpu_percent / 100,
    isNumber: true,
  },
  {
    title: "Memory",
    text: (e) => size(e.memory_bytes) + (e.memory_bytes && e.memory_limit ? ` of ${size(e.memory_limit)}` : ""),
    value: (e) => e.memory_bytes,
    tone: (e) => (e.memory_limit && e.memory_bytes > NEAR_LIMIT * e.memory_limit ? "warning" : ""),
    hint: () => "including the programs that its tasks have started",
    isNumber: true,
  },
  {
    title: "Queued",
    text: (e) => e.queued_count || "",
    value: (e) => e.queued_count,
    hint: () => "tasks that are queued for this engine",
    isNumber: true,
  },
  { title: "Finished", text: (e) => count(e.ended_count), value: (e) => e.ended_count, isNumber: true },
  {
    title: "Tasks/s",
    text: (e) => rate(e.tasks_per_s),
    value: (e) => e.tasks_per_s,
    isNumber: true,
  },
  {
    title: "Labels and resources",
    text: (e) => [...e.labels, ...e.resources].join(", "),
    class: "name",
    isOptional: true,
  },
];

const bytes = (title, field, hint) => ({
  title,
  text: (host) => (host[field] ? size(host[field]) : ""),
  value: (host) => host[field],
  hint: () => hint,
  isNumber: true,
});

const HOSTS = [
  { title: "Host", text: (host) => host.host, value: (host) => host.host },
  { title: "Values", text: (host) => count(host.value_count), value: (host) => host.value_count, isNumber: true },
  bytes("Held", "held_bytes", "large results and arguments on this host"),
  bytes("On disk", "spilled_bytes", "the part that did not fit into memory"),
  bytes("Arriving", "arriving_bytes", "values that it is fetching now"),
  bytes("Received", "received_bytes", "since the controller started"),
  bytes("Sent", "sent_bytes", "since the controller started"),
  bytes("Relayed", "relayed_bytes", "received through the controller, because it cannot reach the source"),
];

export class Page {
  constructor(main) {
    this.figures = h("dl", { class: "figures" });
    this.remarks = h("ul", { class: "remarks" });
    this.progress = new ProgressList();
    this.waiting = new Counted("Queued and waiting", "waiting");
    this.failures = new Counted("Failures", "failures");
    this.recent = new Recent();
    this.title = h("h2");
    const bars = h("section", { class: "bars" }, this.title, this.progress.element);
    this.panels = h("div", { class: "panels" }, h("div", { class: "lists" }, bars, this.waiting.element, this.failures.element), this.recent.element);
    this.engines = new Table("Engines", ENGINES, (e) => e.engine_id, { sort: "Engine" });
    this.watch = h("button", { type: "button", onclick: () => this.profile() }, WATCH);
    this.trouble = h("output");
    // The frame runs no script of its own; this page handles its clicks.
    this.flames = h("iframe", { sandbox: "allow-same-origin", hidden: true, title: "Where running tasks spend their time", onload: () => this.listen() });
    this.all = h(
      "section",
      { class: "engines" },
      h("div", { class: "bar" }, h("h2", {}, "Engines"), this.trouble, this.watch),
      this.flames,
      this.engines.element,
    );
    this.hosts = new Table("Data on hosts", HOSTS, (host) => host.index, { sort: "Host" });
    this.data = h("section", { class: "hosts" }, h("h2", {}, "Data on hosts"), this.hosts.element);
    this.panels.hidden = this.all.hidden = this.data.hidden = true;
    main.append(h("section", { class: "head" }, this.figures, this.remarks), this.panels, this.all, this.data);
    this.usual_s = {};
    this.failedCount = null;
    this.failuresDue = 0;
  }

  close() {
    this.recent.close();
  }

  async update(seen) {
    const isThere = Boolean(seen.engines);
    for (const part of [this.figures, this.panels, this.all]) part.hidden = !isThere;
    this.data.hidden = !seen.hosts?.some((host) => host.held_bytes || host.arriving_bytes || host.sent_bytes || host.received_bytes);
    if (!isThere) {
      this.tell([h("li", {}, seen.absence ? "Nothing is running. " : "Waiting for the controller. ", past())]);
      return;
    }
    const engines = seen.engines.map((engine) => withMore(engine, this.usual_s));
    this.recent.assignColours(seen);
    this.showFigures(seen);
    this.tell(remarksOn(seen, engines));
    this.showWaiting(seen);
    this.engines.update(engines);
    this.hosts.update(seen.hosts.map((host, index) => ({ ...host, index })));
    show(this.title, seen.is_restarted ? "Progress since the controller's restart" : "Progress");
    this.progress.update(seen);
    await this.recent.update(seen);
    // The history takes seconds to read after a large map, and the figures above must not wait for it.
    this.reading ??= this.readHistory(seen);
    if (this.readingError) throw this.readingError;
  }

  async readHistory(seen) {
    try {
      await this.recent.readHistory();
      if (seen.counts.failed || seen.is_restarted) await this.showFailures(seen.counts.failed);
      if (seen.engines.some((engine) => engine.for_s > LONG_S)) this.usual_s = await ask("usual").catch(withoutHistory({}));
      this.readingError = null;
    } catch (error) {
      this.readingError = error;
    }
    this.reading = null;
  }

  showWaiting(seen) {
    const items = seen.queues.map((queue) => [
      queue.count,
      h("b", { title: `From ${queue.client || `${queue.session_id}, who is away`}` }, queue.calls),
      h("span", { class: "quiet" }, queue.needs && !queue.why.includes(queue.needs) ? `They need an engine that ${queue.needs}; ${queue.why}` : capital(queue.why)),
    ]);
    if (seen.waiting_count) items.push([seen.waiting_count, "waiting", h("span", { class: "quiet" }, withLinks(`For example ${seen.awaited}`, (id) => seen.awaited.includes(`(${id})`) && link("task", { id })))]);
    this.waiting.show(items);
  }

  // Reading failures takes long in a long run, so it happens only when there are new ones.
  async showFailures(failedCount) {
    if (failedCount === this.failedCount || Date.now() < this.failuresDue) return;
    const begin = Date.now();
    const groups = await ask("failures").catch(withoutHistory([]));
    const pause = Math.max(FAILURES_PERIOD_MS, PAUSE_PER_READ * (Date.now() - begin));
    this.failuresDue = Date.now() + Math.min(pause, FAILURES_PERIOD_MAX_MS);
    const total = groups.reduce((sum, group) => sum + group.count, 0);
    // The history may lag behind the controller.
    if (total >= Math.min(failedCount, FAILURES_COUNT_MAX)) this.failedCount = failedCount;
    const items = groups.slice(0, FAILURES_MAX).map((group) => [
      group.count,
      h("a", { href: link("group", { group: group.key }), "data-key": group.key }, `${group.error} in ${group.function}`),
      h("span", { class: "error", title: group.cause }, group.cause),
    ]);
    const more = groups.length - items.length;
    if (more) items.push([null, h("a", { href: link("failures") }, `and ${counted(more, "other cause")}`)]);
    if (total >= FAILURES_COUNT_MAX) items.push([null, `These are the latest ${count(total)}.`]);
    this.failures.show(items);
  }

  listen() {
    this.flames.contentDocument?.querySelector(".pz-flame")?.addEventListener("click", zoomFlames);
  }

  async profile() {
    this.watch.disabled = true;
    this.watch.textContent = "Watching the engines for 5 s …";
    try {
      this.flames.srcdoc = await ask("profile", { seconds: 5 });
      this.flames.hidden = false;
      this.flames.scrollIntoView({ block: "nearest" });
      this.trouble.textContent = "";
    } catch (error) {
      this.trouble.textContent = error.message;
    } finally {
      this.watch.disabled = false;
      this.watch.textContent = WATCH;
    }
  }

  showFigures({ counts, engines, tasks_per_s }) {
    const failed = h("a", { class: "state failed", href: link("failures") }, count(counts.failed));
    const figures = [
      ["Engines busy", `${count(counts.running)} of ${count(engines.length)}`],
      ["Queued", count(counts.queued)],
      counts.waiting && ["Waiting", count(counts.waiting)],
      ["Done", count(counts.done)],
      ["Failed", counts.failed ? failed : "0"],
      counts.aborted && ["Aborted", count(counts.aborted)],
      ["Tasks/s", rate(tasks_per_s) || "–"],
    ].filter(Boolean);
    show(this.figures, figures.map(([name, value]) => h("div", { "data-key": name }, h("dt", {}, name), h("dd", {}, value))));
  }

  tell(remarks) {
    show(this.remarks, remarks);
    this.remarks.hidden = !remarks.length;
  }
}

// A titled list in which each line starts with a number of tasks. It is hidden while it is empty.
class Counted {
  constructor(title, kind) {
    this.list = h("ul", { class: `counted ${kind}` });
    this.element = h("section", { hidden: true }, h("h2", {}, title), this.list);
  }

  // Each item is the number, followed by the parts of the text.
  show(items) {
    this.element.hidden = !items.length;
    show(this.list, items.map(([number, ...parts]) => h("li", { "data-key": parts[0].dataset?.key }, h("span", {}, number == null ? "" : count(number)), h("p", {}, parts))));
  }
}

const withoutHistory = (answer) => (error) => {
  if (error instanceof Refused) return answer;
  throw error;
};

const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);

const past = () => h("a", { href: link("stream") }, "Look at past tasks");

function withMore(engine, usual_s) {
  const usual = usual_s[engine.function];
  const isLong = usual != null && engine.for_s > Math.max(LONGER * usual, LONG_S);
  return { ...engine, usual, isLong };
}

// What explains best why something takes long, the most important first.
function remarksOn(seen, engines) {
  const found = [];
  if (!engines.length) {
    found.push(h("li", {}, "There are no engines. Start some with ", h("code", {}, "ipclusterz engines -n 4"), "."));
  }
  for (const queue of seen.queues.filter((each) => each.why.startsWith("no engine"))) {
    found.push(h("li", {}, `${counted(queue.count, "task")} of ${queue.calls} cannot run: ${queue.why}.`));
  }
  if (seen.trouble) found.push(h("li", {}, `The history is not written: ${seen.trouble}`));
  if (seen.is_restarted) {
    found.push(h("li", {}, "The controller was restarted. Done, Failed and the progress count from then on; the list of failures covers the whole run."));
  }
  const away = engines.filter((engine) => engine.state === "away");
  if (away.length) {
    found.push(h("li", {}, `Out of reach: ${counted(away.length, "engine")}, such as ${away[0].engine_id} on ${away[0].host}.`));
  }
  const long = engines.filter((engine) => engine.isLong).sort((a, b) => b.for_s - a.for_s);
  for (const engine of long) {
    found.push(
      h(
        "li",
        { "data-key": engine.task_id },
        h("a", { href: link("task", { id: engine.task_id }) }, engine.function),
        ` has been running on engine ${engine.engine_id} for ${span(engine.for_s)}; it usually takes ${span(engine.usual)}.`,
      ),
    );
  }
  if (seen.counts.queued + seen.counts.waiting && hasUnfinishedChunks(seen)) {
    found.push(h("li", {}, "A chunk is queued as one task; once it has ended, each of its items counts."));
  }
  const more = found.length - REMARKS_MAX;
  return more > 0 ? [...found.slice(0, REMARKS_MAX), h("li", {}, `And ${count(more)} more.`)] : found;
}

// The progress counts items, and the queues count tasks.
function hasUnfinishedChunks({ functions, counts, engines, chunk_counts }) {
  const items = functions.reduce((sum, each) => sum + unfinished(each), 0);
  const tasks = engines.reduce((sum, each) => sum + each.direct_count, counts.running + counts.queued + counts.waiting);
  return Object.keys(chunk_counts).length > 0 && items > tasks;
}
