// A progress bar for each function, and below it one for each of its maps.

import { colourOf } from "./colours.js";
import { h, notice, show } from "./dom.js";
import { count, span } from "./format.js";

const IDLE_MAPS_MAX = 4; // of each function: maps that are queued, and as many that have finished
const FUNCTIONS_MAX = 12;
const PARTS = ["done", "failed", "aborted", "running"];

export const unfinished = (each) => each.total - each.done - each.failed - each.aborted;

export const runningFirst = (some) => [...some].sort((a, b) => !a.running - !b.running);

export class ProgressList {
  constructor() {
    this.list = h("ul", { class: "progress" });
    this.empty = notice("No task has been submitted yet.");
    this.element = h("div", {}, this.empty, this.list);
  }

  update({ functions, maps }) {
    const items = runningFirst(functions).slice(0, FUNCTIONS_MAX).flatMap((calls) => {
      const own = maps.filter((map) => map.function === calls.function);
      if (own.length === 1 && own[0].total === calls.total) return [item(own[0], false)];
      const queued = own.filter((map) => unfinished(map) && !map.running);
      const finished = own.filter((map) => !unfinished(map));
      const shown = [...own.filter((map) => map.running), ...queued.slice(0, IDLE_MAPS_MAX), ...finished.slice(0, IDLE_MAPS_MAX)];
      const more = queued.length > IDLE_MAPS_MAX ? [h("li", { class: "part quiet" }, "and more unfinished maps")] : [];
      return [item(calls, false), ...shown.map((map) => item(map, true)), ...more];
    });
    if (functions.length > FUNCTIONS_MAX) items.push(h("li", { class: "quiet" }, "and more functions"));
    this.empty.hidden = items.length > 0;
    show(this.list, items);
  }
}

function item(each, isPart) {
  const finished = each.total - unfinished(each);
  const name = isPart ? each.label || "map" : [each.function, each.label && h("span", { class: "quiet" }, ` ${each.label}`)];
  const counts = PARTS.slice(1)
    .filter((part) => each[part])
    .map((part) => [" · ", h("span", { class: `state ${part}` }, `${count(each[part])} ${part}`)]);
  const bar = h(
    "div",
    { class: "track", role: "progressbar", "aria-label": each.function, "aria-valuemax": each.total, "aria-valuenow": finished },
    PARTS.filter((part) => each[part]).map((part) => h("i", { class: part, style: `width: ${(100 * each[part]) / each.total}%` })),
  );
  return h(
    "li",
    { class: isPart ? "part" : null, style: `--function: ${colourOf(each.function)}` },
    h("b", {}, name),
    h("span", { class: "quiet" }, `${count(each.done)} of ${count(each.total)} ${each.is_lazy && unfinished(each) ? "read so far are " : ""}done`, counts),
    h("span", { class: each.left_s == null ? "quiet" : null }, timeOf(each)),
    bar,
  );
}

function timeOf(each) {
  if (!unfinished(each)) return each.elapsed_s == null ? "" : `took ${span(each.elapsed_s)}`;
  if (each.left_s != null) return `${each.left_s < 120 ? `${Math.ceil(each.left_s)} s` : span(each.left_s)} left`;
  return each.running ? `for ${span(each.elapsed_s)}` : each.elapsed_s == null ? "not started" : "none running";
}
