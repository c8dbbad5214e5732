// Whether every VM is backed up, and the backup targets and schedules.

import { call, get, path, post } from "../parts/api.js";
import { BackupStatus, lastGoodBackup, lastVerification, scheduleNames } from "../parts/backup-status.js";
import { clusterHeading } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { bytes, dateTime, MAX_NAMED, parseList } from "../parts/format.js";
import { confirm, field, nameField, openForm, pair, select, tagsField } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { isMember, qualifiedName, shortName, typedName } from "../parts/projects.js";
import { Listing, table } from "../parts/table.js";
import { badge, link, note, warning } from "../parts/widgets.js";

const RULES = ["last", "daily", "weekly", "monthly"];
const VERIFY = [["never", "Never"], ["daily", "Daily"], ["weekly", "Weekly"], ["monthly", "Monthly"]];
const SECRET = { type: "password", autocomplete: "new-password" };
const KEY = { tag: "textarea", rows: 3 };

const schedulePath = (name) => path`/backup-schedules/${qualifiedName(name)}`;
const block = (name, ...children) => h("div", { key: name, id: `backup-${name}`, class: "view" }, children);
const section = (title, ...fields) => h("details", {}, h("summary", {}, title), fields);

function addTarget() {
  const fields = [
    nameField(),
    field("Location", "location", { required: true, hint: "/mnt/backup, s3:https://HOST/BUCKET, sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH" }),
    field("Password", "password", { ...SECRET, required: true, hint: "Keep a copy outside the cluster: without it nothing can be restored" }),
    section(
      "S3",
      pair(field("Access key id", "s3_access_key_id"), field("Secret key", "s3_secret_key", SECRET)),
      field("Region", "s3_region"),
      field("CA certificate", "s3_ca", KEY),
    ),
    section("SFTP", field("Private key", "ssh_key", KEY), field("Host key", "ssh_known_hosts", { ...KEY, hint: "As ssh-keyscan prints it" })),
  ];
  openForm("Add backup target", "Add", fields, (request) => post("/backup-targets", request));
}

function editSchedule(targets, old) {
  const one = old ?? { at: "02:00", vms: [], days: [], keep_daily: 7, keep_weekly: 4 };
  const keep = (rule) => field(`Keep ${rule}`, `keep_${rule}`, { type: "number", min: 0, value: one[`keep_${rule}`] || null, parse: Number });
  const fields = [
    field("Name", "name", { value: typedName(one.name), required: true, readonly: Boolean(old) }),
    select("Target", "target", targets.map(({ name }) => [name, name]), one.target),
    field("VMs", "vms", { value: one.vms.map(typedName).join(", "), parse: parseList, hint: "Without VMs and tags: all VMs, also those created later" }),
    tagsField(one.tags, { hint: "Also the VMs that have any of these tags" }),
    pair(
      field("Time", "at", { type: "time", required: true, value: one.at }),
      field("Time zone", "time_zone", { value: one.time_zone, placeholder: "The host's" }),
    ),
    field("Days", "days", { value: one.days.join(", "), parse: (text) => parseList(text.toLowerCase()), hint: "Such as sat, sun. Empty: every day" }),
    pair(keep("last"), keep("daily")),
    pair(keep("weekly"), keep("monthly")),
    note("Without any of these numbers, all backups are kept"),
    select("Verify", "verify", VERIFY, one.verify, { hint: "Reads back each VM's new backup. A failure raises an alert" }),
  ];
  openForm(old ? `Edit ${old.name}` : "Create schedule", "Save", fields, (request) =>
    post("/backup-schedules", { all: !request.vms && !request.tags, ...request }),
  );
}

const removeTarget = ({ name }) =>
  confirm(`Remove ${name}`, "Remove", "The cluster forgets its password. The backups stay in the repository.", () =>
    call("DELETE", path`/backup-targets/${name}`),
  );

const deleteSchedule = ({ name }) =>
  confirm(`Delete ${name}`, "Delete", "Its backups stay, and no longer expire.", () => call("DELETE", schedulePath(name)));

function pause({ name }) {
  const consequence = h("p", {}, "It creates no backups, deletes none and raises no alert until it is resumed.");
  openForm(`Pause ${name}`, "Pause", consequence, () => post(`${schedulePath(name)}/pause`, {}));
}

function resume({ name, target }) {
  const consequence = h("p", {}, `It catches up on missed runs at once, and then deletes its expired backups in ${target}.`);
  openForm(`Resume ${name}`, "Resume", consequence, () => post(`${schedulePath(name)}/resume`, {}));
}

const retention = (one) => RULES.filter((rule) => one[`keep_${rule}`]).map((rule) => `${one[`keep_${rule}`]} ${rule}`);

function freeSpace(checked) {
  if (!checked) return "–";
  if (!checked.reachable) return badge("unreachable");
  return checked.free_bytes === null ? "Unknown" : bytes(checked.free_bytes);
}

