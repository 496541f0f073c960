// Draws what each engine did over time: a row for each engine, a bar for each task.
//
// A frame only costs time for the visible tasks, and 100,000 of them move smoothly.

import { RUNNING_SHARE, colourOf, theme } from "./colours.js";
import { h } from "./dom.js";
import { span as spanText, stateOf, time as clockText } from "./format.js";
import { FAILED_COLOR } from "./shared.js";

export const LEFT = 56; // room for the numbers of engines
const AXIS = 22;
const GONE_WIDTH = 34; // of the word that marks an engine that has left
const ROWS_HEIGHT = 520; // if there are few engines, and for as long as rows are high enough
const ROW_MIN = 2;
const ROW_MAX = 260;
const BEHIND_COUNT = 10;
const RECENT_S = 300;
const RECENT_MIN_S = 10;
const ZOOM = 1.25;
const SPAN_MIN_S = 1e-4;
const STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400];

export class Chart {
  // `events`: pointed(task or null, event), picked(task), and moved() if the user may move the view.
  constructor(tasks, events) {
    this.tasks = tasks;
    this.events = events;
    this.running = []; // { engine, name, began }
    this.present = []; // ids of engines that get a row even without tasks
    this.isBehind = false; // tasks have finished that the history does not show yet
    this.height = null; // in pixels; null: as much as the rows need
    this.mode = "all"; // or "follow", "fixed" or "recent"
    this.from = 0;
    this.to = 1;
    this.selected = -1;
    this.highlighted = null; // the name of a function
    this.engines = [];
    this.axis = h("canvas", { class: "axis", "aria-hidden": "true" });
    this.canvas = h("canvas", {
      class: "plot",
      tabindex: "0",
      role: "application",
      "aria-label": `Tasks of each engine over time. ${events.moved ? "Arrows move and zoom, " : ""}n and p choose a task, Enter opens it.`,
    });
    this.element = h("div", { class: "chart" }, this.axis, this.canvas);
    this.listen();
    this.sizes = new ResizeObserver(() => this.draw());
    this.sizes.observe(this.element);
  }

  close() {
    this.sizes.disconnect();
    cancelAnimationFrame(this.frame);
  }

  // -- the visible time ---------------------------------------------------------------------

  // Show the newest state. `now` is null for a run that is over.
  refresh(now) {
    this.now = now;
    const isEmpty = this.tasks.count === 0 && !this.running.length;
    const begins = this.running.map((task) => task.began);
    this.begin = isEmpty ? (now ?? 1) - 1 : Math.min(this.tasks.first, ...begins);
    this.end = now ?? this.tasks.last;
    if (this.mode === "all") [this.from, this.to] = [this.begin, Math.max(this.end, this.begin + SPAN_MIN_S)];
    if (this.mode === "follow") [this.from, this.to] = [this.end - (this.to - this.from), this.end];
    if (this.mode === "recent") [this.from, this.to] = [Math.min(Math.max(this.begin, now - RECENT_S), now - RECENT_MIN_S), now];
    const past = [...this.tasks.engines].filter(([, engine]) => this.mode !== "recent" || engine.last > this.from);
    const engines = new Set([...past.map(([id]) => id), ...this.present, ...this.running.map((task) => task.engine)]);
    this.engines = [...engines].sort((a, b) => a - b);
    this.draw();
  }

  show(from, to) {
    if (!this.events.moved) return;
    const span = Math.max(to - from, SPAN_MIN_S);
    this.mode = "fixed";
    [this.from, this.to] = [from, from + span];
    this.draw();
    this.events.moved();
  }

  zoom(factor, share = 0.5) {
    const span = (this.to - this.from) * factor;
    const middle = this.from + share * (this.to - this.from);
    const whole = 1.2 * Math.max(this.end - this.begin, SPAN_MIN_S);
    if (span > whole) this.setMode("all");
    else this.show(middle - share * span, middle + (1 - share) * span);
  }

  move(share) {
    const step = share * (this.to - this.from);
    this.show(this.from + step, this.to + step);
  }

  setMode(mode) {
    if (!this.events.moved) return;
    if (mode === "follow" && this.mode === "all") this.from = Math.max(this.from, this.to - 60);
    this.mode = mode;
    this.refresh(this.now);
    this.events.moved();
  }

  // -- the user ------------------------------------------------------------------------------

