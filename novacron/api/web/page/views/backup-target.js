// The backups in one target.

import { call, get, path, post } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes, dateTime } from "../parts/format.js";
import { checkbox, confirm, field, nameField, openForm } from "../parts/forms.js";
import { adminButton } from "../parts/network-forms.js";
import { Listing } from "../parts/table.js";
import { actionButton, heading, note } from "../parts/widgets.js";

const MAX_LISTING_AGE_MS = 60000;

const route = (target, action) => path`/backup-targets/${target}/${action}`;
const describe = (backup) => `${backup.vm} of ${dateTime(backup.created_at)}`;
const vmField = (value) => field("VM", "vm", { value, required: true });
const poolField = () => field("Pool", "pool", { hint: "Empty: the former pool" });

const create = (target) =>
  openForm(`Back up to ${target}`, "Back up", [vmField(), checkbox("Read all data, not only the changes", "full")], ({ vm, full }) =>
    post(path`/vms/${vm}/backups`, { target, full }),
  );

const restore = (backup) =>
  openForm(`Restore ${describe(backup)}`, "Restore", [h("p", {}, "Creates a new, stopped VM."), nameField(backup.vm), poolField()], (request) =>
    post(route(backup.target, "restore"), { source: backup.id, ...request }),
  );

const postToVm = (backup, action) => ({ vm, ...request }) =>
  post(path`/vms/${vm}/` + action, { target: backup.target, source: backup.id, ...request });

function replace(backup) {
  const fields = [h("p", {}, "The VM's disks move to the trash. A running VM is powered off and started again."), vmField(backup.vm)];
  openForm(`Replace disks with ${describe(backup)}`, "Replace", fields, postToVm(backup, "backups/restore"), "danger");
}

function attach(backup) {
  const fields = [
    h("p", {}, "A running VM gets the disk read-only, as /dev/disk/by-id/virtio-novacron_backup."),
    vmField(backup.vm),
    field("Disk", "disk", { hint: "Empty: the backup's first disk" }),
  ];
  openForm(`Attach ${describe(backup)}`, "Attach", fields, postToVm(backup, "attached-backup"));
}

const detach = () => openForm("Detach a backup", "Detach", vmField(), ({ vm }) => call("DELETE", path`/vms/${vm}/attached-backup`));

const verify = (backup) =>
  openForm(`Verify ${describe(backup)}`, "Verify", checkbox("Boot it without a network, and wait for its agent", "boot"), (request) =>
    post(route(backup.target, "verify"), { source: backup.id, ...request }),
  );

const verifyAll = (target) =>
  openForm(`Verify ${target}`, "Verify", h("p", {}, "Reads all data. Backups wait meanwhile."), () => post(route(target, "verify"), {}));

function restoreAll(target) {
  const fields = [h("p", {}, "Restores every VM whose name is free, also deleted ones, and creates their networks."), poolField()];
  openForm(`Restore all from ${target}`, "Restore", fields, (request) => post(route(target, "restore-all"), request));
}

const remove = (backup) =>
  confirm(`Delete ${describe(backup)}`, "Delete", "This backup is lost permanently. The others stay whole.", () =>
    call("DELETE", path`/backup-targets/${backup.target}/backups/${backup.id}`),
  );

const kind = (one) => (!one.complete ? "damaged" : one.incremental ? "incremental" : "full");

const COLUMNS = [
  { title: "VM", value: (one) => one.vm, cell: (one) => [one.vm, note(one.id.slice(0, 8))] },
  { title: "Created", value: (one) => one.created_at, cell: (one) => [dateTime(one.created_at), note(one.schedule)] },
  { title: "Kind", value: kind, cell: (one) => [kind(one), note(one.frozen && "File systems frozen")] },
  { title: "New data", minor: true, value: (one) => one.stored_bytes, cell: (one) => bytes(one.stored_bytes) },
  {
    end: true,
    cell: (one) => [
      actionButton("Restore", () => restore(one)),
      actionButton("Replace", () => replace(one)),
      actionButton("Attach", () => attach(one)),
      actionButton("Verify", () => verify(one)),
      adminButton("Delete", () => remove(one)),
    ],
  },
];

export default (target) => {
  const listing = new Listing("backups", COLUMNS, "VM");
  let last = {};

  // Each listing runs restic, so it is repeated only when it is old or a backup's task has ended.
  async function load() {
    const { tasks } = await get("/cluster/tasks?state=ended");
    const ended = Math.max(0, ...tasks.filter((one) => one.kind.startsWith("backup.")).map((one) => one.finished_at));
    if (ended !== last.ended || Date.now() > last.at + MAX_LISTING_AGE_MS) {
      last = { ...(await get(route(target, "backups"))), ended, at: Date.now() };
    }
    return last.backups.toReversed();
  }

  return {
    title: target,
    load,
    render: (backups) => [
      heading(
        `Backups in ${target}`,
        actionButton("Back up a VM", () => create(target), "primary"),
        actionButton("Detach from a VM", detach),
        actionButton("Verify all", () => verifyAll(target)),
        adminButton("Restore all", () => restoreAll(target)),
      ),
      listing.render(backups, "No backups yet."),
    ],
  };
};
