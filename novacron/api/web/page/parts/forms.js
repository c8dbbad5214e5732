// Dialog forms. Fields are named as in the request, so validation errors map back to them.

import { connection, dryRunOf, NOT_SENT } from "./api.js";
import { h, update } from "./dom.js";
import { parseList, parseSize } from "./format.js";
import { runRequest, trackTask } from "./notices.js";
import { planOf, renderPlan } from "./plans.js";
import { button, errorBanner, note, options, row } from "./widgets.js";

/** Render a field. `parse` converts its text or throws. Empty text is omitted, or sent as
 * `blank`. Spaces around the text are dropped unless it is `verbatim`. */
export function field(label, name, { hint, parse, blank, verbatim, tag = "input", ...more } = {}, ...children) {
  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };
  const input = h(tag, { name, ...plain, ...more }, children);
  Object.assign(input, { parse, blank, verbatim, caption: label });
  return h("label", {}, h("span", {}, label), input, note(hint));
}

export const pair = (...fields) => h("div", { class: "pair" }, fields);
export const sizeField = (label, name, more) => field(label, name, { parse: parseSize, ...more });
export const checkbox = (label, name, checked) => field(label, name, { type: "checkbox", checked });

export const select = (label, name, choices, chosen, more) =>
  field(label, name, { tag: "select", ...more }, options(choices, chosen));

export const nameField = (value, required = true) =>
  field("Name", "name", { value, required, hint: "Letters, digits, hyphens and dots" });

export const tagsField = (tags, more) =>
  field("Tags", "tags", { value: tags?.join(", "), parse: (text) => parseList(text.toLowerCase()), ...more });

const MAX_TEXT_FILE_BYTES = 65536;

/** Render a required text area, and a file chooser that fills it. */
export function textOrFile(label, name, fileLabel, hint) {
  const chooser = field(fileLabel, null, { type: "file", onchange: load });
  const input = chooser.querySelector("input");
  const area = field(label, name, { tag: "textarea", rows: 3, required: true, hint, oninput: () => input.setCustomValidity("") });
  async function load() {
    const [file] = input.files;
    input.setCustomValidity(file?.size > MAX_TEXT_FILE_BYTES ? `${file.name} is too large: the limit is 64 KiB.` : "");
    if (!file || !input.reportValidity()) return;
    const data = new Uint8Array(await file.arrayBuffer());
    // PowerShell saves a command's output as UTF-16.
    area.querySelector("textarea").value = new TextDecoder(data[0] === 0xff ? "utf-16le" : "utf-8").decode(data);
  }
  return [area, chooser];
}

export function readFormValues(form) {
  const values = {};
  for (const input of form.querySelectorAll("[name]")) {
    const text = input.verbatim ? input.value : input.value.trim();
    try {
      if (input.type === "checkbox") values[input.name] = input.checked;
      else if (input.type === "file") values[input.name] = input.files[0];
      else if (text) values[input.name] = input.parse ? input.parse(text) : text;
      else if (input.blank !== undefined) values[input.name] = input.blank;
    } catch (error) {
      throw Object.assign(error, { errors: [{ where: `body.${input.name}`, message: error.message }] });
    }
  }
  return values;
}

