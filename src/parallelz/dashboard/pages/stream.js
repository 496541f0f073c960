// What ran when and where, in this run of the cluster and in earlier ones.

import { Chart, isBehind, runningOf } from "./chart.js";
import { assignColours, colourOf, scheme } from "./colours.js";
import { h, notice, show } from "./dom.js";
import { count, counted, span } from "./format.js";
import { link, remember, remembered } from "./place.js";
import { SaveMenu } from "./save.js";
import { askBytes } from "./server.js";
import { Table } from "./table.js";
import { TASKS_MAX, Tasks } from "./tasks.js";

const SETTLE_MS = 150;
const HINT = "Drag to move, Ctrl-wheel to zoom. In the chart, the arrow keys do the same, n and p choose a task, and Enter opens it.";

export class Page {
  constructor(main, _, { run }) {
    this.run = run;
    this.modes = [
      ["all", "Everything"],
      ["follow", "Follow"],
    ].map(([mode, title]) => h("button", { type: "button", value: mode, onclick: () => this.chart.setMode(mode) }, title));
    const zooms = [
      ["−", "Show more time", 1.5],
      ["+", "Show less time", 1 / 1.5],
    ].map(([sign, title, factor]) =>
      h("button", { type: "button", title, "aria-label": title, onclick: () => this.chart.zoom(factor) }, sign),
    );
    this.range = h("output");
    this.saving = new SaveMenu(() => this.shown());
    this.told = h("output", { class: "pointed", role: "status" }, h("span", { class: "quiet" }, HINT));
    this.table = new Table("Functions", columns(this), (row) => row.name, { sort: "Time", isDescending: true });
    this.empty = notice("");
    main.append(
      h("div", { class: "bar" }, this.modes, zooms, this.saving.element, this.range),
      this.empty,
      (this.place = h("div")),
      this.told,
      this.table.element,
    );
    this.recolour = () => {
      this.chart.recolour();
      this.chart.draw();
      this.summarise();
    };
    scheme.addEventListener("change", this.recolour);
    this.begin();
  }

  begin() {
    this.chart?.close();
    this.tasks = new Tasks();
    this.chart = new Chart(this.tasks, {
      pointed: (found, event) => this.point(found, event),
      picked: (found) => this.pick(found),
      moved: () => this.settle(),
    });
    this.place.replaceChildren(this.chart.element);
    this.empty.textContent = "Reading the history…"; // takes a while for a long run
    this.empty.hidden = false;
    this.isDrawn = false;
  }

  close() {
    clearTimeout(this.settling);
    this.chart.close();
    this.saving.remove();
    scheme.removeEventListener("change", this.recolour);
  }

  async update(seen, run) {
    const { tasks } = this;
    const { isLive } = run;
    const answer = run.isLatest || !this.isComplete ? await askBytes("stream", { run: run.number, after: tasks.next }) : null;
    if (answer && !(tasks.add(answer) && tasks.count < TASKS_MAX)) {
      this.begin();
      return this.update(seen, run);
    }
    this.isComplete = !run.isLatest;
    if (!this.isDrawn) this.restoreView();
    this.isDrawn = true;
    this.chart.running = isLive ? runningOf(seen) : [];
    this.chart.isBehind = isLive && isBehind(tasks, seen);
    this.modes[1].hidden = !isLive;
    this.assignColours();
    this.chart.refresh(isLive ? seen.now_s : null);
    const isEmpty = !tasks.count && !this.chart.running.length;
    this.empty.textContent = "No task has finished in this run yet.";
    this.empty.hidden = !isEmpty;
    this.place.hidden = this.table.element.hidden = isEmpty;
    this.settle();
  }

  assignColours() {
    const { tasks, chart } = this;
    for (const { name, began } of chart.running) tasks.noteStart(name, began);
    const totals = new Map(chart.running.map((task) => [task.name, 0]));
    for (let task = 0; task < tasks.count; task++) {
      const name = tasks.names.functions[tasks.function[task]];
      totals.set(name, (totals.get(name) ?? 0) + tasks.ran[task]);
    }
    assignColours([...totals].sort((a, b) => b[1] - a[1]).map(([name]) => name), tasks.starts);
    chart.recolour();
  }

  // -- what is visible -----------------------------------------------------------------------

  settle() {
    clearTimeout(this.settling);
    this.settling = setTimeout(() => this.summarise(), SETTLE_MS);
  }

