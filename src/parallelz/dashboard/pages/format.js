// Numbers, times and sizes as people read them.

import { STATES } from "./shared.js";

const whole = new Intl.NumberFormat("en");
const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const calendar = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });
const DAY_S = 86400;

export const count = (number) => whole.format(number);

export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

export const stateOf = (status) => STATES[status] ?? status;

// A chunk that has errors among its results does not count as done.
export const stateText = (task) => (task.failed_count ? `${counted(task.failed_count, "item")} failed` : task.state || stateOf(task.status));

export const stateTone = (task) => `state ${task.failed_count ? "failed" : stateText(task)}`;

// `place` is [index, number of items], or null for a task that is not part of a map.
export function indexInMap(place) {
  if (!place) return "";
  if (!place[1]) return `task ${place[0]}`; // nobody knows how many items each task has
  return place[1] > 1 ? `${place[0]} to ${place[0] + place[1] - 1}` : String(place[0]);
}

export function rate(perSecond) {
  if (perSecond == null) return "";
  return perSecond >= 100 ? count(Math.round(perSecond)) : perSecond.toFixed(1);
}

export function span(seconds) {
  if (seconds == null) return "";
  if (seconds < 1e-3) return `${Math.round(seconds * 1e6)} µs`;
  if (seconds < 1) return `${Number((seconds * 1e3).toPrecision(3))} ms`;
  if (seconds < 120) return `${seconds.toFixed(1)} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return `${(seconds / 3600).toFixed(1)} h`;
}

export function size(bytes) {
  if (bytes == null) return "";
  const units = ["B", "kB", "MB", "GB", "TB"];
  let unit = 0;
  for (; bytes >= 1000 && unit < units.length - 1; unit++) bytes /= 1000;
  return `${bytes >= 100 || !unit ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

// A time of day, with the date if that is not today.
export function time(seconds) {
  if (seconds == null) return "";
  const moment = new Date(seconds * 1000);
  const isToday = moment.toDateString() === new Date().toDateString();
  return isToday ? clock.format(moment) : `${calendar.format(moment)}, ${clock.format(moment)}`;
}

export function ago(seconds) {
  const passed = Date.now() / 1000 - seconds;
  return passed < DAY_S ? `${span(Math.max(passed, 0))} ago` : time(seconds);
}
