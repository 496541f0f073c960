// What colours mean, on every page: each function has one of its own, paler while a task is
// running; red is a failure; amber needs attention; grey is everything that has no result.

import { COLORS, FAILED_COLOR, OTHERS } from "./shared.js";

const THEMES = {
  light: { aborted: "#b9bfc6", text: "#5c636b", line: "#dfe3e7", plot: "#f4f6f8", mark: "#111417" },
  dark: { aborted: "#4d545c", text: "#9aa2ab", line: "#2c3238", plot: "#1b1f24", mark: "#ffffff" },
};
export const RUNNING_SHARE = 0.45; // of the function's colour
export const scheme = matchMedia("(prefers-color-scheme: dark)");

export const theme = () => (scheme.matches ? THEMES.dark : THEMES.light);

const owners = COLORS.map(() => null); // names of functions

// Give colours to the first of these functions. Others keep theirs for as long as possible.
export function assignColours(names) {
  const wanted = [...new Set(names)].slice(0, COLORS.length);
  for (const name of wanted.filter((each) => !owners.includes(each))) {
    const free = owners.indexOf(null);
    owners[free >= 0 ? free : owners.findIndex((owner) => !wanted.includes(owner))] = name;
  }
}

export const colourOf = (name) => COLORS[owners.indexOf(name)] ?? OTHERS;

document.documentElement.style.setProperty("--failed", FAILED_COLOR);
