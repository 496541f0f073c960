// The head of all pages: which cluster and run it is, and whether the page is current.

import { h, show } from "./dom.js";
import { span, time } from "./format.js";
import { link, read } from "./place.js";

const SILENCE_S = 3; // shorter ones happen on busy computers

const [title, state, trouble, chooser] = ["cluster", "state", "trouble", "runs"].map((id) => document.getElementById(id));

export function showState(overview) {
  const isSilent = overview.silent_s > SILENCE_S;
  show(title, overview.cluster && `· ${overview.cluster}`);
  show(state, overview.absence || (isSilent ? `the controller has not answered for ${span(overview.silent_s)}` : ""));
  document.body.classList.toggle("silent", isSilent);
}

// Say why the page is not current, and fade what it still shows; "": it is current.
export function showTrouble(text) {
  show(trouble, text);
  trouble.hidden = !text;
  document.body.classList.toggle("old", Boolean(text));
}

// The latest run has no number in the address, so that its pages follow a restart.
export function showRuns(runs, chosen) {
  const valueOf = (run) => (run.isLatest ? "" : String(run.number));
  const titleOf = (run) => `Run of ${time(run.started_s)}${run.isLive ? " (now)" : run.isLatest ? " (the latest)" : ""}`;
  show(chooser, runs.map((run) => h("option", { value: valueOf(run) }, titleOf(run))));
  chooser.hidden = !runs.length;
  if (chooser.selectedIndex !== runs.indexOf(chosen)) chooser.selectedIndex = runs.indexOf(chosen);
}

chooser.addEventListener("change", () => {
  location.hash = link(read().get("page") === "stream" ? "stream" : "failures", { run: chooser.value });
});
