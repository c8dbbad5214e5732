// The backups in one target.

import { get, path, post } from "../parts/api.js";
import { BACKUP_COLUMNS, detachBackup, fullField, vmField } from "../parts/backup-forms.js";
import { poolField } from "../parts/backup-restore-forms.js";
import { h } from "../parts/dom.js";
import { count, dateTime, someOf } from "../parts/format.js";
import { checkbox, field, openForm, openOnce, select, showResult } from "../parts/forms.js";
import { adminButton, clusterButton } from "../parts/network-forms.js";
import { openNotification, waitForTask } from "../parts/notices.js";
import { loadProjects, projectOf, qualifiedName, shortName } from "../parts/projects.js";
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

/** Open the dialog that gives some of the `unowned` backups to a project. */
async function give(target, unowned, onGiven) {
  const projects = (await loadProjects()).map(({ name }) => [name, name]);
  const grouped = (keyOf) => [...Map.groupBy(unowned, keyOf)].sort(([a], [b]) => a.localeCompare(b));
  const selections = [
    ...grouped((one) => one.vm).map(([vm, some]) => [{ source: qualifiedName(vm) }, `Of VM ${vm}`, some]),
    ...grouped((one) => projectOf(one.vm)).map(([made_in, some]) => [{ made_in }, `All made in project ${made_in}`, some]),
  ];
  const fields = [
    h("p", {}, "These backups are in no project, so they belong to the administrators. The members of the project that gets them can restore them, and so read all their data."),
    select("Backups", "selection", selections.map(([, text, some], at) => [String(at), `${text} (${count(some.length, "backup")})`])),
    select("To project", "to", [["", "Choose a project"], ...projects], "", { required: true }),
  ];
  const title = "Give backups to a project";
  openForm(title, "Give", fields, async ({ selection, to }) => {
    const given = await post(path`/backup-targets/${target}/give`, { ...selections[selection][0], to });
    onGiven();
    openNotification(title)("done", note(`Project ${given.project} now has ${count(given.backups, "backup")} of ${someOf(given.vms)}.`));
  });
}

const COLUMNS = [
  { title: "VM", value: (one) => one.vm, cell: (one) => [shortName(one.vm), note(one.id.slice(0, 8)), note(one.namesake && "Another VM of this name"), note(one.project === null && "In no project")] },
  ...BACKUP_COLUMNS,
];

export default (target) => {
  const listing = new Listing("backups", COLUMNS, "VM");
  let last = {};
  let changes = 0;

  // Each listing runs restic, so it is repeated only when it is old or something has changed the backups.
  async function load() {
    const { tasks, elsewhere } = await get("/cluster/tasks?state=ended");
    const ended = Math.max(0, ...[...tasks, ...elsewhere].filter((one) => one.kind.startsWith("backup.")).map((one) => one.finished_at));
    const cause = `${ended} ${changes}`;
    if (cause !== last.cause || Date.now() > last.at + MAX_LISTING_AGE_MS) {
      last = { ...(await get(path`/backup-targets/${target}/backups`)), cause, at: Date.now() };
    }
    return last.backups.toReversed();
  }

  function giveButton(backups) {
    const unowned = backups.filter((one) => one.project === null);
    return unowned.length > 0 && adminButton("Give to a project", () => openOnce(() => give(target, unowned, () => (changes += 1))));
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
        giveButton(backups),
        adminButton("Prune", () => prune(target)),
        adminButton("Unlock", () => unlock(target)),
      ),
      listing.render(backups, "No backups yet."),
    ],
  };
};
