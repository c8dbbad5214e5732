// Whether every VM is backed up, and the backup targets and schedules.

import { get, path, post, prepare, user } from "../parts/api.js";
import { restoreDeleted } from "../parts/backup-restore-forms.js";
import { createSchedule, RETENTION_RULES, scheduleButtons, scheduleName } from "../parts/backup-schedule-forms.js";
import { BackupStatus, lastGoodBackup, lastVerification, scheduleNames } from "../parts/backup-status.js";
import { clusterHeading } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { bytes, dateTime, MAX_NAMED } from "../parts/format.js";
import { confirmChange, field, nameField, openForm, pair } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { withTrial } from "../parts/notices.js";
import { isMember, shortName } from "../parts/projects.js";
import { Listing, table } from "../parts/table.js";
import { actionButton, badge, link, note, warning } from "../parts/widgets.js";

const SECRET = { type: "password", autocomplete: "new-password" };
const KEY = { tag: "textarea", rows: 3 };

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
  openForm("Add backup target", "Add", fields, (request) => withTrial("Add backup target", post("/backup-targets", request)));
}

const removeTarget = ({ name }) =>
  confirmChange(`Remove ${name}`, "Remove", "The cluster forgets its password. The backups stay in the repository.", () =>
    prepare("DELETE", path`/backup-targets/${name}`),
  );

const retention = (one) => RETENTION_RULES.filter((rule) => one.may_delete !== false && one[`keep_${rule}`]).map((rule) => `${one[`keep_${rule}`]} ${rule}`);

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

/** An administrator needs to be told only of the members' schedules, and the others only of the administrators'. */
function owner({ by_members }) {
  if (user.role === "admin") return by_members && "Set by members";
  return !by_members && "Set by an administrator";
}

const SCHEDULE_COLUMNS = [
  { title: "Schedule", cell: (one) => [scheduleName(one.name), " ", one.paused && badge("paused"), note(`to ${one.target}`), note(owner(one))] },
  { title: "VMs", long: true, value: (one) => (one.all ? "All" : [...one.vms.map(shortName), ...one.tags.map((tag) => `tag ${tag}`)].join(", ")) },
  { title: "When", cell: (one) => [`${one.days.join(", ") || "Daily"} ${one.at}`, note(one.time_zone), note(one.verify !== "never" && `Verifies ${one.verify}`)] },
  { title: "Keeps", minor: true, value: (one) => retention(one).join(", ") || "All" },
  { title: "Next run", minor: true, cell: (one) => dateTime(one.paused ? null : one.next_run_at) },
  { end: true, cell: scheduleButtons },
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

const noTargetHint = () => (user.role === "admin" ? "A target is a directory, an S3 bucket or an SFTP server." : "An administrator can add one.");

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
        targets.length > 0 && [actionButton("Create schedule", createSchedule), actionButton("Restore a deleted VM", restoreDeleted)],
      ),
      block("vms", status.render((found) => [summary(found), listing.render(vmRows(found.vms), "No VMs.")])),
      block(
        "targets",
        h("h2", {}, "Targets"),
        table(targetColumns(status.value?.targets), targets, `No backup targets yet. ${noTargetHint()}`),
      ),
      block(
        "schedules",
        h("h2", {}, "Schedules"),
        schedules.flatMap((one) => one.problems.filter((text) => !isOfVm(text)).map((text) => warning(`${scheduleName(one.name)}: ${text}`))),
        table(SCHEDULE_COLUMNS, schedules, "No schedules."),
      ),
    ],
  };
};
