// Everything about one task.

import { h, isAtEnd, notice, show, withLinks } from "./dom.js";
import { count, counted, indexInMap, size, span, stateOf, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";

export class Page {
  constructor(main, place) {
    this.id = place.get("id") ?? "";
    this.body = h("article");
    main.append(this.body);
  }

  async update() {
    if (this.isOver) return;
    const task = await ask("task", { id: this.id });
    if (!task) {
      show(this.body, notice(`There is no task ${this.id}. Its record may have been deleted.`));
      return;
    }
    this.isOver = task.status !== "pending";
    const engine = !this.isOver && /(?<!which) has been running on engine (\d+) for/.exec(task.why);
    // While a call holds the GIL, the engine cannot tell the output.
    this.running = { ...this.running, stack: "", ...(engine && (await ask("stacks", { engine: engine[1], id: this.id }))) };
    // A task that is stopped with its cluster leaves no output in the history.
    const shown = engine || !(task.stdout || task.stderr) ? { ...task, ...this.running } : task;
    const outputs = () => [...this.body.querySelectorAll("pre.output")];
    const scrolled = outputs().filter((pre) => !isAtEnd(pre));
    show(this.body, this.parts(shown));
    for (const pre of engine ? outputs() : []) if (!scrolled.includes(pre)) pre.scrollTop = pre.scrollHeight;
  }

  parts(task) {
    const how = stateOf(task.status);
    return [
      h("h2", {}, task.name || "Task", " ", h("span", { class: `badge state ${how}` }, how)),
      h("p", { class: "id" }, task.msg_id),
      !this.isOver && h("p", { class: "text", role: "status" }, task.why),
      text("Where it is", task.stack),
      this.error(task),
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

function failedItems(task) {
  if (!task.failed_count) return null;
  const lines = task.failed.map(([place, error]) => h("li", { class: "error" }, place && `Item ${indexInMap(place)}: `, error));
  const more = task.failed_count - lines.length;
  return section(
    `${counted(task.failed_count, "item")} failed`,
    h("ul", {}, lines, more > 0 && h("li", {}, `and ${count(more)} more`)),
    h("pre", { tabindex: "0" }, task.traceback.trim()),
  );
}

function facts(task) {
  const rows = [
    ["Index in its map", indexInMap(task.place)],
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
  ].filter(([, value]) => value && value.length !== 0);
  return h("dl", { class: "facts" }, rows.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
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
