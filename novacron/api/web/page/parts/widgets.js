// Small widgets shared by the views.

import { h } from "./dom.js";
import { withCommands, withManualLinks } from "./manual.js";

const TONES = {
  good: ["running", "up", "ready", "healthy", "done", "success", "sending", "connected",
    "active", "available", "enabled", "serves", "has quorum", "quorum retained", "ok", "intact", "reachable"],
  busy: ["creating", "starting", "stopping", "deleting", "waiting", "started", "full", "working", "loading"],
  warn: ["paused", "degraded", "cordoned", "older", "unknown", "denied", "pending", "warning",
    "waits for the others", "unscheduled", "overdue", "no backup", "exceeded"],
  bad: ["failed", "failure", "unhealthy", "unresponsive", "firing", "critical",
    "absent", "down", "does not answer", "no quorum", "quorum lost", "damaged", "unreachable"],
};

/** Render `state` in the colour of `like`. */
export function badge(state, like = state) {
  const tone = Object.keys(TONES).find((name) => TONES[name].includes(like));
  return h("span", { class: `badge ${tone ?? ""}` }, state);
}

export const link = (text, ...parts) =>
  h("a", { href: `#/${parts.map(encodeURIComponent).join("/")}` }, text);

export const button = (text, onclick, attributes) =>
  h("button", { type: "button", key: text, onclick, ...attributes }, text);

/** Render a button that changes state. It is hidden from the viewer role. */
export const actionButton = (text, onclick, className = "") =>
  button(text, onclick, { class: `changes ${className}` });

/** Render the link to the files of a backup, a snapshot or a copy. Like the console, it is hidden from the viewer role. */
export function filesLink(kind, ...origin) {
  return Object.assign(link("Browse files", `${kind}-files`, ...origin), { className: "button changes" });
}

/** Render a list that wraps between names, not at their hyphens. */
export const list = (names) => names.map((name, n) => [n > 0 && ", ", h("span", { class: "name" }, name)]);

export const row = (...children) => h("div", { class: "row" }, children);
export const note = (text) => text && h("small", {}, withCommands(text));
export const heading = (title, ...more) => h("header", {}, h("h1", {}, title), row(more));
export const grid = (...cards) => h("div", { class: "grid" }, cards);
export const empty = (...text) => h("p", { class: "empty" }, text);
export const warning = (...text) => h("p", { class: "banner warn" }, text.map((part) => withManualLinks(part)));

export const card = (title, ...children) =>
  h("section", { class: "card", key: title }, h("h2", {}, title), children);

/** Render a definition list, omitting empty values. */
export function facts(values) {
  const given = Object.entries(values).filter(([, value]) => value || value === 0);
  return h("dl", {}, given.map(([name, value]) => [h("dt", {}, name), h("dd", {}, withCommands(value))]));
}

/** Render a usage bar with a caption such as "1 of 16 allowed", where `what` is the last word. */
export function usageBar(used, limit, what, format = String) {
  if (!limit) return "–";
  const text = `${format(used)} of ${format(limit)} ${what}`;
  const className = used > 0.9 * limit && "warn";
  return [text, h("progress", { value: used, max: limit, class: className, "aria-label": text })];
}

/** Render a failure reported by a task or component. */
export const failure = ({ what, why, remedy, key, node }) => [
  withManualLinks(why ? `${what}: ${why}` : what, { node }),
  note(node && `On ${node}`),
  note(withManualLinks(remedy, { node })),
  note(key && `Configuration key: ${key}`),
];

export const errorBanner = (error, more) =>
  h("p", { class: "banner bad", role: "alert" }, failure({ what: error.message, ...error }), note(more));

/** Render select options from `[value, text]` pairs. */
export const options = (choices, chosen) =>
  choices.map(([value, text]) => h("option", { value, key: value, selected: value === chosen }, text));

export const dropdown = (label, choices, chosen, choose, attributes) =>
  h(
    "select",
    { "aria-label": label, key: label, onchange: (event) => choose(event.target.value), ...attributes },
    options(choices, chosen),
  );

/** Render a search field. With `text`, it shows that whatever was typed before. */
export const search = (find, text, placeholder) =>
  h("input", {
    type: "search",
    "data-value": text,
    placeholder: placeholder || "Search",
    "aria-label": "Search",
    maxlength: 200,
    oninput: (event) => find(event.target.value),
  });
