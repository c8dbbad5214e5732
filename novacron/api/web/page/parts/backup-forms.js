// Making backups, and what can be done with one in the lists of a target and of a VM.

import { call, get, path, post, prepare, user } from "./api.js";
import { describeBackup, restoreBackup } from "./backup-restore-forms.js";
import { bulkTitle, runOnEach, targetList } from "./bulk.js";
import { h } from "./dom.js";
import { bytes, dateTime } from "./format.js";
import { checkbox, confirmChange, field, openForm, openOnce, select } from "./forms.js";
import { operatesCluster, projectOf, projectRecord, shortName, typedName } from "./projects.js";
import { actionButton, filesLink, note } from "./widgets.js";

export { restoreDeleted } from "./backup-restore-forms.js";

export const vmField = (value) => field("VM", "vm", { value: typedName(value), required: true });
export const fullField = () => checkbox("Read all data, not only the changes", "full");
// A namesake's disks must not reach the VM of that name by a mere click.
const ownVm = (backup) => backup.into ?? (backup.namesake ? "" : backup.vm);

/** Return whether `project` lets its members delete backups. None does unless it is known to. */
export const mayDeleteBackups = (project) => projectRecord(project)?.allows.includes("delete-backups") ?? false;
const mayDelete = (backup) => user.role === "admin" || (mayDeleteBackups(projectOf(backup.vm)) && (!backup.schedule || backup.by_members));

/** Open the dialog that backs up `vms`, which have ids, full names and nodes. */
export const backUpMany = (vms) =>
  openOnce(async () => {
    const { targets } = await get("/backup-targets");
    if (!targets.length) throw new Error("The cluster has no backup target. An administrator can add one under Backups.");
    const title = bulkTitle("Back up", vms);
    const fields = [targetList(vms), select("Target", "target", targets.map(({ name }) => [name, name])), fullField()];
    openForm(title, "Back up", fields, (request) => runOnEach(title, vms, (vm) => prepare("POST", path`/vms/${vm.id}/backups`, request), { atOnce: 4 }));
  });

const chosen = (backup) => ({ target: backup.target, source: backup.id });

function replace(backup) {
  const fields = [h("p", {}, "The VM's disks move to the trash. A running VM is powered off and started again."), vmField(ownVm(backup))];
  confirmChange(`Replace disks with ${describeBackup(backup)}`, "Replace", fields, ({ vm }) => prepare("POST", path`/vms/${vm}/backups/restore`, chosen(backup)));
}

function attach(backup) {
  const fields = [
    h("p", {}, "A running VM gets the disk read-only, as /dev/disk/by-id/virtio-novacron_backup."),
    vmField(ownVm(backup)),
    field("Disk", "disk", { hint: "Empty: the backup's first disk" }),
  ];
  openForm(`Attach ${describeBackup(backup)}`, "Attach", fields, ({ vm, ...disk }) => post(path`/vms/${vm}/attached-backup`, { ...chosen(backup), ...disk }));
}

/** Open the dialog that detaches a backup's disk, from the VM `name` if given. */
export const detachBackup = (name) =>
  openForm("Detach a backup", "Detach", [h("p", {}, "Unmount the disk in the guest first."), vmField(name)], ({ vm }) =>
    call("DELETE", path`/vms/${vm}/attached-backup`),
  );

function verify(backup) {
  const fields = operatesCluster() ? checkbox("Boot it without a network, and wait for its agent", "boot") : h("p", {}, "Reads all its data.");
  openForm(`Verify ${describeBackup(backup)}`, "Verify", fields, (request) =>
    post(path`/backup-targets/${backup.target}/verify`, { source: backup.id, ...request }),
  );
}

const remove = (backup) =>
  confirmChange(`Delete ${describeBackup(backup)}`, "Delete", "This backup is lost permanently. The others stay whole.", () =>
    prepare("DELETE", path`/backup-targets/${backup.target}/backups/${backup.id}`),
  );

const kind = (one) => (!one.complete ? "damaged" : one.incremental ? "incremental" : "full");

export const BACKUP_COLUMNS = [
  { title: "Created", value: (one) => one.created_at, cell: (one) => [dateTime(one.created_at), note(shortName(one.schedule))] },
  { title: "Kind", value: kind, cell: (one) => [kind(one), note(one.frozen && "File systems frozen")] },
  { title: "New data", minor: true, value: (one) => one.stored_bytes, cell: (one) => bytes(one.stored_bytes) },
  {
    end: true,
    cell: (one) => [
      one.complete && filesLink("backup", one.target, one.id),
      actionButton("Restore", () => restoreBackup(one)),
      actionButton("Replace", () => replace(one)),
      actionButton("Attach", () => attach(one)),
      actionButton("Verify", () => verify(one)),
      mayDelete(one) && actionButton("Delete", () => remove(one)),
    ],
  },
];
