// All tasks of one group of failures.

import { h, notice } from "./dom.js";
import { counted, indexInMap, time } from "./format.js";
import { link } from "./place.js";
import { ask } from "./server.js";
import { Table } from "./table.js";

const COLUMNS = [
  { title: "Index in its map", text: (t) => indexInMap(t.place), isNumber: true, isOptional: true },
  { title: "Task", text: (t) => t.msg_id, link: (t) => link("task", { id: t.msg_id }), class: "id" },
  { title: "Label", text: (t) => t.label, class: "name", isOptional: true },
  { title: "Submitted", text: (t) => time(t.submitted), isNumber: true },
  { title: "Failed", text: (t) => time(t.completed), isNumber: true },
  { title: "Engine", text: (t) => t.engine_id, isNumber: true },
  { title: "Host", text: (t) => t.host },
  { title: "Message", text: (t) => t.evalue, class: "text" },
];

export class Page {
  constructor(main, place) {
    this.asked = { run: place.get("run"), group: place.get("group") };
    this.tasks = [];
    this.title = h("h2", {}, "Reading the history…");
    this.table = new Table("Failed tasks", COLUMNS, (task) => task.msg_id);
    this.more = h("button", { type: "button", hidden: true, onclick: () => this.read() }, "Show more");
    this.table.element.hidden = true;
    main.append(this.title, this.table.element, h("div", {}, this.more));
  }

  async update() {
    if (!this.isRead) await this.read();
  }

  async read() {
    this.more.hidden = true;
    const { count, tasks } = await ask("failed", { ...this.asked, after: this.tasks.length });
    this.isRead = true;
    if (!count) {
      this.title.replaceWith(notice("This run has no such failures. Their records may have been deleted."));
      return;
    }
    this.tasks.push(...tasks);
    const [first] = this.tasks;
    this.title.replaceChildren(`${counted(count, "task")} of ${first.name ?? "?"} failed with `, h("span", { class: "error" }, first.ename ?? first.status));
    this.table.element.hidden = false;
    this.table.update(this.tasks);
    this.more.hidden = this.tasks.length >= count;
  }
}
