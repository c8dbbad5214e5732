// A dialog that shows a dry run first, and then does only what it has shown.

import { h, update } from "./dom.js";
import { openForm, STAY_OPEN } from "./forms.js";
import { note } from "./widgets.js";

const CHECK = "Check";

/**
 * Open a form whose button first calls `check(values)`, which returns `{content, isReady}`. Only if that is ready,
 * and no field has changed since, does the button become `verb` and call `submit(values)`. If that sends planned
 * changes, `check` also returns them as `changes`, and their plan is shown with the rest.
 */
export function openCheckedForm(title, verb, fields, { check, submit, className = "primary" }) {
  const plan = h("div", { class: "view plan", role: "group", "aria-label": "Dry run", tabindex: -1 });
  let checked = null;
  let edits = 0;

  function show(content, values = null) {
    checked = values && JSON.stringify(values);
    plan.replaceChildren();
    update(plan, content);
    Object.assign(submitButton, { textContent: checked ? verb : CHECK, className: checked ? className : "primary" });
  }

  async function proceed(values) {
    if (JSON.stringify(values) === checked) return submit(values);
    const before = edits;
    preview([]);
    show([h("progress", { "aria-label": "Progress" }), note("Checking. Nothing is changed yet.")]);
    const { content, isReady, changes = [] } = await check(values).finally(() => show([]));
    if (edits === before) {
      show(content, isReady ? values : null);
      // Away from the fields and the button, where a second Enter would confirm what nobody has read.
      plan.focus();
      if (isReady) await preview(changes);
    }
    return STAY_OPEN;
  }

  const { form, submitButton, preview } = openForm(title, CHECK, [fields, plan], proceed);
  form.parentElement.classList.add("wide");
  form.addEventListener("input", ({ target }) => {
    if (plan.contains(target)) return;
    edits++;
    show([]);
  });
}
