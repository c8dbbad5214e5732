// The backups in one target.

import { get, path, post } from "../parts/api.js";
import { BACKUP_COLUMNS, detachBackup, fullField, vmField } from "../parts/backup-forms.js";
import { poolField } from "../parts/backup-restore-forms.js";
import { h } from "../parts/dom.js";
import { dateTime } from "../parts/format.js";
import { checkbox, field, openForm, showResult } from "../parts/forms.js";
import { adminButton, clusterButton } from "../parts/network-forms.js";
import { waitForTask } from "../parts/notices.js";
import { shortName } from "../parts/projects.js";
import { Listing } from "../parts/table.js";
import { actionButton, heading, note } from "../parts/widgets.js";

const MAX_LISTING_AGE_MS = 60000;

const create = (target) =>
  openForm(`Back up to ${target}`, "Back up", [vmField(), fullField()], ({ vm, full }) =>
    post(path`/vms/${vm}/backups`, { target, full }),
  );

function prune(target) {
  const text = "Frees the data that no backup needs, also on a full target. No backup is deleted. Backups wait meanwhile.";
  openForm(`Prune ${target}`, "Prune", h("p", {}, text), () => post(path`/backup-targets/${target}/prune`, {}));
}

function showLocks(target, { removed, kept }) {
  const item = (lock) => h("li", {}, `Process ${lock.pid} on ${lock.host}`, note(lock.renewed_at > 0 && `Renewed ${dateTime(lock.renewed_at)}`));
  const listed = (text, locks) => locks.length > 0 && [h("p", {}, text), h("ul", {}, locks.map(item))];
  showResult(`Locks of ${target}`, [
    !removed.length && !kept.length && h("p", {}, "It has no locks."),
    listed("These locks were removed:", removed),
    listed("These stay, because their process may still run. If its host is off, unlock again with that host:", kept),
  ]);
}

function unlock(target) {
  const fields = [
    h("p", {}, "Removes the locks of backup processes that have ended."),
    field("Host", "host", { hint: "Also remove the locks of this host. It must be off, or the target may be damaged" }),
  ];
  openForm(`Unlock ${target}`, "Unlock", fields, async (request) => {
    const { state, error, result } = await waitForTask((await post(path`/backup-targets/${target}/unlock`, request)).task);
    if (state !== "done") throw Object.assign(new Error(error?.what ?? "The task was cancelled"), error);
    showLocks(target, result);
  });
}

const verifyAll = (target) =>
  openForm(`Verify ${target}`, "Verify", h("p", {}, "Reads all data. Backups wait meanwhile."), () => post(path`/backup-targets/${target}/verify`, {}));

function restoreAll(target) {
  const fields = [
    h("p", {}, "Restores every VM whose name is free, with its networks. Schedules return paused."),
    poolField(),
    checkbox("Leave out the VMs that had been deleted", "skip_deleted"),
  ];
  openForm(`Restore all from ${target}`, "Restore", fields, (request) => post(path`/backup-targets/${target}/restore-all`, request));
}

const COLUMNS = [
  { title: "VM", value: (one) => one.vm, cell: (one) => [shortName(one.vm), note(one.id.slice(0, 8)), note(one.namesake && "Another VM of this name"), note(one.project === null && "In no project")] },
  ...BACKUP_COLUMNS,
];

export default (target) => {
  const listing = new Listing("backups", COLUMNS, "VM");
  let last = {};

  // Each listing runs restic, so it is repeated only when it is old or a backup's task has ended.
  async function load() {
    const { tasks, elsewhere } = await get("/cluster/tasks?state=ended");
    const ended = Math.max(0, ...[...tasks, ...elsewhere].filter((one) => one.kind.startsWith("backup.")).map((one) => one.finished_at));
    if (ended !== last.ended || Date.now() > last.at + MAX_LISTING_AGE_MS) {
      last = { ...(await get(path`/backup-targets/${target}/backups`)), ended, at: Date.now() };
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
        actionButton("Detach from a VM", () => detachBackup()),
        clusterButton("Verify all", () => verifyAll(target)),
        adminButton("Restore all", () => restoreAll(target)),
        adminButton("Prune", () => prune(target)),
        adminButton("Unlock", () => unlock(target)),
      ),
      listing.render(backups, "No backups yet."),
    ],
  };
};
