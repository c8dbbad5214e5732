// Dialogs that test, promote and discard the copies held here, and switch VMs to another site.

import { get, post, prepare } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { h } from "./dom.js";
import { count, dateTime, duration, parseInterval } from "./format.js";
import { checkbox, confirmChange, field, openForm, pair, select, tagsField } from "./forms.js";
import { waitForTask } from "./notices.js";
import { projectOf } from "./projects.js";
import { sitePath } from "./site-pairing-forms.js";
import { mapFields, projectField, vmsField } from "./site-protection-forms.js";
import { reportItems, reportRemarks } from "./task-reports.js";
import { copyRoute } from "./site-status.js";
import { note, warning } from "./widgets.js";

const siteField = (label, copies) => select(label, "site", [...new Set(copies.map((copy) => copy.site))].map((name) => [name, name]));

const selectionFields = (everything) => [
  vmsField(),
  pair(tagsField(), projectField(null, "Where the tags count. Without tags: all of it")),
  checkbox(everything, "all"),
];

/** Nothing means all by default: an empty form must not move every VM. */
function withSelection(values) {
  const all = values.all || Boolean(values.project && !values.tags);
  if (!all && !values.vms && !values.tags) throw new Error("Nothing is selected. Enter VMs or tags, choose a project, or select all.");
  return { ...values, all };
}

const timeoutField = (label, value) => field(label, "timeout_seconds", { value, parse: parseInterval });

const arrivalMaps = () => mapFields({}, { placeholder: "As in the protection", hint: "There=here: the other site's name first" });

function timeField(label) {
  const hint = "The last round that had arrived by then, in this browser's time zone";
  return field(label, "at", { type: "datetime-local", step: 1, parse: (text) => new Date(text) / 1000, hint });
}

/**
 * Return the fields that choose copies and a round, and `request(values)`. `copy` is the only copy if given, and `round`
 * is then preselected. Otherwise the user chooses among `held`.
 */
async function copyChoice({ held, copy, round }) {
  if (!copy) return { fields: [siteField("From site", held), selectionFields("All copies"), timeField("Go back to"), arrivalMaps()], request: withSelection };
  const { rounds } = await get(copyRoute(copy, "/rounds"));
  const choices = rounds.toReversed().map((one) => [String(one.received_at), dateTime(one.received_at)]);
  function request({ round: chosen, at, ...values }) {
    if (chosen && at) throw new Error("Choose a round or a time, not both.");
    return { ...values, site: copy.site, vms: [copy.id], at: chosen ?? at };
  }
  const roundField = select("Round", "round", [["", "The latest"], ...choices], String(round?.received_at ?? ""), { parse: Number, hint: "By the time of its arrival" });
  return { fields: [roundField, timeField("Or a time"), arrivalMaps()], request };
}

async function dryRun(route, request) {
  const task = await waitForTask((await post(route, { ...request, dry_run: true })).task);
  if (task.state === "done") return task;
  const { what = `The check was ${task.state}`, ...details } = task.error ?? {};
  throw Object.assign(new Error(what), details);
}

export async function testCopies(subject) {
  const { fields, request } = await copyChoice(subject);
  const intro = h("p", {}, "Boots the copies on isolated networks, waits for each guest to respond, and removes them again. The VMs and their rounds continue.");
  openForm(`Test ${subject.copy?.name ?? "copies"}`, "Test", [intro, fields, timeoutField("Wait for each guest", "10m")], (values) =>
    post("/site-copies/test", request(values)),
  );
}

