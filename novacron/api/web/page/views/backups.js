// Backup targets and schedules.

import { call, get, path, post } from "../parts/api.js";
import { clusterHeading } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { dateTime, parseList } from "../parts/format.js";
import { confirm, field, nameField, openForm, pair, select, tagsField } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { table } from "../parts/table.js";
import { badge, link, note, warning } from "../parts/widgets.js";

const RULES = ["last", "daily", "weekly", "monthly"];
const SECRET = { type: "password", autocomplete: "new-password" };
const KEY = { tag: "textarea", rows: 3 };

const section = (title, ...fields) => h("details", {}, h("summary", {}, title), fields);

function addTarget() {
  const fields = [
    nameField(),
    field("Location", "location", { required: true, hint: "/mnt/backup, s3:https://HOST/BUCKET or sftp:USER@HOST:/PATH" }),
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
  const keep = (rule) => field(`Keep ${rule}`, `keep_${rule}`, { type: "number", min: 0, value: one[`keep_${rule}`], parse: Number });
  const fields = [
    field("Name", "name", { value: one.name, required: true, readonly: Boolean(old) }),
    select("Target", "target", targets.map(({ name }) => [name, name]), one.target),
    field("VMs", "vms", { value: one.vms.join(", "), parse: parseList, hint: "Without VMs and tags: all VMs, also those created later" }),
    tagsField(one.tags, { hint: "Also the VMs that have any of these tags" }),
    pair(
      field("Time", "at", { type: "time", required: true, value: one.at }),
      field("Time zone", "time_zone", { value: one.time_zone, placeholder: "The host's" }),
    ),
    field("Days", "days", { value: one.days.join(", "), parse: (text) => parseList(text.toLowerCase()), hint: "Such as sat, sun. Empty: every day" }),
    pair(keep("last"), keep("daily")),
    pair(keep("weekly"), keep("monthly")),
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
  confirm(`Delete ${name}`, "Delete", "Its backups stay, and no longer expire.", () => call("DELETE", path`/backup-schedules/${name}`));

function pause({ name }) {
  const consequence = h("p", {}, "It makes no backups, deletes none and raises no alert until it is resumed.");
  openForm(`Pause ${name}`, "Pause", consequence, () => post(path`/backup-schedules/${name}/pause`, {}));
}

function resume({ name, target }) {
  const consequence = h("p", {}, `It makes up for missed runs at once, and then deletes its expired backups in ${target}.`);
  openForm(`Resume ${name}`, "Resume", consequence, () => post(path`/backup-schedules/${name}/resume`, {}));
}

const retention = (one) => RULES.filter((rule) => one[`keep_${rule}`]).map((rule) => `${one[`keep_${rule}`]} ${rule}`);

const TARGET_COLUMNS = [
  { title: "Target", cell: (one) => link(one.name, "backups", one.name) },
  { title: "Location", long: true, value: (one) => one.location },
  { end: true, cell: (one) => adminButton("Remove", () => removeTarget(one)) },
];

const scheduleColumns = (targets) => [
  { title: "Schedule", cell: (one) => [one.name, " ", one.paused && badge("paused"), note(`to ${one.target}`)] },
  { title: "VMs", long: true, value: (one) => (one.all ? "All" : [...one.vms, ...one.tags.map((tag) => `tag ${tag}`)].join(", ")) },
  { title: "When", cell: (one) => [`${one.days.join(", ") || "Daily"} ${one.at}`, note(one.time_zone)] },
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

export default () => ({
  title: "Backups",
  load: () => Promise.all([get("/backup-targets"), get("/backup-schedules")]),
  render: ([{ targets }, { schedules }]) => [
    clusterHeading(
      "Backups",
      adminButton("Add target", addTarget, "primary"),
      targets.length > 0 && adminButton("Create schedule", () => editSchedule(targets)),
    ),
    schedules.flatMap((one) => one.problems.map((text) => warning(`${one.name}: ${text}`))),
    table(TARGET_COLUMNS, targets, "No backup targets yet. A target is a directory, an S3 bucket or an SFTP server."),
    h("h2", {}, "Schedules"),
    table(scheduleColumns(targets), schedules, "No schedules."),
  ],
});
