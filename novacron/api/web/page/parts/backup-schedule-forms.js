// Creating, changing, pausing and deleting backup schedules.

import { get, path, post, prepare, user } from "./api.js";
import { mayDeleteBackups } from "./backup-forms.js";
import { h } from "./dom.js";
import { parseList } from "./format.js";
import { checkbox, confirmChange, field, openForm, openOnce, pair, select, tagsField } from "./forms.js";
import { withTrial } from "./notices.js";
import { DEFAULT_PROJECT, loadProjects, projectNames, projectOf, qualifiedName, shortName, targetProject, typedName } from "./projects.js";
import { actionButton, note } from "./widgets.js";

export const RETENTION_RULES = ["last", "daily", "weekly", "monthly"];
const VERIFY = [["never", "Never"], ["daily", "Daily"], ["weekly", "Weekly"], ["monthly", "Monthly"]];
const NEW_SCHEDULE = { at: "02:00", vms: [], days: [], keep_daily: 7, keep_weekly: 4 };

const isAdmin = () => user.role === "admin";
/** The members' schedules of the project default have it in front, unlike every other name there. */
const plainName = (name) => name.replace(/^default_/, "");
export const scheduleName = (name) => shortName(plainName(name));
const whose = ({ by_members }) => (by_members ? { by_members } : {});

function retentionFields(one, project) {
  const keep = (rule) => field(`Keep ${rule}`, `keep_${rule}`, { type: "number", min: 0, value: one[`keep_${rule}`] || null, parse: Number });
  const isAllowed = mayDeleteBackups(project);
  const keepsAll = `It keeps every backup, because project ${project} does not allow its members to delete backups.`;
  if (!isAdmin() && !isAllowed) return h("p", {}, `${keepsAll} An administrator can allow that.`);
  return [
    pair(keep("last"), keep("daily")),
    pair(keep("weekly"), keep("monthly")),
    note(one.by_members && !isAllowed ? keepsAll : "Without any of these numbers, all backups are kept"),
  ];
}

/** Return the retention that a form without those fields must not drop. */
const hiddenRetention = (old, form) =>
  old && !form.elements.keep_last ? Object.fromEntries(RETENTION_RULES.map((rule) => [`keep_${rule}`, old[`keep_${rule}`]])) : {};

/** A request replaces the schedule of its name, which nobody expects of "Create". */
function checkNameIsFree(schedules, typed, byMembers) {
  const name = plainName((typed.includes("_") ? typed : `${targetProject()}_${typed}`).toLowerCase());
  const isSame = (one) => plainName(one.name) === name && (name.includes("_") || Boolean(one.by_members) === byMembers);
  if (!schedules.some(isSame)) return;
  const message = "a schedule has this name already. Choose another";
  throw Object.assign(new Error(message), { errors: [{ where: "body.name", message }] });
}

/** Open the form for the schedule `old`, or for a new one that begins with the values `preset`. */
async function openScheduleForm(old, preset) {
  const [{ targets }, { schedules }] = await Promise.all([get("/backup-targets"), get("/backup-schedules"), loadProjects().catch(() => {})]);
  if (!targets.length) throw new Error("The cluster has no backup target. An administrator can add one under Backups.");
  const one = old ?? { ...NEW_SCHEDULE, ...preset };
  const project = one.name ? projectOf(one.name) : targetProject();
  const isClusters = isAdmin() && !one.by_members && project === DEFAULT_PROJECT;
  const all = isClusters ? "all VMs" : `all VMs of project ${project}`;
  const fields = [
    field("Name", "name", { value: one.name && typedName(plainName(one.name)), required: true, readonly: Boolean(old) }),
    select("Target", "target", targets.map(({ name }) => [name, name]), one.target),
    field("VMs", "vms", { value: one.vms.map(typedName).join(", "), parse: parseList, hint: `Without VMs and tags: ${all}, also those created later` }),
    tagsField(one.tags, { hint: "Also the VMs that have any of these tags" }),
    pair(
      field("Time", "at", { type: "time", required: true, value: one.at }),
      field("Time zone", "time_zone", { value: one.time_zone, placeholder: "The host's" }),
    ),
    field("Days", "days", { value: one.days.join(", "), parse: parseDays, hint: "Such as sat, sun. Empty: every day" }),
    retentionFields(one, project),
    select("Verify", "verify", VERIFY, one.verify, { hint: "Reads back each VM's new backup. A failure raises an alert" }),
    !old && isAdmin() && projectNames().length > 1 && checkbox("Members of the project may change it", "by_members"),
  ];
  const { form } = openForm(old ? `Edit ${scheduleName(old.name)}` : "Create schedule", "Save", fields, ({ by_members, ...request }) => {
    if (!old) checkNameIsFree(schedules, request.name, Boolean(by_members) || !isAdmin());
    const all = !request.vms?.length && !request.tags?.length;
    return withTrial("Save schedule", post("/backup-schedules", { all, ...hiddenRetention(old, form), ...whose(old ?? { by_members }), ...request }));
  });
}

const WEEKDAYS = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

const parseDays = (text) =>
  parseList(text.toLowerCase()).map((typed) => {
    const day = typed.length > 1 && WEEKDAYS.find((one) => one.startsWith(typed));
    if (!day) throw new Error(`${typed} is no weekday. Enter days such as mon, tue`);
    return day.slice(0, 3);
  });

export const createSchedule = () => openOnce(() => openScheduleForm());

/** Open the form for a new schedule of `vms`, which have full names. */
export function scheduleBackups(vms) {
  const projects = new Set(vms.map(({ name }) => projectOf(name)));
  const [project] = projects.size === 1 ? projects : [DEFAULT_PROJECT];
  const short = vms.length === 1 ? `${vms[0].name.split("_").at(-1).slice(0, 55)}-nightly` : "nightly";
  const name = project === DEFAULT_PROJECT ? short : `${project}_${short}`;
  return openOnce(() => openScheduleForm(null, { name, vms: vms.map((vm) => vm.name) }));
}

const sentName = (one) => qualifiedName(plainName(one.name));

const deleteSchedule = (one) =>
  confirmChange(`Delete ${scheduleName(one.name)}`, "Delete", "Its backups stay, and no longer expire.", () =>
    prepare("DELETE", path`/backup-schedules/${sentName(one)}` + (one.by_members ? "?by_members=true" : "")),
  );

function pause(one) {
  const consequence = "It creates no backups, deletes none and raises no alert until it is resumed.";
  confirmChange(`Pause ${scheduleName(one.name)}`, "Pause", consequence, () => prepare("POST", path`/backup-schedules/${sentName(one)}/pause`, whose(one)));
}

function resume(one) {
  const deletion = one.may_delete === false ? "" : `, and then deletes its expired backups in ${one.target}`;
  const consequence = h("p", {}, `It catches up on missed runs at once${deletion}.`);
  openForm(`Resume ${scheduleName(one.name)}`, "Resume", consequence, () => withTrial("Resume schedule", post(path`/backup-schedules/${sentName(one)}/resume`, whose(one))));
}

/** Render what the user may do with a schedule: nothing with an administrator's, unless they are one. */
export const scheduleButtons = (one) =>
  (isAdmin() || one.by_members) && [
    actionButton("Edit", () => openOnce(() => openScheduleForm(one))),
    one.paused ? actionButton("Resume", () => resume(one)) : actionButton("Pause", () => pause(one)),
    actionButton("Delete", () => deleteSchedule(one)),
  ];