const targetColumns = (checked = []) => [
  { title: "Target", cell: (one) => link(one.name, "backups", one.name) },
  ...(isMember() ? [] : [{ title: "Location", long: true, value: (one) => one.location }]),
  { title: "Free space", cell: (one) => freeSpace(checked.find(({ name }) => name === one.name)) },
  { end: true, cell: (one) => adminButton("Remove", () => removeTarget(one)) },
];

const scheduleColumns = (targets) => [
  { title: "Schedule", cell: (one) => [shortName(one.name), " ", one.paused && badge("paused"), note(`to ${one.target}`)] },
  { title: "VMs", long: true, value: (one) => (one.all ? "All" : [...one.vms.map(shortName), ...one.tags.map((tag) => `tag ${tag}`)].join(", ")) },
  { title: "When", cell: (one) => [`${one.days.join(", ") || "Daily"} ${one.at}`, note(one.time_zone), note(one.verify !== "never" && `Verifies ${one.verify}`)] },
  { title: "Keeps", minor: true, value: (one) => retention(one).join(", ") || "All" },
  { title: "Next run", minor: true, cell: (one) => dateTime(one.paused ? null : one.next_run_at) },
  {
    end: true,
    cell: (one) => [
      adminButton("Edit", () => editSchedule(targets, one)),
      one.paused ? adminButton("Resume", () => resume(one)) : adminButton("Pause", () => pause(one)),
      adminButton("Delete", () => deleteSchedule(one)),
    ],
  },
];

// A VM has a row for each target that holds it, or should.
const NO_TARGET = { target: "", reachable: true };
const vmRows = (vms) => vms.flatMap((vm) => (vm.targets.length ? vm.targets : [NO_TARGET]).map((one) => ({ ...one, vm, id: vm.id + one.target })));

const VM_COLUMNS = [
  { title: "VM", value: ({ vm }) => vm.name, cell: ({ vm }) => link(shortName(vm.name), "machines", vm.id, "backups") },
  { title: "State", value: ({ vm }) => vm.state, cell: ({ vm }) => badge(vm.state) },
  { title: "Target", minor: true, value: (one) => one.target, cell: (one) => one.target || "–" },
  { title: "Last good backup", value: (one) => one.last_good_backup?.created_at ?? 0, cell: lastGoodBackup },
  { title: "Last verification", minor: true, value: (one) => one.last_verification?.verified_at ?? 0, cell: lastVerification },
  { title: "Schedules", minor: true, value: ({ vm }) => scheduleNames(vm) },
];

function summary({ ok, vms, away = [] }) {
  const troubled = vms.flatMap((vm) => vm.problems.map((text) => `${vm.name}: ${text}`));
  const more = (list) => (list.length > MAX_NAMED ? ` and ${list.length - MAX_NAMED} more` : "");
  const uncovered = (paused, text) => {
    const names = vms.filter((vm) => !vm.schedules.length && vm.paused_schedules.length > 0 === paused).map((vm) => shortName(vm.name));
    return names.length > 0 && warning(`${text} ${names.slice(0, MAX_NAMED).join(", ")}${more(names)}.`);
  };
  const elsewhere = away.slice(0, MAX_NAMED).map((vm) => `${shortName(vm.name)} at site ${vm.site}`);
  return [
    troubled.slice(0, MAX_NAMED).map((text) => warning(text)),
    more(troubled) && warning(`…${more(troubled)}; see each VM's tab Backups.`),
    uncovered(false, "No schedule covers"),
    uncovered(true, "Only a paused schedule covers"),
    away.length > 0 && warning(`No schedule of this site backs up ${elsewhere.join(", ")}${more(away)}.`),
    ok && vms.length > 0 && h("p", { class: "banner good" }, "Every VM is backed up."),
  ];
}

export default () => {
  const status = new BackupStatus();
  const listing = new Listing("backup-status", VM_COLUMNS, "VM");
  // The status names the problems of VMs; a schedule adds its own, such as a tag that no VM has.
  const isOfVm = (text) => status.value?.vms?.some((vm) => vm.problems.length && text.startsWith(`${vm.name}: `));
  return {
    title: "Backups",
    async load() {
      const [{ targets }, { schedules }] = await Promise.all([get("/backup-targets"), get("/backup-schedules")]);
      await status.poll([targets, schedules]);
      return { targets, schedules };
    },
    render: ({ targets, schedules }) => [
      clusterHeading(
        "Backups",
        adminButton("Add target", addTarget, "primary"),
        targets.length > 0 && adminButton("Create schedule", () => editSchedule(targets)),
      ),
      block("vms", status.render((found) => [summary(found), listing.render(vmRows(found.vms), "No VMs.")])),
      block(
        "targets",
        h("h2", {}, "Targets"),
        table(targetColumns(status.value?.targets), targets, "No backup targets yet. A target is a directory, an S3 bucket or an SFTP server."),
      ),
      block(
        "schedules",
        h("h2", {}, "Schedules"),
        schedules.flatMap((one) => one.problems.filter((text) => !isOfVm(text)).map((text) => warning(`${one.name}: ${text}`))),
        table(scheduleColumns(targets), schedules, "No schedules."),
      ),
    ],
  };
};
