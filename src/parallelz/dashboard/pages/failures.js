// Failed tasks by cause.

import { h, show } from "./dom.js";
import { ago, count, counted, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";
import { FAILURES_COUNT_MAX } from "./shared.js";

export class Page {
  period = 3000; // reading all failures of a long run takes a while

  constructor(main) {
    this.list = h("ol", { class: "failures" });
    this.sum = h("p", { class: "bar" }, "Reading the history…");
    main.append(this.sum, this.list);
  }

  async update(_, run) {
    const failures = await ask("failures", { run: run.number });
    const total = failures.reduce((sum, failure) => sum + failure.count, 0);
    const where = `in the run of ${time(run.started_s)}`;
    const what = counted(total, failures.some((failure) => failure.has_items) ? "item" : "task");
    const sum = total < FAILURES_COUNT_MAX ? `${what} failed` : `The latest ${what} that failed`;
    show(this.sum, total ? `${sum} ${where}, for ${counted(failures.length, "cause")}` : `No task has failed ${where}.`);
    show(this.list, failures.map(item));
  }
}

function item(failure) {
  const [latest] = failure.task_ids;
  const noun = failure.has_items ? "item" : "task";
  return h(
    "li",
    { "data-key": failure.key },
    h("b", { class: "number" }, count(failure.count)),
    h(
      "div",
      {},
      h("h2", {}, h("a", { href: link("task", { id: latest, item: failure.offset }) }, failure.function)),
      h("p", { class: "error" }, `${failure.error}${failure.cause ? `: ${failure.cause}` : ""}`),
      h("p", { class: "quiet" }, where(failure), failure.last_s ? `${failure.lost_count ? ". Noticed" : ", the last"} ${ago(failure.last_s)}` : ""),
      h("p", {}, h("a", { class: "all", href: link("group", { group: failure.key }) }, failure.count > 1 ? `List all ${counted(failure.count, noun)}` : `List the ${noun}`)),
    ),
  );
}

// Say whether it is always the same engine or host, which is often the cause.
function where(failure) {
  if (failure.lost_count) return `${failure.count > 1 ? "They" : "It"} may have run, partly or to the end`;
  if (!failure.engine_count) return "Before they ran";
  const [engine] = failure.engines;
  const [host] = failure.hosts;
  const isOften = failure.count > 2;
  if (failure.engine_count === 1) return `${isOften ? "Only on" : "On"} engine ${engine[0]}${host ? ` of ${host[0]}` : ""}`;
  if (failure.host_count === 1 && host) return `On ${failure.engine_count} engines of ${host[0]}`;
  return `On ${failure.engine_count} engines of ${counted(failure.host_count, "host")}, most often on ${host?.[0] ?? `engine ${engine[0]}`}`;
}
