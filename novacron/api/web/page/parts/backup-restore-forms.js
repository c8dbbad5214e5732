// Restoring a backup as a new VM.

import { get, getOptional, nodePrefix, path, post, user } from "./api.js";
import { h } from "./dom.js";
import { dateTime, sortByName } from "./format.js";
import { checkbox, field, nameField, openForm, openOnce, select, showResult } from "./forms.js";
import { formerName, takenVmNames } from "./free-names.js";
import { shortName, typedName } from "./projects.js";
import { warning } from "./widgets.js";

const MAX_BACKUPS_PER_VM = 30;

export const describeBackup = (backup) => `the backup of ${shortName(backup.vm)} from ${dateTime(backup.created_at)}`;
export const poolField = () => field("Pool", "pool", { hint: "Empty: each disk's former pool" });

async function placeFields() {
  const { nodes = [] } = await getOptional("/cluster/nodes");
  const others = sortByName(nodes).filter((node) => node.status === "up" && !node.cordoned && node.name !== user.node);
  const choices = [["", user.node], ...others.map((node) => [node.node_id, node.name])];
  return [
    others.length > 0 && select("Node", "node", choices),
    poolField(),
    checkbox("Live restore: start it at once, and copy its disks while it runs", "live"),
  ];
}

const postRestore = (backup, { node, live, ...request }) =>
  post(nodePrefix(node) + path`/backup-targets/${backup.target}/restore`, { source: backup.id, ...(live && { live }), ...request });

/** Return the backup's name unless that is `taken`, as it is on a VM's own tab or beside a namesake. */
function restoredName({ into, namesake, vm }, taken) {
  const name = typedName(into ?? vm);
  return formerName(into || namesake ? [name, ...taken] : taken, name);
}

export const restoreBackup = (backup) =>
  openOnce(async () => {
    const fields = [h("p", {}, "Creates a new VM, which is stopped unless the restore is live."), nameField(restoredName(backup, await takenVmNames())), await placeFields()];
    openForm(`Restore ${describeBackup(backup)}`, "Restore", fields, (request) => postRestore(backup, request));
  });

/** Return the whole backups of VMs that are gone and were not restored, by VM and newest first. */
function ofDeletedVms(backups, vms) {
  const [ids, names] = [new Set(vms.map((vm) => vm.id)), new Set(vms.map((vm) => vm.name.toLowerCase()))];
  const counts = new Map();
  return backups
    .filter((one) => one.complete && !ids.has(one.vm_id) && (one.namesake || !names.has(one.vm.toLowerCase())))
    .sort((a, b) => a.vm.localeCompare(b.vm) || b.created_at - a.created_at)
    .filter((one) => counts.set(one.vm_id, (counts.get(one.vm_id) ?? 0) + 1).get(one.vm_id) <= MAX_BACKUPS_PER_VM);
}

export const restoreDeleted = () =>
  openOnce(async () => {
    const title = "Restore a deleted VM";
    const [{ targets }, { vms, elsewhere = [] }, place] = await Promise.all([get("/backup-targets"), get("/cluster/vms"), placeFields()]);
    const listings = await Promise.all(targets.map(({ name }) => getOptional(path`/backup-targets/${name}/backups`)));
    const unlisted = targets.map(({ name }, at) => listings[at].error && warning(`The backups in ${name} cannot be listed now.`));
    const backups = ofDeletedVms(listings.flatMap((one) => one.backups ?? []), [...vms, ...elsewhere]);
    if (!backups.length) return showResult(title, [unlisted, h("p", {}, "No backup of a deleted VM was found.")]);
    const choices = backups.map((one, at) => [String(at), `${shortName(one.vm)}, ${dateTime(one.created_at)}, in ${one.target}`]);
    const fields = [unlisted, select("Backup", "backup", choices), field("Name", "name", { hint: "Empty: its former name, with a suffix if that is taken" }), place];
    openForm(title, "Restore", fields, async ({ backup, ...request }) => postRestore(backups[backup], { name: restoredName(backups[backup], await takenVmNames()), ...request }));
  });