function promotionPlan(task, { site, force }) {
  const { vms, notes } = task.result;
  const promoted = vms.filter((vm) => vm.state === "running" || vm.state === "stopped");
  const lost = ({ time: at }) => (at ? [dateTime(at), note(`The last ${duration(Math.max(1, Math.round(task.finished_at - at)))}`)] : "–");
  const table = [reportItems(task.report, { title: "Loses all writes since", wraps: true, cell: lost }), reportRemarks(task.report)];
  if (notes.some((text) => text.endsWith("needs --force")) && !force) {
    return { content: [table, h("p", { class: "banner bad" }, `Site ${site} still responds. Switch the VMs there, which loses nothing, or select Force.`)] };
  }
  if (!promoted.length) return { content: [table, h("p", { class: "banner bad" }, "No VM would be promoted.")] };
  const names = promoted.length > 1 ? `these ${promoted.length} VMs` : promoted[0].name;
  const loss =
    `Everything that ${names} wrote after the time above will be lost. ` +
    `When site ${site} hears of this, it powers its old VMs off and moves them to its trash. Until then both sites may run them, and writes are never merged. ` +
    "It never hears after a revocation, or of a VM that it no longer protects.";
  const consent = field("I accept the loss of these writes", null, { type: "checkbox", required: true });
  return { content: [table, h("p", { class: "banner bad" }, loss), consent], isReady: true };
}

export async function promoteCopies(subject) {
  const { fields, request } = await copyChoice(subject);
  const route = "/site-copies/promote";
  const intro = h("p", {}, "For a disaster: creates VMs from the copies at this site, and starts those that ran.");
  openCheckedForm(`Promote ${subject.copy?.name ?? "copies"}`, "Promote", [intro, fields, checkbox("Force: promote although the other site responds", "force")], {
    check: async (values) => promotionPlan(await dryRun(route, request(values)), request(values)),
    submit: (values) => post(route, request(values)),
    className: "danger",
  });
}

function switchPlan(task) {
  const { vms, failed } = task.result;
  const verdict = failed.length
    ? h("p", { class: "banner bad" }, "A switch takes all VMs or none. Fix what fails, or leave those VMs out.")
    : warning(`${count(vms.length, "VM")} will be down from the shutdown here until the start there. No write is lost. The disks here move to the trash.`);
  return { content: [reportItems(task.report), reportRemarks(task.report), verdict], isReady: !failed.length };
}

/** Open the dialog that switches the VM of `copy`, or else VMs that the user chooses among `sent`. */
export function switchVms({ sent, copy }) {
  function request(values) {
    if (copy) return { ...values, site: copy.site, vms: [copy.id] };
    const { all, ...chosen } = withSelection(values);
    // To the node, all VMs include those without a copy, which it refuses.
    const isMeant = (one) => one.site === chosen.site && one.state !== "standby" && (!chosen.project || projectOf(one.name) === chosen.project);
    const ids = all ? sent.filter(isMeant).map((one) => one.id) : [];
    if (all && !ids.length) throw new Error(`No VM${chosen.project ? ` of project ${chosen.project}` : ""} is copied to ${chosen.site}.`);
    return { ...chosen, vms: [...(chosen.vms ?? []), ...ids] };
  }
  const route = (site) => `${sitePath(site)}/switch`;
  const check = async ({ site, ...body }) => ({ ...switchPlan(await dryRun(route(site), body)), changes: [prepare("POST", route(site), body)] });
  const submit = ({ site, ...body }) => post(route(site), body);
  const fields = [
    h("p", {}, "For planned work: shuts the VMs down, sends a last round, and starts them at the other site."),
    !copy && [siteField("To site", sent), selectionFields("All protected VMs")],
    timeoutField("Time to shut down", "5m"),
    checkbox("Force: power off a guest that takes longer", "force"),
  ];
  openCheckedForm(copy ? `Switch ${copy.name} to ${copy.site}` : "Switch VMs", "Switch", fields, {
    check: (values) => check(request(values)),
    submit: (values) => submit(request(values)),
    className: "danger",
  });
}

export function discardCopy(copy) {
  const consequence = `The copy from ${copy.site} is deleted permanently, with its ${count(copy.rounds, "round")}. If the VM is still protected, its next round sends a new one.`;
  confirmChange(`Discard ${copy.name}`, "Discard", consequence, () => prepare("DELETE", copyRoute(copy)), { after: () => (location.hash = "/sites") });
}
