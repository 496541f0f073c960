// Saves what ran when as a file, to look at it in other programs or to send it to somebody.

import { h } from "./dom.js";
import { save } from "./server.js";

const KINDS = [
  ["timeline", "trace", "run.json"],
  ["report", "report", "run.html"],
];

export class SaveMenu {
  // `shown` returns the parameters of what is visible; `run` alone means the whole run.
  constructor(shown) {
    this.shown = shown;
    this.trouble = h("p", { role: "status" });
    this.buttons = [false, true].flatMap((isPart) =>
      KINDS.map(([question, kind, file]) =>
        h(
          "button",
          { type: "button", onclick: () => this.save(question, isPart, file) },
          `${isPart ? "What is visible" : "The whole run"} as a ${kind}`,
        ),
      ),
    );
    this.element = h("details", { class: "menu" }, h("summary", {}, "Save"), h("div", {}, this.buttons, this.trouble));
    this.element.addEventListener("keydown", (event) => event.key === "Escape" && this.close());
    this.element.addEventListener("focusout", (event) => {
      if (event.relatedTarget && !this.element.contains(event.relatedTarget)) this.element.open = false;
    });
    this.dismiss = (event) => (this.element.open &&= this.element.contains(event.target));
    addEventListener("pointerdown", this.dismiss);
  }

  remove() {
    removeEventListener("pointerdown", this.dismiss);
  }

  close() {
    this.element.open = false;
    this.element.firstChild.focus();
  }

  async save(question, isPart, file) {
    const shown = this.shown();
    for (const button of this.buttons) button.disabled = true;
    this.trouble.textContent = "Reading the history…";
    try {
      await save(question, isPart ? shown : { run: shown.run }, file);
      this.trouble.textContent = "";
      this.close();
    } catch (error) {
      this.trouble.textContent = error.message;
    } finally {
      for (const button of this.buttons) button.disabled = false;
    }
  }
}
