// Everything about one task.

import { h, isAtEnd, notice, show, withLinks } from "./dom.js";
import { count, indexInMap, size, span, stateText, stateTone, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";

export class Page {
  constructor(main, place) {
    this.id = place.get("id") ?? "";
    this.item = place.get("item") ?? "";
    this.body = h("article");
    main.append(this.body);
  }

  async update() {
    if (this.isOver) return;
    const task = await ask("task", { id: this.id, item: this.item });
    if (!task) {
      show(this.body, notice(`There is no task ${this.id}. Its record may have been deleted.`));
      return;
    }
    this.isOver = task.status !== "pending";
    const engine = !this.isOver && /(?<!which) has been running on engine (\d+) for/.exec(task.why);
    // While a call holds the GIL, the engine cannot tell the output.
    this.running = { ...this.running, stack: "", ...(engine && (await ask("stacks", { engine: engine[1], id: this.id }))) };
    // A task that is lost with its controller leaves no output in the history.
    const shown = engine || !(task.stdout || task.stderr) ? { ...task, ...this.running } : task;
    const outputs = () => [...this.body.querySelectorAll("pre.output")];
    const scrolled = outputs().filter((pre) => !isAtEnd(pre));
    show(this.body, this.parts(shown));
    for (const pre of engine ? outputs() : []) if (!scrolled.includes(pre)) pre.scrollTop = pre.scrollHeight;
  }

  parts(task) {
    return [
      h("h2", {}, task.name || "Task", " ", h("span", { class: `badge ${stateTone(task)}` }, stateText(task))),
      h("p", { class: "id" }, task.msg_id),
      !this.isOver && h("p", { class: "text", role: "status" }, task.why),
      text("Where it is", task.stack),
      task.item ? failedItem(task.item) : this.error(task),
      task.status === "lost" && notice("It may have run, partly or to the end. The history has neither its start nor its output."),
      failedItems(task),
      this.times(task),
      facts(task),
      this.inputs(task),
      text("Result", task.result),
      text("Output", task.stdout, "output"),
      text("Errors and warnings that it printed", task.stderr, "output"),
      story(task),
    ].filter(Boolean);
  }

  error(task) {
    if (!task.ename) return null;
    const trace = task.traceback?.trim();
    return section(
      "Error",
      h("p", { class: "error" }, `${task.ename}: ${task.evalue}`),
      trace ? h("pre", { tabindex: "0" }, trace) : null,
    );
  }

  // A bar that shows where the time went.
  times(task) {
    const steps = [
      ["waited", task.submitted, task.started],
      ["ran", task.started, task.completed],
      ["result on its way", task.completed, task.received],
    ].filter(([, from, to]) => from && to && to >= from);
    if (!steps.length || !task.started) return null;
    const bar = h("div", { class: "times", "aria-hidden": "true" });
    for (const [name, from, to] of steps) {
      const part = h("i", { class: name.split(" ")[0] });
      part.style.flexGrow = String((to - from) * 1e6); // a sum below 1 would not fill the bar
      bar.append(part);
    }
    const parts = steps.map(([name, from, to]) => h("li", { class: name.split(" ")[0] }, `${name}: `, h("b", {}, span(to - from))));
    return section("Time", bar, h("ul", { class: "keys" }, parts));
  }

  inputs(task) {
    const given = task.arguments ?? [];
    if (!given.length) {
      return task.payload_bytes > 1e6 ? text("Arguments", `${size(task.payload_bytes)}, too large for the history`) : null;
    }
    const rows = given.map(([name, value]) => h("li", {}, name ? h("b", {}, `${name} = `) : null, h("code", {}, withLinks(value, (id) => task.inputs?.includes(id) && link("task", { id })))));
    return section("Arguments", h("ul", { class: "arguments" }, rows));
  }
}

const section = (title, ...parts) => h("section", { "data-key": title }, h("h3", {}, title), parts);

const text = (title, content, kind) => (content ? section(title, h("pre", { tabindex: "0", class: kind }, content)) : null);

const others = (ids) => ids.slice(0, 20).map((id) => [h("a", { href: link("task", { id }) }, id), " "]);

function failedItem(item) {
  const trace = item.traceback.trim();
  return section(
    item.place ? `Item ${indexInMap(item.place)} failed` : "An item failed",
    h("p", { class: "error" }, item.error),
    definitions([
      ["Cell", item.cell],
      ["Arguments", item.arguments],
    ]),
    trace ? h("pre", { tabindex: "0" }, trace) : notice("Its traceback is among the results of its chunk, which the history has not kept."),
  );
}

function failedItems(task) {
  if (!(task.failed_count > 1)) return null;
  const lines = task.failed.map(([item, place, error]) => {
    const name = place ? `Item ${indexInMap(place)}` : `Item ${item} of this chunk`;
    return h("li", { class: "error" }, item === task.item.offset ? name : h("a", { href: link("task", { id: task.msg_id, item }) }, name), `: ${error}`);
  });
  const more = task.failed_count - lines.length;
  return section("All failed items of its chunk", h("ul", { class: "items" }, lines, more > 0 && h("li", {}, `and ${count(more)} more`)));
}

function definitions(rows) {
  const known = rows.filter(([, value]) => value && value.length !== 0);
  return h("dl", { class: "facts" }, known.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}

function facts(task) {
  return definitions([
    [task.item ? "Items of its chunk" : "Index in its map", indexInMap(task.place)],
    ["Cell", task.cell],
    ["Label", task.label],
    ["Tags", Object.entries(task.tags ?? {}).map(([name, value]) => `${name}=${value}`).join(", ")],
    ["Engine", task.engine_id == null ? "" : `${task.engine_id}${task.host ? ` on ${task.host}` : ""}`],
    ["Submitted", time(task.submitted)],
    ["Retries", task.retries || ""],
    ["After", task.after?.length ? others(task.after) : ""],
    ["Follows", task.follow?.length ? others(task.follow) : ""],
    ["Size of arguments", task.payload_bytes ? size(task.payload_bytes) : ""],
    ["Size of result", task.data_bytes ? size(task.data_bytes) : ""],
  ]);
}

function story(task) {
  if (!task.story.length) return null;
  const begin = Math.max(...task.story.map((line) => line.ago_s));
  const rows = task.story.map((line) =>
    h(
      "tr",
      {},
      h("td", { class: "number" }, `+${span(begin - line.ago_s)}`),
      h("td", { class: "text" }, line.text),
    ),
  );
  return section("Story", h("table", { "aria-label": "Story" }, h("tbody", {}, rows)));
}