/** Mark the invalid fields, and return the error reworded with their labels. */
function markInvalidFields(form, error) {
  if (!error.errors) return error;
  const faults = error.errors.map(({ where, message }) => {
    const input = form.elements.namedItem(where.split(/[.[]/)[1]);
    input?.setAttribute("aria-invalid", "true");
    input?.closest("details")?.setAttribute("open", "");
    input?.focus();
    return `${input?.caption ?? where}: ${message}`;
  });
  return new Error(faults.join("\n"));
}

/** What `submit` returns to keep its dialog open. */
export const STAY_OPEN = Symbol("stay open");

/** The part of a dialog that shows the node's plan of some changes. */
class PlanBox {
  element = h("div", { class: "view plan", role: "group", "aria-label": "Plan", "aria-live": "polite", tabindex: -1 });
  #shown = null;
  #loading = null;

  #draw(content, shown = null) {
    [this.#shown, this.#loading] = [shown, null];
    this.element.replaceChildren();
    update(this.element, content);
  }

  clear = () => this.#draw([]);
  show = (changes, plan) => this.#draw(renderPlan(plan), { key: JSON.stringify(changes), plan });
  planOf = (changes) => (this.#shown?.key === JSON.stringify(changes) ? this.#shown.plan : undefined);
  isRefusal = () => this.#shown?.plan.refusals.length > 0;
  isLoading = () => this.#loading !== null;

  async load(changes) {
    this.#draw(note("Checking what this would change…"));
    const own = (this.#loading = planOf(changes));
    const plan = await own;
    if (own === this.#loading) this.show(changes, plan);
  }
}

let submitting = null;

/** Return the open dialog whose `submit` is running, if any. Dialogs are modal, so a new request is its own. */
export const submittingDialog = () => (submitting?.isClosed() ? null : submitting);

/**
 * Open a form dialog that calls `submit(values, signal)`; closing the dialog aborts the signal. The
 * dialog stays open on failure, and to ask about a plan. A resulting task is tracked in a notification.
 * `preview(changes)` shows the plan of prepared requests in advance, which spares that question.
 */
export function openForm(title, verb, fields, submit, className = "primary") {
  const closed = new AbortController();
  const errorBox = h("div", {});
  const planBox = new PlanBox();
  // The second click of a double click would agree to a plan that the first has only just brought up.
  const submitButton = h("button", { class: className, onclick: (event) => void (event.detail > 1 && event.preventDefault()) }, verb);
  let isSubmitting = false;
  let restoreButton = null;
  const showBusy = () => (submitButton.disabled = isSubmitting || planBox.isLoading());

  function ask(changes, plan) {
    forgetPlan();
    planBox.show(changes, plan);
    const { textContent, className } = submitButton;
    if (plan.refusals.length) {
      const purpose = changes.length > plan.refusals.length ? "go ahead with the others" : "try it all the same";
      planBox.element.append(note(`Nothing was changed. Choose ${textContent} again to ${purpose}.`));
    } else {
      restoreButton = () => Object.assign(submitButton, { textContent, className });
      Object.assign(submitButton, { textContent: `${textContent} anyway`, className: "danger" });
    }
    // Away from the fields and the button, where a second Enter would confirm what nobody has read.
    planBox.element.focus();
    planBox.element.scrollIntoView({ block: "nearest" });
  }

  function forgetPlan() {
    planBox.clear();
    restoreButton?.();
    restoreButton = null;
    showBusy();
  }

  async function preview(changes) {
    forgetPlan();
    if (!changes.some(dryRunOf)) return;
    const loaded = planBox.load(changes);
    showBusy();
    await loaded;
    showBusy();
  }

  function shownPlanOf(changes) {
    const plan = planBox.planOf(changes);
    if (!plan) forgetPlan();
    return plan;
  }

  const asker = { title, ask, shownPlanOf, isClosed: () => !dialog.open };

  async function onsubmit(event) {
    event.preventDefault();
    for (const input of form.elements) input.removeAttribute("aria-invalid");
    update(errorBox, []);
    [submitting, isSubmitting] = [asker, true];
    showBusy();
    try {
      const response = await submit(readFormValues(form), closed.signal);
      if (response !== STAY_OPEN) {
        dialog.close();
        trackTask(title, response ?? {});
      }
    } catch (error) {
      if (error !== NOT_SENT) {
        // The error supersedes the refusal that foretold it.
        if (planBox.isRefusal()) forgetPlan();
        update(errorBox, errorBanner(markInvalidFields(form, error)));
      }
    }
    if (submitting === asker) submitting = null;
    isSubmitting = false;
    showBusy();
  }

  const footer = h("div", { class: "footer" }, errorBox, row(button("Cancel", () => dialog.close()), submitButton));
  const form = h("form", { onsubmit }, h("h2", {}, title), fields, planBox.element, footer);
  form.addEventListener("input", ({ target }) => target.name && forgetPlan());
  const dialog = openDialog(title, form);
  dialog.addEventListener("close", () => closed.abort());
  return { form, submitButton, preview };
}

/**
 * Open a form dialog that shows the plan of its changes at once, and again after each choice. `changesOf(values)`
 * prepares them, and sends nothing. `submit` is as for `openForm`.
 */
export function openPlannedForm(title, verb, fields, changesOf, submit, className = "danger") {
  const { form, preview } = openForm(title, verb, fields, submit, className);
  function showPlan() {
    try {
      const isIncomplete = [...form.elements].some((input) => input.type === "text" && !input.validity.valid);
      preview(isIncomplete ? [] : changesOf(readFormValues(form)));
    } catch {
      // Submitting reports the invalid field.
      preview([]);
    }
  }
  // A text changes as it loses the focus, and the button must not move or lock under that click.
  form.addEventListener("change", ({ target }) => !["text", "textarea"].includes(target.type) && showPlan());
  showPlan();
}

/**
 * Ask for confirmation of one change, and show its plan. `content` is a sentence or fields. `changeOf(values)` prepares
 * the request. `after(response, values)` runs once it is made.
 */
export function confirmChange(title, verb, content, changeOf, { after, className } = {}) {
  async function submit(values) {
    const response = await connection.sendWithConsent(changeOf(values));
    await after?.(response, values);
    return response;
  }
  openPlannedForm(title, verb, typeof content === "string" ? h("p", {}, content) : content, (values) => [changeOf(values)], submit, className);
}

/** Ask about the plan of a change that has no dialog of its own, and return whether the user has agreed. */
export const askInOwnDialog = (plan) =>
  new Promise((resolve) => {
    const content = h("div", { class: "view shown-plan", role: "group", "aria-label": "Plan", tabindex: -1 }, renderPlan(plan));
    const { form } = openForm("Go ahead with this change?", "Go ahead", content, () => resolve(true), "danger");
    form.parentElement.addEventListener("close", () => resolve(false));
    content.focus();
  });

function openDialog(title, form) {
  const dialog = h("dialog", { "aria-label": title }, form);
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Show a result until the user closes it. */
export function showResult(title, content) {
  const footer = h("div", { class: "footer" }, row(button("Close", () => dialog.close(), { class: "primary" })));
  const dialog = openDialog(title, h("form", {}, h("h2", {}, title), content, footer));
}

/** Ask for confirmation of an irreversible action that has no plan. */
export const confirm = (title, verb, consequence, submit) =>
  openForm(title, verb, h("p", {}, consequence), submit, "danger");

let preparing = false;

/** Open a dialog that must load data first, ignoring further clicks until it has opened. */
export async function openOnce(open) {
  if (preparing) return;
  preparing = true;
  await runRequest(open);
  preparing = false;
}