  listen() {
    const { canvas } = this;
    let grip = null;
    canvas.addEventListener("pointerdown", (event) => {
      grip = { x: event.offsetX, from: this.from, to: this.to, isMoved: false };
      canvas.setPointerCapture(event.pointerId);
    });
    canvas.addEventListener("pointermove", (event) => {
      if (!grip) {
        this.events.pointed(this.at(event.offsetX, event.offsetY), event);
        return;
      }
      if (Math.abs(event.offsetX - grip.x) > 3) grip.isMoved = true;
      if (!grip.isMoved) return;
      const shift = ((grip.x - event.offsetX) / this.width) * (grip.to - grip.from);
      this.show(grip.from + shift, grip.to + shift);
    });
    canvas.addEventListener("pointerup", (event) => {
      const task = grip && !grip.isMoved ? this.at(event.offsetX, event.offsetY) : null;
      grip = null;
      if (task) this.events.picked(task);
    });
    canvas.addEventListener("pointercancel", () => (grip = null));
    canvas.addEventListener("pointerleave", () => this.events.pointed(null));
    canvas.addEventListener(
      "wheel",
      (event) => {
        if (!this.events.moved) return;
        const share = (event.offsetX - LEFT) / this.width;
        if (event.ctrlKey || event.metaKey) this.zoom(Math.exp(event.deltaY / 200), share);
        else if (event.deltaX) this.move(event.deltaX / this.width);
        else return; // scroll the page
        event.preventDefault();
      },
      { passive: false },
    );
    canvas.addEventListener("keydown", (event) => {
      const actions = {
        ArrowLeft: () => this.move(-0.2),
        ArrowRight: () => this.move(0.2),
        ArrowUp: () => this.zoom(1 / ZOOM),
        ArrowDown: () => this.zoom(ZOOM),
        "+": () => this.zoom(1 / ZOOM),
        "-": () => this.zoom(ZOOM),
        0: () => this.setMode("all"),
        n: () => this.choose(1),
        p: () => this.choose(-1),
        N: () => this.choose(1),
        P: () => this.choose(-1),
        Enter: () => this.selected >= 0 && this.events.picked({ task: this.selected }),
      };
      const action = event.ctrlKey || event.metaKey || event.altKey ? null : actions[event.key];
      if (!action) return;
      action();
      event.preventDefault();
    });
  }

  // Select the next or previous visible task of an engine, then of the next engine.
  choose(step) {
    const visible = [];
    for (const id of this.engines) {
      const [tasks, start] = this.tasks.of(id, this.from);
      for (let place = start; place < tasks.length; place++) {
        if (this.tasks.began[tasks[place]] > this.to) break;
        if (this.tasks.began[tasks[place]] + this.tasks.ran[tasks[place]] >= this.from) visible.push(tasks[place]);
      }
    }
    if (!visible.length) return;
    const place = visible.indexOf(this.selected);
    const next = place < 0 ? (step > 0 ? 0 : visible.length - 1) : (place + step + visible.length) % visible.length;
    this.selected = visible[next];
    this.draw();
    this.events.pointed({ task: this.selected });
  }

  // Return the task at a point: { task } for an ended one, { running } for another, or null.
  at(x, y) {
    const id = this.engines[Math.floor(y / this.row)];
    if (id === undefined || x < LEFT) return null;
    const perPixel = (this.to - this.from) / this.width;
    const time = this.from + (x - LEFT) * perPixel;
    const running = this.running.find((task) => task.engine === id && task.began <= time);
    const [tasks, start] = this.tasks.of(id, time - 2 * perPixel);
    let nearest = null;
    let distance = 2 * perPixel;
    for (let place = start; place < tasks.length; place++) {
      const task = tasks[place];
      const began = this.tasks.began[task];
      if (began > time + 2 * perPixel) break;
      const away = Math.max(began - time, time - began - this.tasks.ran[task], 0);
      if (away <= distance) [nearest, distance] = [task, away]; // the innermost, if they are nested
    }
    if (nearest !== null) return { task: nearest };
    return running ? { running } : null;
  }

  idOf({ task, running }) {
    return running ? running.task_id : this.tasks.id(task);
  }

  // Return the parts of a sentence about what `at` has found.
  describe({ task, running }) {
    if (running) return [h("b", {}, running.name), ` has been running on engine ${running.engine} for ${spanText(this.now - running.began)}`];
    const { tasks } = this;
    return [
      h("b", {}, tasks.names.functions[tasks.function[task]]),
      ` ${tasks.state(task)}: ran ${spanText(tasks.ran[task])} on engine ${tasks.engine[task]} at ${clockText(tasks.began[task])}, after it had waited ${spanText(tasks.waited[task])}`,
    ];
  }

