// Failed tasks by cause.

import { h, notice } from "./dom.js";
import { ago, count, counted, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";

const PERIOD_MS = 5000; // reading all failures of a long run takes a while

export class Page {
  constructor(main, place) {
    this.run = place.get("run");
    this.list = h("ol", { class: "failures" });
    this.sum = h("p", { class: "bar" }, "Reading the history…");
    main.append(this.sum, this.list);
    this.due = 0;
  }

  async update() {
    if (Date.now() < this.due || this.list.contains(document.activeElement)) return;
    const [failures, runs] = await Promise.all([ask("failures", { run: this.run }), ask("runs")]);
    this.due = Date.now() + PERIOD_MS;
    const total = failures.reduce((sum, failure) => sum + failure.count, 0);
    const run = this.run ? runs.find((each) => each.number === Number(this.run)) : runs[0];
    const where = run ? `in the run of ${time(run.started_s)}` : "in the history";
    this.sum.textContent = failures.length
      ? `${counted(total, "task")} failed ${where}, for ${counted(failures.length, "cause")}`
      : "";
    this.list.replaceChildren(...(failures.length ? failures.map(item) : [notice(`No task has failed ${where}.`)]));
  }
}

function item(failure) {
  const [latest] = failure.task_ids;
  return h(
    "li",
    {},
    h("b", { class: "number" }, count(failure.count)),
    h(
      "div",
      {},
      h("h2", {}, h("a", { href: link("task", { id: latest }) }, failure.function)),
      h("p", { class: "error" }, `${failure.error}${failure.cause ? `: ${failure.cause}` : ""}`),
      h("p", { class: "quiet" }, where(failure), failure.last_s ? `, the last ${ago(failure.last_s)}` : ""),
      h("p", {}, h("a", { class: "all", href: link("group", { group: failure.key }) }, failure.count > 1 ? `List all ${count(failure.count)} tasks` : "List the task")),
    ),
  );
}

// Say whether it is always the same engine or host, which is often the cause.
function where(failure) {
  if (!failure.engine_count) return "Before they ran";
  const [engine] = failure.engines;
  const [host] = failure.hosts;
  const isOften = failure.count > 2;
  if (failure.engine_count === 1) return `${isOften ? "Only on" : "On"} engine ${engine[0]}${host ? ` of ${host[0]}` : ""}`;
  if (failure.host_count === 1 && host) return `On ${failure.engine_count} engines of ${host[0]}`;
  return `On ${failure.engine_count} engines of ${counted(failure.host_count, "host")}, most often on ${host?.[0] ?? `engine ${engine[0]}`}`;
}
