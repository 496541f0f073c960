// The head of all pages: which cluster it is, and whether it answers.

import { span } from "./format.js";

const SILENCE_S = 3; // shorter ones happen on busy computers

const title = document.getElementById("cluster");
const state = document.getElementById("state");

export function showState(overview) {
  title.textContent = overview.cluster && `· ${overview.cluster}`;
  const silence = `the controller has not answered for ${span(overview.silent_s)}`;
  const text = overview.absence || (overview.silent_s > SILENCE_S ? silence : "");
  if (state.textContent !== text) state.textContent = text;
}