  // -- drawing -------------------------------------------------------------------------------

  draw() {
    cancelAnimationFrame(this.frame);
    this.frame = requestAnimationFrame(() => this.paint());
  }

  paint() {
    const whole = this.element.clientWidth;
    if (!whole) return;
    this.width = whole - LEFT;
    const count = Math.max(this.engines.length, 1);
    this.row = Math.min(Math.max(Math.floor(ROWS_HEIGHT / count), ROW_MIN), ROW_MAX);
    if (this.height) this.row = (this.height - AXIS) / count; // may be less than a pixel
    const plot = context(this.canvas, whole, count * this.row);
    this.paintEngines(plot, this.paintTimes(whole));
    this.paintSelected(plot);
    this.paintNumbers(plot);
  }

  // Fill the pixels without the drawing functions of the canvas, which need more time for each
  // bar than this for a hundred.
  paintEngines(plot, times) {
    const ratio = devicePixelRatio || 1;
    const width = Math.max(Math.round(this.width * ratio), 1);
    const edge = (place) => Math.round(place * this.row * ratio);
    const image = plot.createImageData(width, Math.max(edge(this.engines.length), 1));
    const pixels = new Uint32Array(image.data.buffer);
    const ground = new Uint32Array(width).fill(pixel(theme().plot));
    for (const time of times) ground[Math.round(((time - this.from) / (this.to - this.from)) * width)] = pixel(theme().line);
    if (this.isBehind) {
      const start = Math.max(Math.ceil(((this.tasks.last - this.from) / (this.to - this.from)) * width), 0);
      for (let x = start; x < width; x++) if (x % 4 < 2) ground[x] = pixel(theme().line);
    }
    const line = ground.slice();
    const gap = Math.round(ratio * (this.row > 24 ? 3 : this.row > 4 ? 1 : 0));
    const failed = [];
    this.engines.forEach((id, place) => {
      line.fill(0, Math.max(Math.ceil(this.shareAt(this.tasks.leftAt(id)) * width), 0));
      this.fill(line, id, failed);
      const [top, bottom] = [edge(place), edge(place + 1)];
      if (top === bottom) return; // it shares its pixels with the next engine
      // Last, and wide enough to be seen among thousands of others.
      for (const [x, length] of failed.splice(0)) bar(line, x, Math.max(length, 2), pixel(FAILED_COLOR));
      for (let y = top; y < bottom - gap; y++) pixels.set(line, y * width);
      line.set(ground);
    });
    plot.putImageData(image, Math.round(LEFT * ratio), 0);
  }

  shareAt(time) {
    return (time - this.from) / (this.to - this.from);
  }

  // Fill the line of an engine, but only add the bars of failed tasks to `failed`.
  fill(line, id, failed) {
    const { tasks: all, from, to } = this;
    const scale = line.length / (to - from);
    const [tasks, start] = all.of(id, from);
    for (let place = start; place < tasks.length; place++) {
      const task = tasks[place];
      const began = all.began[task];
      if (began > to) break;
      if (began + all.ran[task] < from) continue;
      const state = this.states[all.status[task]];
      if (state === "failed") failed.push([(began - from) * scale, all.ran[task] * scale]);
      else bar(line, (began - from) * scale, all.ran[task] * scale, state === "done" ? this.pixels[all.function[task]] : this.aborted);
    }
    for (const { engine, name, began } of this.running) {
      if (engine !== id || began > to) continue;
      bar(line, (began - from) * scale, (Math.min(this.now, to) - began) * scale, pixel(colourOf(name), RUNNING_SHARE));
    }
  }

  paintSelected(plot) {
    if (this.selected < 0) return;
    const task = this.selected;
    const scale = this.width / (this.to - this.from);
    const x = Math.max(LEFT + (this.tasks.began[task] - this.from) * scale, LEFT);
    const end = LEFT + (this.tasks.began[task] + this.tasks.ran[task] - this.from) * scale;
    if (end < x) return;
    const y = this.engines.indexOf(this.tasks.engine[task]) * this.row;
    plot.strokeStyle = theme().mark;
    plot.lineWidth = 2;
    plot.strokeRect(x, y, Math.max(end - x, 3), Math.max(this.row - 1, 3));
  }

