// All tasks of one group of failures.

import { h, show } from "./dom.js";
import { counted, indexInMap, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";
import { Table } from "./table.js";

const STEP = 500; // how many more tasks are shown at a time
const COLUMNS = [
  { title: "Index in its map", text: (t) => indexInMap(t.place), isNumber: true, isOptional: true },
  { title: "Cell", text: (t) => t.cell, isOptional: true },
  { title: "Arguments", text: (t) => t.arguments, class: "text", isOptional: true },
  { title: "Task", text: (t) => t.msg_id, link: (t) => link("task", { id: t.msg_id, item: t.offset }), class: "id" },
  { title: "Label", text: (t) => t.label, class: "label", isOptional: true },
  { title: "Submitted", text: (t) => time(t.submitted), isNumber: true },
  { title: "Failed", text: (t) => time(t.completed), isNumber: true },
  { title: "Engine", text: (t) => t.engine_id, isNumber: true },
  { title: "Host", text: (t) => t.host },
  { title: "Message", text: (t) => t.evalue, class: "text" },
];

export class Page {
  period = 3000;

  constructor(main, place, { refresh }) {
    this.group = place.get("group");
    this.length = STEP;
    this.title = h("h2", {}, "Reading the history…");
    this.table = new Table("Failed tasks", COLUMNS, (task) => `${task.msg_id} ${task.offset}`);
    this.more = h("button", { type: "button", hidden: true }, "Show more");
    this.more.addEventListener("click", () => {
      this.length += STEP;
      refresh();
    });
    this.table.element.hidden = true;
    main.append(this.title, this.table.element, h("div", {}, this.more));
  }

  async update(_, run) {
    const { count, tasks } = await ask("failed", { run: run.number, group: this.group, count: this.length });
    const [first] = tasks;
    if (!first) show(this.title, "This run has no such failures. Their records may have been deleted.");
    else show(this.title, `${counted(count, tasks.some((task) => task.offset != null) ? "item" : "task")} of ${first.name ?? "?"} failed with `, h("span", { class: "error" }, first.ename ?? first.status));
    this.table.element.hidden = !first;
    this.table.update(tasks);
    this.more.hidden = tasks.length >= count;
  }
}
