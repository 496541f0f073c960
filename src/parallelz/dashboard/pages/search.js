// Finds tasks in the history, of all runs.

import { h, notice } from "./dom.js";
import { span, stateOf, stateText, stateTone, time } from "./format.js";
import { link, note, remember, remembered } from "./place.js";
import { ask } from "./server.js";
import { Table } from "./table.js";

const STEP = 200; // how many more tasks are shown at a time
const STATUSES = [
  ["all", "all"],
  ["ended", "finished"],
  ["done", "done"],
  ["failed", "failed"],
  ["aborted", "aborted"],
  ["unfinished", "unfinished"],
];
const COLUMNS = [
  { title: "Function", text: (t) => t.name || "?", link: (t) => link("task", { id: t.msg_id, item: t.offset }), class: "name" },
  { title: "Label", text: (t) => t.label, class: "label" },
  { title: "Submitted", text: (t) => time(t.submitted), isNumber: true },
  { title: "Ran", text: (t) => (t.completed && t.started ? span(t.completed - t.started) : ""), isNumber: true },
  { title: "Engine", text: (t) => t.engine_id, hint: (t) => t.host ?? "", isNumber: true },
  { title: "State", text: stateText, tone: stateTone },
  { title: "Error", text: (t) => t.error, class: "text" },
];

export class Page {
  period = 3000;

  constructor(main, place, { refresh }) {
    this.refresh = refresh;
    this.text = h("input", { type: "search", name: "text", value: place.get("text") ?? "", placeholder: "name, label, error, id or host", "aria-label": "Text to find" });
    this.status = h("select", { name: "status", "aria-label": "How the tasks ended" }, STATUSES.map(([value, title]) => h("option", { value }, title)));
    this.status.value = stateOf(place.get("status") ?? "all");
    this.form = h("form", { class: "bar", role: "search" }, this.text, this.status, h("button", {}, "Search"));
    this.form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.search();
    });
    this.status.addEventListener("change", () => this.search());
    this.table = new Table("Tasks", COLUMNS, (task) => task.msg_id);
    this.none = notice("No task matches.");
    this.more = h("button", { type: "button", onclick: () => this.showMore() }, "Older ones");
    main.append(this.form, this.none, this.table.element, h("div", {}, this.more));
    this.text.focus();
    this.begin();
    this.before = remembered(); // how the user has left this page
    this.asked.count = this.before?.count ?? STEP;
    this.table.element.addEventListener("click", () => remember({ count: this.asked.count, top: scrollY }));
  }

  begin() {
    this.asked = { text: this.text.value, status: this.status.value, count: STEP };
    this.none.hidden = this.more.hidden = this.table.element.hidden = true;
    this.form.setAttribute("aria-busy", "true");
  }

  search() {
    remember(null);
    note({ text: this.text.value, status: this.status.value });
    this.begin();
    this.refresh();
  }

  // All are asked for again, because a thousand tasks may have the same time of submission.
  showMore() {
    this.asked.count += STEP;
    this.refresh();
  }

  async update() {
    const found = await ask("search", this.asked);
    this.form.removeAttribute("aria-busy");
    this.none.hidden = found.length > 0;
    this.table.element.hidden = !found.length;
    this.table.update(found);
    this.more.hidden = found.length < this.asked.count;
    if (this.before) scrollTo(0, this.before.top);
    this.before = null;
  }
}