  paintNumbers(plot) {
    plot.fillStyle = theme().text;
    plot.font = "11px system-ui, sans-serif";
    plot.textAlign = "right";
    plot.textBaseline = "middle";
    const each = this.row >= 13 ? 1 : [2, 5, 10, 20, 50, 100, 200, 500, 1000].find((step) => step * this.row >= 16);
    this.engines.forEach((id, place) => {
      if (place % each === 0) plot.fillText(String(id), LEFT - 8, (place + 0.5) * this.row + (each > 1 ? 4 : 0));
      const x = LEFT + Math.max(this.shareAt(this.tasks.leftAt(id)), 0) * this.width + GONE_WIDTH;
      if (each === 1 && x < LEFT + this.width) plot.fillText("gone", x, (place + 0.5) * this.row);
    });
  }

  // Write the times above the plot; return them.
  paintTimes(whole) {
    const axis = context(this.axis, whole, AXIS);
    const span = this.to - this.from;
    const step = stepFor((span * 110) / this.width);
    const zone = -60 * new Date(this.from * 1000).getTimezoneOffset();
    axis.fillStyle = theme().text;
    axis.font = "11px system-ui, sans-serif";
    axis.textBaseline = "middle";
    axis.textAlign = "right";
    axis.fillText("engine", LEFT - 8, AXIS / 2);
    axis.textAlign = "left";
    const times = [];
    for (let time = Math.ceil((this.from + zone) / step) * step - zone; time < this.to; time += step) {
      times.push(time);
      const x = LEFT + ((time - this.from) / span) * this.width;
      if (x < whole - 60) axis.fillText(timeText(time, step), x, AXIS / 2);
    }
    return times;
  }

  // Called when the names of functions, their colours or the highlighted one have changed.
  recolour() {
    const { functions, statuses } = this.tasks.names;
    this.states = statuses.map(stateOf);
    this.aborted = pixel(theme().aborted);
    this.pixels = functions.map((name) =>
      pixel(colourOf(name), this.highlighted === null || this.highlighted === name ? 1 : 0.15),
    );
  }
}

// Return whether tasks are missing at the end of the stream, so that engines only look idle.
export const isBehind = (tasks, seen) => (seen.now_s - tasks.last) * seen.tasks_per_s > BEHIND_COUNT;

// Return the running tasks in an overview.
export const runningOf = (seen) =>
  seen.engines
    .filter((engine) => engine.task)
    .map((engine) => ({
      engine: engine.engine_id,
      name: engine.function || "?",
      began: seen.now_s - engine.for_s,
      task_id: engine.task_id,
    }));

// Fill a part of a line. A gap of one pixel separates tasks that are wide enough.
function bar(line, x, width, colour) {
  const begin = Math.max(Math.floor(x), 0);
  const end = Math.floor(x + width);
  line.fill(colour, begin, Math.max(end - (end - begin > 4 ? 1 : 0), begin + 1));
}

// Return a colour, such as #3b74b4, as a pixel over the background of the plot.
function pixel(colour, share = 1) {
  const [top, ground] = [colour, theme().plot].map((text) => parseInt(text.slice(1), 16));
  const mixed = [16, 8, 0].map((shift) => Math.round(share * ((top >> shift) & 255) + (1 - share) * ((ground >> shift) & 255)));
  return ((255 << 24) | (mixed[2] << 16) | (mixed[1] << 8) | mixed[0]) >>> 0;
}

export function context(canvas, width, height) {
  const ratio = devicePixelRatio || 1;
  const [wide, high] = [Math.round(width * ratio), Math.round(height * ratio)];
  if (canvas.width !== wide || canvas.height !== high) {
    [canvas.width, canvas.height] = [wide, high];
    canvas.style.width = `${width}px`;
    canvas.style.height = `${height}px`;
  }
  const made = canvas.getContext("2d");
  made.setTransform(ratio, 0, 0, ratio, 0, 0);
  made.clearRect(0, 0, width, height);
  return made;
}

function stepFor(seconds) {
  if (seconds <= 1) {
    const power = 10 ** Math.floor(Math.log10(seconds));
    return power * [1, 2, 5, 10].find((each) => each * power >= seconds * 0.999);
  }
  return STEPS.find((each) => each >= seconds) ?? Math.ceil(seconds / 86400) * 86400;
}

function timeText(seconds, step) {
  const moment = new Date(seconds * 1000);
  if (step >= 86400) return moment.toLocaleDateString("en-GB", { day: "numeric", month: "short" });
  const text = moment.toLocaleTimeString("en-GB");
  if (step >= 60) return text.slice(0, 5);
  if (step >= 1) return text;
  const digits = Math.min(Math.ceil(-Math.log10(step)), 6);
  return text.slice(3) + (seconds % 1).toFixed(digits).slice(1);
}
