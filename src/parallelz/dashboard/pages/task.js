// Everything about one task.

import { h, notice } from "./dom.js";
import { indexInMap, size, span, stateOf, time } from "./format.js";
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
      this.body.replaceChildren(notice(`There is no task ${this.id}. Its record may have been deleted.`));
      return;
    }
    this.isOver = task.status !== "pending";
    const shown = JSON.stringify({ ...task, why: null, story: task.story.length });
    if (shown !== this.shown) this.body.replaceChildren(...this.parts(task));
    this.shown = shown;
    if (!this.now) return;
    this.now.textContent = task.why;
    const engine = /(?<!which) has been running on engine (\d+) for/.exec(task.why);
    const lines = engine ? await ask("stacks", { engine: engine[1] }) : "";
    this.lines.hidden = !lines;
    this.lines.lastChild.textContent = lines;
  }

  parts(task) {
    this.now = this.isOver ? null : h("p", { class: "text", role: "status" }, task.why);
    const how = stateOf(task.status);
    this.lines = section("Where it is", h("pre", { tabindex: "0" }));
    this.lines.hidden = true;
    return [
      h("h2", {}, task.name || "Task", " ", h("span", { class: `badge state ${how}` }, how)),
      h("p", { class: "id" }, task.msg_id),
      this.now,
      this.lines,
      this.error(task),
      this.times(task),
      facts(task),
      this.inputs(task),
      text("Result", task.result),
      text("Output", task.stdout),
      text("Errors and warnings that it printed", task.stderr),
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
    const rows = given.map(([name, value]) => h("li", {}, name ? h("b", {}, `${name} = `) : null, h("code", {}, value)));
    return section("Arguments", h("ul", { class: "arguments" }, rows));
  }
}

const section = (title, ...parts) => h("section", {}, h("h3", {}, title), parts);

const text = (title, content) => (content ? section(title, h("pre", { tabindex: "0" }, content)) : null);

const others = (ids) => ids.slice(0, 20).map((id) => [h("a", { href: link("task", { id }) }, id), " "]);

function facts(task) {
  const rows = [
    ["Index in its map", indexInMap(task.place)],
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
