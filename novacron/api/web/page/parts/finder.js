// The search for any VM, host, address or task: a dialog with a combobox, which Ctrl+K opens.

import { h, update } from "./dom.js";
import { indexed, matches } from "./finder-matching.js";
import { sources } from "./finder-sources.js";
import { count, someOf } from "./format.js";
import { chooseProject, chosenProject, isMember } from "./projects.js";
import { button, note } from "./widgets.js";

const TITLE = "Find anything";
const MOST_OPTIONS = 40;
/** Few enough that each kind is in sight when several match. */
const MOST_OF_A_KIND = 6;
const IS_APPLE = /Mac|iPhone|iPad/.test(navigator.platform);
const STEPS = { ArrowDown: 1, ArrowUp: -1 };

class Finder {
  /** By source: `{things, missing}` or `{error}`. Each arrives by itself, since a dead node delays some. */
  #loaded = new Map();
  #sources = Object.entries(sources());
  #things = [];
  #shown = [];
  /** The `href` that the user has moved to, which stays active while more results arrive. */
  #chosen = null;
  /** Whether Enter came before the results. */
  #opensBest = false;

  #input = h("input", {
    type: "text",
    role: "combobox",
    "aria-label": TITLE,
    "aria-autocomplete": "list",
    "aria-controls": "finder-results",
    "aria-describedby": "finder-status",
    placeholder: isMember() ? "VM, tag, address or task" : "VM, tag, host, address or task",
    autocomplete: "off",
    autocapitalize: "off",
    spellcheck: "false",
    maxlength: 200,
    oninput: () => {
      [this.#chosen, this.#opensBest] = [null, false];
      this.#render();
    },
    onkeydown: (event) => this.#handleKey(event),
  });
  #results = h("div", { id: "finder-results", role: "listbox", "aria-label": "Results", tabindex: -1 });
  #status = h("div", { id: "finder-status", role: "status" });
  #dialog = h(
    "dialog",
    { class: "finder", "aria-label": TITLE, onclick: ({ target }) => target === this.#dialog && this.#dialog.close() },
    h("div", { class: "row" }, this.#input, button("Close", () => this.#dialog.close())),
    this.#results,
    this.#status,
  );

  open() {
    this.#dialog.onclose = () => this.#dialog.remove();
    // The focus stays in the field, also after a click on a heading or on the scroll bar.
    this.#results.onmousedown = (event) => event.preventDefault();
    document.body.append(this.#dialog);
    this.#render();
    this.#dialog.showModal();
    for (const [name, load] of this.#sources) this.#load(name, load);
  }

  async #load(name, load) {
    const { things = [], ...state } = await load().catch((error) => ({ error }));
    this.#loaded.set(name, { ...state, things: things.map(indexed) });
    this.#things = this.#sources.flatMap(([source]) => this.#loaded.get(source)?.things ?? []);
    if (this.#dialog.open) this.#render();
  }

  get #isLoading() {
    return this.#loaded.size < this.#sources.length;
  }

  get #activeIndex() {
    return Math.max(0, this.#shown.findIndex(({ thing }) => thing.href === this.#chosen));
  }

  #handleKey(event) {
    if (event.isComposing) return;
    const shown = this.#shown;
    if (Object.hasOwn(STEPS, event.key) && shown.length) {
      this.#chosen = shown.at((this.#activeIndex + STEPS[event.key]) % shown.length).thing.href;
      this.#opensBest = false;
    } else if (event.key === "Enter") {
      if (this.#chosen) this.#visit(shown[this.#activeIndex].thing);
      else this.#opensBest = true;
    } else return;
    // Enter would otherwise press the button to which the dialog returns the focus.
    event.preventDefault();
    if (this.#dialog.open) this.#render();
  }

  #visit({ href, isOfAllProjects }) {
    this.#dialog.close();
    if (isOfAllProjects && chosenProject()) chooseProject("", href);
    else location.hash = href;
  }

  #render() {
    const found = matches(this.#things, this.#input.value);
    // A better match may be yet to load.
    if (this.#opensBest && found.length && (found[0].isExact || !this.#isLoading)) return this.#visit(found[0].thing);
    const kinds = [...Map.groupBy(found, ({ thing }) => thing.kind)];
    const most = kinds.length > 1 ? MOST_OF_A_KIND : MOST_OPTIONS;
    this.#shown = kinds.flatMap(([, all]) => all.slice(0, most));
    const active = this.#shown[this.#activeIndex];
    const idOf = (match) => `finder-option-${this.#shown.indexOf(match)}`;
    const option = (match) =>
      h(
        "div",
        { id: idOf(match), key: match.thing.href, role: "option", "aria-selected": String(match === active), onclick: () => this.#visit(match.thing) },
        h("strong", {}, match.thing.name),
        h("span", {}, match.thing.describe()),
        match.thing.kind !== "Tags" && match.reasons.length > 0 && h("small", {}, match.reasons.join(", ")),
      );
    function group([kind, all]) {
      const title = all.length > most ? `${kind}: ${most} of ${all.length}` : kind;
      return h("div", { key: kind, role: "group", "aria-label": title }, h("small", { "aria-hidden": "true" }, title), all.slice(0, most).map(option));
    }
    update(this.#results, kinds.map(group));
    update(this.#status, [note(this.#summary(found.length)), this.#gaps().map(note)]);
    this.#results.hidden = !active;
    this.#input.ariaExpanded = String(Boolean(active));
    if (active) this.#input.setAttribute("aria-activedescendant", idOf(active));
    else this.#input.removeAttribute("aria-activedescendant");
    if (this.#activeIndex) this.#results.querySelector("[aria-selected=true]").scrollIntoView({ block: "nearest" });
    else this.#results.scrollTop = 0;
  }

  #summary(total) {
    const where = isMember() ? `project ${chosenProject()}` : "the cluster";
    if (!this.#input.value.trim()) return `Type a name, an ID, a tag, or an IP or MAC address in ${where}.`;
    if (!total) return this.#isLoading ? "Searching…" : `Nothing in ${where} matches.`;
    const more = this.#isLoading ? " so far" : total > this.#shown.length ? "; type more to narrow them" : "";
    return `${count(total, "result")}${more}. Arrow keys choose, Enter opens, Esc closes.`;
  }

  /** Say what was not searched, so that "nothing matches" does not pass for "it does not exist". */
  #gaps() {
    return [...this.#loaded].map(([name, { error, missing }]) =>
      error ? `Cannot search ${name}: ${error.message}` : missing.length > 0 && `Cannot search the ${name} of ${someOf(missing.map((node) => node.name))}.`,
    );
  }
}

function openFinder() {
  if (!document.querySelector("dialog[open]")) new Finder().open();
}

/** Open the search on Ctrl+K or ⌘K. In a console that key belongs to the guest. */
export function handleFinderKey(event) {
  const isShortcut = event.key?.toLowerCase() === "k" && (IS_APPLE ? event.metaKey : event.ctrlKey) && !event.altKey && !event.shiftKey;
  if (!isShortcut || event.target.closest(".frame")) return;
  event.preventDefault();
  openFinder();
}

export const finderButton = () =>
  h(
    "button",
    { type: "button", key: "find", class: "find", onclick: openFinder, "aria-label": TITLE, "aria-keyshortcuts": IS_APPLE ? "Meta+K" : "Control+K", title: `${TITLE} (${IS_APPLE ? "⌘K" : "Ctrl+K"})` },
    h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d: "M7 2a5 5 0 100 10A5 5 0 007 2zM10.5 10.5L14 14" })),
    h("span", {}, "Find"),
    h("kbd", { "aria-hidden": "true" }, IS_APPLE ? "⌘K" : "Ctrl K"),
  );
