// The logs of all processes, which go on while one reads.

import { h, isAtEnd, notice, show } from "./dom.js";
import { ago, size, time } from "./format.js";
import { link, note } from "./place.js";
import { ask } from "./server.js";

const LENGTH_MAX = 2e6; // characters of a log that stay on the page
const TROUBLE = / [WEC] [\w.]+: |^Traceback|^\w*(Error|Exception)\b/;

function titleOf(log, before) {
  if (log.engine_id == null) return log.name.replace(/\.log$/, "");
  return `engine ${log.engine_id}${before?.engine_id === log.engine_id ? `, until ${time(log.changed_s)}` : ""}`;
}

export class Page {
  constructor(main, place) {
    this.name = place.get("log");
    this.list = h("nav", { "aria-label": "Logs" });
    this.filter = h("input", { type: "search", placeholder: "only lines with", "aria-label": "Only lines with this text", oninput: () => this.show() });
    this.text = h("pre", { tabindex: "0", "aria-label": "Log" });
    this.empty = notice("There are no logs on this host.");
    this.columns = h("div", { class: "columns" }, this.list, h("div", { class: "log" }, h("div", { class: "bar" }, this.filter), this.text));
    this.empty.hidden = this.columns.hidden = true;
    main.append(this.empty, this.columns);
    this.lines = "";
    this.end = null;
  }

  async update() {
    const logs = await ask("logs");
    this.empty.hidden = logs.length > 0;
    this.columns.hidden = !logs.length;
    if (!logs.length) return;
    if (!logs.some((log) => log.name === this.name)) this.choose(logs.find((log) => log.name.startsWith("controller"))?.name ?? logs[0].name);
    this.showList(logs);
    const { name } = this;
    const part = await ask("log", { name, after: this.end });
    if (!part || name !== this.name || (part.text === "" && part.end === this.end)) return;
    const isNew = part.begin !== this.end;
    this.lines = (isNew ? part.text : this.lines + part.text).slice(-LENGTH_MAX);
    this.end = part.end;
    this.show();
  }

  choose(name) {
    this.name = name;
    this.lines = "";
    this.end = null;
    note({ log: name });
  }

  showList(logs) {
    const items = logs.map((log, place) =>
      h(
        "a",
        { "data-key": log.name, href: link("logs", { log: log.name }), "aria-current": log.name === this.name ? "true" : null, title: `${log.name}: ${size(log.nbytes)}, changed ${ago(log.changed_s)}` },
        titleOf(log, logs[place - 1]),
      ),
    );
    show(this.list, items);
  }

  show() {
    const follows = isAtEnd(this.text);
    const wanted = this.filter.value.toLowerCase();
    const lines = this.lines.split("\n").filter((line) => line.toLowerCase().includes(wanted));
    const parts = [];
    let plain = [];
    for (const line of lines) {
      if (TROUBLE.test(line)) {
        if (plain.length) parts.push(`${plain.join("\n")}\n`);
        parts.push(h("mark", {}, line), "\n");
        plain = [];
      } else plain.push(line);
    }
    show(this.text, parts, plain.join("\n"));
    if (follows) this.text.scrollTop = this.text.scrollHeight;
  }
}
