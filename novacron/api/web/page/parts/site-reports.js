// What the tasks between sites do, and the outcome of a test, switch or promotion for each VM.

import { h } from "./dom.js";
import { count, dateTime, duration } from "./format.js";
import { table } from "./table.js";
import { badge, link, note, warning } from "./widgets.js";

const MAX_NAMED = 3;

export const SITE_TASKS = {
  "site.prepare": "Begins a round",
  "site.cleanup": "Ends a round",
  "site.untrack": "Stops tracking changes",
  "site.test": "Tests copies",
  "site.switch": "Hands VMs to another site",
  "site.take": "Takes VMs from another site",
  "site.promote": "Promotes copies",
  "site.verify": "Verifies a round",
  "site.step.test": "Boots a copy for a test",
  "site.step.stop": "Shuts down for a switch",
  "site.step.round": "Sends a round for a switch",
  "site.step.install": "Creates a VM from a copy",
  "site.step.retire": "Gives way to another site's VM",
};

export const hasReport = ({ kind, result }) => kind.startsWith("site.") && Array.isArray(result?.vms);

function outcomeText({ kind, result }, state) {
  if (!result.dry_run) return { running: "arrived, running", stopped: "arrived, stopped" }[state] ?? state;
  return { running: kind === "site.test" ? "would boot" : "would run", stopped: "would stay stopped", failed: "would fail" }[state] ?? state;
}

/** Render a task's outcome in a line or two. It is a banner, so that its notification stays. */
export function reportSummary(task) {
  const { vms, failed, dry_run } = task.result;
  const states = [...new Set(vms.map((vm) => vm.state))];
  const counts = states.map((state) => `${count(vms.filter((vm) => vm.state === state).length, "VM")} ${outcomeText(task, state)}`);
  return h(
    "p",
    { class: `banner ${failed.length ? "bad" : "good"}` },
    `${dry_run ? "Dry run: " : ""}${counts.join("; ")}. `,
    link("Report", "tasks", task.id),
    [...failed, ...task.result.notes].slice(0, MAX_NAMED).map(note),
  );
}

/** Render each VM's outcome. `timeColumn` replaces the column with the time of its round. */
export function report(task, timeColumn = { title: "Copy as of", cell: (vm) => dateTime(vm.copied_at) }) {
  const outcome = (vm) => [
    badge(outcomeText(task, vm.state), vm.state === "passed" ? "ok" : vm.state),
    vm.state === "passed" && note(`Responded after ${duration(vm.seconds)}`),
    [vm.why, ...vm.notes].map(note),
  ];
  const columns = [{ title: "VM", cell: (vm) => [vm.name, note(vm.node && `on ${vm.node}`)] }, timeColumn, { title: "Result", long: true, cell: outcome }];
  return [table(columns, task.result.vms, "No VMs."), task.result.notes.map((text) => warning(text))];
}
