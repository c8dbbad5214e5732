// The trash of all nodes: deleted VMs, and what restores, rollbacks, fail-overs and removals have displaced.

import { get, path, prepare } from "../parts/api.js";
import { clusterHeading, missingNodeWarnings, NODE_COLUMN } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { bytes, count, dateTime, someOf } from "../parts/format.js";
import { confirmChange, field, openOnce } from "../parts/forms.js";
import { formerName, takenVmNames } from "../parts/free-names.js";
import { shortName } from "../parts/projects.js";
import { Listing } from "../parts/table.js";
import { actionButton, note } from "../parts/widgets.js";

const REASONS = {
  restore: "Replaced by a restore",
  rollback: "Left by a rollback",
  "disk-remove": "Removed from the VM",
  "fail-over": "Left by a fail-over",
  orphan: "Found by a pool check",
  "firmware-change": "Replaced by a firmware change",
  delete: "Deleted VM",
  rebuild: "Replaced by a rebuild",
};

const EFFECTS = {
  state: "These disks replace the VM's present ones, which move to the trash. A running VM is restarted.",
  disk: "The disk is attached to the VM again.",
  firmware: "The VM gets its earlier firmware back.",
  vm: "The VM comes back stopped, with all its settings. If the original may still exist, it is a copy with new MAC addresses, and without published ports, start at boot, fail-over and replication.",
  files: "The files return to their pool.",
};

const owner = (entry) => shortName(entry.vm) ?? "No VM";

function contents({ kind, disks, files }) {
  if (kind === "firmware") return "Firmware settings and UEFI variables";
  return kind === "files" ? someOf(files) : `${disks.length === 1 ? "Disk" : "Disks"} ${disks.join(", ") || "(none)"}`;
}

function title(verb, entry) {
  if (!entry.vm) return `${verb} orphaned files`;
  return `${verb} ${entry.reason === "delete" ? "" : "the entry of "}${owner(entry)}`;
}

async function nameFieldFor({ kind, reason, vm }) {
  if (kind === "disk" && reason === "rebuild") return field("Name", "name", { hint: "To attach it as a further disk. Empty: it replaces the root disk, and a running VM is restarted" });
  if (kind === "disk") return field("Name", "name", { hint: "For the disk. Empty: its former name" });
  // Unless it was deleted, the VM may live on elsewhere under its name.
  const hint = "For the VM. Empty: its former name with a suffix";
  return kind === "vm" && field("Name", "name", reason === "delete" ? { value: formerName(await takenVmNames(), shortName(vm)), required: true } : { hint });
}

const restore = (entry) => openOnce(() => openRestore(entry));

async function openRestore(entry) {
  const fields = [h("p", {}, `${contents(entry)}, in the trash since ${dateTime(entry.created_at)}. ${EFFECTS[entry.kind]}`), await nameFieldFor(entry)];
  confirmChange(title("Restore", entry), "Restore", fields, (request) => prepare("POST", path`/trash/${entry.id}/restore`, request), { className: "primary" });
}

const purge = (entry) =>
  confirmChange(title("Purge", entry), "Purge", `This is deleted permanently: ${contents(entry)}.`, () => prepare("DELETE", path`/trash/${entry.id}`));

const COLUMNS = [
  { title: "VM", value: owner },
  { title: "Contents", long: true, value: contents, cell: (entry) => [contents(entry), note(entry.deleted_by ? `VM deleted by ${entry.deleted_by}` : (REASONS[entry.reason] ?? entry.reason))] },
  { title: "Deleted by", unlisted: true, value: (entry) => entry.deleted_by },
  { title: "Reason", unlisted: true, value: (entry) => REASONS[entry.reason] ?? entry.reason },
  { title: "ID", unlisted: true, value: (entry) => entry.id },
  NODE_COLUMN,
  { title: "Size", descending: true, value: (entry) => entry.used_bytes, cell: (entry) => bytes(entry.used_bytes) },
  { title: "Since", minor: true, descending: true, value: (entry) => entry.created_at, cell: (entry) => dateTime(entry.created_at) },
  { title: "Expires", minor: true, value: (entry) => entry.expires_at, cell: (entry) => dateTime(entry.expires_at) },
  { end: true, cell: (entry) => [actionButton("Restore", () => restore(entry)), actionButton("Purge", () => purge(entry))] },
];

export default () => {
  const listing = new Listing("trash", COLUMNS, "Since");
  return {
    title: "Trash",
    load: () => get("/cluster/trash"),
    render: ({ entries, missing_nodes }) => [
      clusterHeading("Trash"),
      missingNodeWarnings(missing_nodes, "trash entries"),
      listing.render(
        entries,
        missing_nodes.length ? "The trash is empty on the nodes that responded." : "The trash is empty. Deleted VMs, and replaced and removed disks, stay here until they expire.",
        entries.length > 0 && h("span", {}, `${bytes(entries.reduce((sum, entry) => sum + entry.used_bytes, 0))} in ${count(entries.length, "item")}`),
      ),
    ],
  };
};
