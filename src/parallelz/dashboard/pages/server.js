// Asks the server. All addresses are relative, so that the pages also work behind a proxy.

import { h } from "./dom.js";
import { read } from "./place.js";

const SAVED_MS = 60000; // after which the browser has surely begun to write the file
const ESCAPES = /\x1b(\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(\x07|\x1b\\)|\([A-Z])/g; // such as colours

let wanted = new AbortController();

export class Refused extends Error {}

// End all questions of `ask` and `askBytes` with an error, so that no late answer is shown.
export function abandon() {
  wanted.abort();
  wanted = new AbortController();
}

async function answer(question, parameters, signal = null) {
  const given = Object.entries(parameters).filter(([, value]) => value != null && value !== "");
  const response = await fetch(`api/${question}?${new URLSearchParams(given)}`, {
    headers: { "x-parallelz-token": read().get("token") ?? "" },
    signal,
  });
  if (response.ok) return response;
  const { error } = await response.json().catch(() => ({ error: response.statusText }));
  throw new Refused(error);
}

// Return the content of an answer, without the codes that programs have printed for terminals.
async function contentOf(response) {
  const text = await response.text();
  const plain = (_, value) => (typeof value === "string" ? value.replace(ESCAPES, "") : value);
  return JSON.parse(text, text.includes("\\u001b") ? plain : null);
}

export async function ask(question, parameters = {}) {
  return contentOf(await answer(question, parameters, wanted.signal));
}

// Like `ask`, but `abandon` does not end it.
export async function askAlways(question) {
  return contentOf(await answer(question, {}));
}

export async function askBytes(question, parameters = {}) {
  return (await answer(question, parameters, wanted.signal)).arrayBuffer();
}

// Let the browser save an answer as a file.
export async function save(question, parameters, name) {
  const url = URL.createObjectURL(await (await answer(question, parameters)).blob());
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), SAVED_MS);
}

// Return the token for the code with which the browser was opened; null if it was used before.
export async function tokenFor(code) {
  const response = await fetch("token", { headers: { "x-parallelz-code": code } });
  return response.json();
}