  summarise() {
    const { tasks, chart } = this;
    const { from, to } = this.shown();
    const rows = new Map();
    let busy = 0;
    for (let task = 0; task < tasks.count; task++) {
      const began = tasks.began[task];
      const ran = tasks.ran[task];
      if (began > to || began + ran < from) continue;
      const name = tasks.names.functions[tasks.function[task]];
      let row = rows.get(name);
      if (!row) rows.set(name, (row = { name, count: 0, total: 0, failed: 0, longest: task, rans: [], waited: 0 }));
      const visible = Math.min(began + ran, to) - Math.max(began, from);
      busy += visible;
      row.count++;
      row.total += visible;
      row.waited += tasks.waited[task];
      row.rans.push(ran);
      if (tasks.state(task) === "failed") row.failed++;
      if (ran > tasks.ran[row.longest]) row.longest = task;
    }
    for (const { began, name } of chart.running) {
      const visible = Math.min(chart.now, to) - Math.max(began, from);
      if (visible < 0) continue;
      if (!rows.has(name)) rows.set(name, { name, count: 0, total: 0, failed: 0, longest: -1, rans: [], waited: 0 });
      const row = rows.get(name);
      busy += visible;
      row.total += visible;
      row.running = (row.running ?? 0) + 1;
    }
    const whole = chart.engines.reduce((sum, id) => sum + tasks.presentFor(id, from, to), 0);
    const share = whole > 0 ? Math.min(busy / whole, 1) : 0;
    const total = [...rows.values()].reduce((sum, row) => sum + row.count, 0);
    for (const row of rows.values()) {
      row.share = busy > 0 ? row.total / busy : 0;
      row.median = row.rans.length ? Float32Array.from(row.rans).sort()[row.rans.length >> 1] : null;
    }
    const left = tasks.isTruncated ? "; the run has more tasks than this page can show" : "";
    show(this.range, `${counted(total, "task")} in ${span(to - from)}, engines busy ${Math.round(100 * share)} % of it${left}`);
    for (const button of this.modes) button.setAttribute("aria-pressed", String(button.value === chart.mode));
    for (const row of rows.values()) row.isOn = row.name === chart.highlighted;
    this.table.update([...rows.values()]);
    this.rememberView();
  }

  rememberView() {
    if (!this.isDrawn) return;
    const { mode, from, to, highlighted, selected } = this.chart;
    remember({ run: this.run.started_s, mode, from, to, highlighted, task: selected < 0 ? null : this.tasks.id(selected) });
  }

  restoreView() {
    const { chart, tasks } = this;
    const { run, task, ...view } = remembered() ?? {};
    if (run !== this.run.started_s) return;
    Object.assign(chart, view);
    for (let each = 0; task && each < tasks.count; each++) if (tasks.id(each) === task) chart.selected = each;
    if (document.activeElement === document.body) chart.canvas.focus({ preventScroll: true });
  }

  // Return what the whole run is, and which part of it is visible.
  shown() {
    const { begin, end, highlighted } = this.chart;
    const [from, to] = [this.chart.from, this.chart.to].map((time) => Math.min(Math.max(time, begin), end));
    return { run: this.run.number, from, to, function: highlighted };
  }

  highlight(name) {
    this.chart.highlighted = this.chart.highlighted === name ? null : name;
    this.chart.recolour();
    this.chart.draw();
    this.summarise();
  }

  point(found, event) {
    if (event && this.lastPointed === found?.task && found?.task !== undefined) return;
    this.lastPointed = found?.task;
    this.chart.canvas.style.cursor = found ? "pointer" : "grab";
    if (found) this.told.replaceChildren(...this.chart.describe(found)); // else the last one stays readable
  }

  pick(found) {
    this.rememberView();
    location.hash = link("task", { id: this.chart.idOf(found) });
  }
}

const columns = (page) => [
  {
    title: "Function",
    text: (row) => row.name,
    value: (row) => row.name,
    class: "name",
    hint: () => "show only this function, or all again",
    tone: (row) => (row.isOn ? "on" : colourOf(row.name)),
    content: (row) =>
      h(
        "button",
        { type: "button", "aria-pressed": String(Boolean(row.isOn)), onclick: () => page.highlight(row.name) },
        h("i", { class: "swatch", style: `background: ${colourOf(row.name)}` }),
        row.name,
      ),
  },
  {
    title: "Tasks",
    text: (row) => [row.count && count(row.count), row.running && `${count(row.running)} running`].filter(Boolean).join(" + "),
    value: (row) => row.count,
    isNumber: true,
  },
  { title: "Time", text: (row) => span(row.total), value: (row) => row.total, isNumber: true },
  { title: "Share", text: (row) => `${Math.round(100 * row.share)} %`, value: (row) => row.share, isNumber: true },
  { title: "Median", text: (row) => span(row.median), value: (row) => row.median, isNumber: true },
  {
    title: "Longest",
    text: (row) => (row.longest < 0 ? "" : span(page.tasks.ran[row.longest])),
    value: (row) => (row.longest < 0 ? 0 : page.tasks.ran[row.longest]),
    link: (row) => (row.longest < 0 ? null : link("task", { id: page.tasks.id(row.longest) })),
    isNumber: true,
  },
  {
    title: "Waited",
    text: (row) => (row.count ? span(row.waited / row.count) : ""),
    value: (row) => row.waited / row.count,
    hint: () => "mean time from submission to start",
    isNumber: true,
  },
  {
    title: "Failed tasks",
    hint: () => "without chunks that have returned the errors of their items",
    text: (row) => (row.failed ? count(row.failed) : ""),
    value: (row) => row.failed,
    tone: () => "state failed",
    isNumber: true,
  },
];
