// Shows the report that the node has written of a task's result.

import { h } from "./dom.js";
import { dateTime } from "./format.js";
import { withManualLinks } from "./manual.js";
import { pagedTable } from "./table.js";
import { badge, link, note, warning } from "./widgets.js";

const MAX_BRIEF_LINES = 3;
const WORST_FIRST = ["failed", "warning", "left out", "ok"];

export const bulletBanner = (tone, title, texts) =>
  texts?.length > 0 && h("div", { class: `banner ${tone}` }, title, h("ul", {}, texts.map((one) => h("li", {}, withManualLinks(one)))));

/** Render what an import would not carry over. */
export const omissions = (plan) => bulletBanner("warn", "Not carried over:", plan.not_carried_over);

const TONES = { failed: "bad", "done with warnings": "warn" };

export const outcomeBadge = ({ outcome }) => badge(outcome, outcome === "done with warnings" ? "warning" : outcome);

/** Whether a report has more than a table's cell or a notification can show. */
const isLong = ({ items, remarks }) => items.length + remarks.length > 0;

/** Render a report in a few lines, for the list of tasks. */
export function briefReport({ report }) {
  if (!report) return "";
  const lines = [...report.failures, ...report.warnings];
  return [report.summary, lines.slice(0, MAX_BRIEF_LINES).map(note), note(lines.length > MAX_BRIEF_LINES && `and ${lines.length - MAX_BRIEF_LINES} more`)];
}

/** Render a report for a notification, which stays open if it has a banner. */
export function reportNotice(task) {
  const { report, outcome } = task;
  if (!report) return "";
  const more = isLong(report) && link("Report", "tasks", task.id);
  // A VM that has gone to the trash as asked is no reason to keep the notification.
  const stays = outcome in TONES || report.remarks.length > 0 || (isLong(report) && report.summary);
  if (!stays) return [report.summary, " ", more];
  return [h("p", { class: `banner ${TONES[outcome] ?? "good"}` }, briefReport(task), " ", more), reportRemarks(report).slice(0, MAX_BRIEF_LINES)];
}

const capitalised = (text) => text[0].toUpperCase() + text.slice(1);

/** Render a report's items, the worst first. `timeColumn` replaces the note with an item's time. */
export function reportItems({ items }, timeColumn) {
  const details = (item) => [
    withManualLinks(item.text),
    note(item.time && !timeColumn && `${capitalised(item.time_label)} ${dateTime(item.time)}`),
    note(item.remedy && withManualLinks(capitalised(item.remedy))),
  ];
  const columns = [
    { title: "Name", cell: (item) => (item.vm_id ? link(item.name, "machines", item.vm_id) : item.name) },
    { title: "Result", cell: (item) => badge(item.state || item.status, item.status) },
    timeColumn,
    { title: "Details", long: true, cell: details },
  ];
  // Names repeat, and rows are told apart by their id.
  const rows = items.map((item, id) => ({ ...item, id })).sort((a, b) => WORST_FIRST.indexOf(a.status) - WORST_FIRST.indexOf(b.status));
  return rows.length > 0 && pagedTable("report", columns.filter(Boolean), rows, "");
}

export const reportRemarks = ({ remarks }) => remarks.map(({ title, lines }) => bulletBanner("busy", `${title}:`, lines));

/** Render all of a task's report. */
export function fullReport({ report, outcome }) {
  // Failed items say the same, with their remedies.
  const failures = report.items.some(({ status }) => status === "failed") ? [] : report.failures;
  return [
    report.summary && h("p", { class: `banner ${TONES[outcome] ?? "good"}` }, withManualLinks(report.summary)),
    bulletBanner("bad", "Failed:", failures),
    report.warnings.map((text) => warning(text)),
    reportItems(report),
    reportRemarks(report),
  ];
}
