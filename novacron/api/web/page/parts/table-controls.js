// The controls above a list: its filters, its choice of columns, and its density.

import { h, redraw } from "./dom.js";
import { ORDER } from "./format.js";
import { valuesOf } from "./query.js";
import { button, dropdown } from "./widgets.js";

/** The choice that stands for what only the search can say, such as two tags. */
const AS_TYPED = " ";

/** Return the `[value, text]` pairs that `filter` finds among `items`. */
export function choicesAmong(filter, items) {
  const values = new Set();
  for (const item of items) for (const value of valuesOf(filter, item)) values.add(value);
  return [...values].sort(ORDER.compare).map((value) => [value, filter.text?.(value) ?? value]);
}

/** Render the control of `filter`, which shows what `query` says of it. */
export function filterControl(filter, choices, query, choose) {
  const terms = query.termsOf(filter.key);
  if (!terms.length && choices.length < (filter.hiddenIfAlike ? 2 : 1)) return null;
  const [first] = terms;
  const isPlain = terms.length === 1 && first.values.length === 1 && !first.isNegated;
  const offered = isPlain && choices.find(([value]) => value.toLowerCase() === first.values[0]);
  const chosen = offered ? offered[0] : first ? AS_TYPED : "";
  const all = [["", filter.all ?? `Any ${filter.title.toLowerCase()}`], ...(chosen === AS_TYPED ? [[AS_TYPED, isPlain ? first.values[0] : "As typed"]] : []), ...choices];
  return dropdown(filter.title, all, chosen, (value) => value !== AS_TYPED && choose(value), { class: first && "busy", "data-value": chosen });
}

/** Render a checkbox for each of `columns`. `choose` receives those that are then ticked. */
export function columnChooser(columns, shown, choose) {
  function box(column) {
    const onchange = ({ target }) => choose(columns.filter((one) => (one === column ? target.checked : shown.includes(one))));
    return h("label", { key: column.title }, column.title, h("input", { type: "checkbox", checked: shown.includes(column), onchange }));
  }
  return h("div", { class: "row columns", key: "columns", role: "group", "aria-label": "Columns" }, columns.map(box));
}

// Like the theme, it suits a screen and a person, and so is no part of a list's address.
let dense = localStorage.dense === "true";

export const isDense = () => dense;

export function densityButton() {
  function toggle() {
    localStorage.dense = dense = !dense;
    redraw();
  }
  return button("Dense", toggle, { "aria-pressed": String(dense) });
}
