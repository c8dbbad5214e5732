// Dialogs that delete VMs, by default to the trash, and that end a VM's protection.

import { path, prepare } from "./api.js";
import { bulkTitle, runOnEach, targetList } from "./bulk.js";
import { h } from "./dom.js";
import { count, someOf } from "./format.js";
import { checkbox, confirmChange, openPlannedForm } from "./forms.js";
import { projectRecord } from "./projects.js";
import { spaceText } from "./space-costs.js";
import { actionButton, warning } from "./widgets.js";

const runs = (vm) => vm.state !== "stopped";
const names = (vms) => someOf(vms.map((vm) => vm.name));
const deletion = (vm, { force, permanent }) => prepare("DELETE", path`/vms/${vm.id}?force=${force}&trash=${!permanent}`);

function trashFields(vms) {
  const hasQuota = vms.some((vm) => projectRecord(vm.project)?.quota.disk_bytes != null);
  const stays = spaceText(
    vms.flatMap((vm) => vm.disks ?? []),
    (amount) => ` The disks keep ${amount} meanwhile, and each snapshot its own space.`,
  );
  const kept = `The disks and snapshots move to the trash. Until they expire, you can restore ${vms.length > 1 ? "the VMs" : "the VM"} under Trash${hasQuota ? ", and they count towards the disk quota" : ""}.${stays}`;
  const effect = h("p", { role: "status" }, kept);
  const permanent = checkbox("Delete permanently, without the trash", "permanent");
  permanent.onchange = ({ target }) => (effect.textContent = target.checked ? "The disks and snapshots are lost at once. This cannot be undone." : kept);
  return [effect, permanent];
}

function deleteVm(vm) {
  const fields = [trashFields([vm]), runs(vm) && warning("The VM will be powered off immediately.")];
  confirmChange(bulkTitle("Delete", [vm]), "Delete", fields, ({ permanent }) => deletion(vm, { force: runs(vm), permanent }), {
    after: () => (location.hash = "/machines"),
  });
}

export function deleteVms(vms) {
  const guarded = vms.filter((vm) => vm.protect);
  const running = vms.filter((vm) => runs(vm) && !vm.protect);
  const fields = [
    targetList(vms),
    trashFields(vms),
    running.length > 0 && checkbox(`Power off and delete the ${count(running.length, "running VM")} too`, "force"),
    guarded.length > 0 && warning(`Protected, and so not deleted: ${names(guarded)}.`),
  ];
  // The dialog's word holds for a VM that has since been unprotected or stopped. One that has started is refused by its node.
  const whyKept = (vm, { force }) => (vm.protect ? "it is protected" : runs(vm) && !force && "it was not stopped");
  function remove(vm, choices) {
    if (whyKept(vm, choices)) throw new Error(whyKept(vm, choices));
    return deletion(vm, { force: runs(vm), permanent: choices.permanent });
  }
  const title = bulkTitle("Delete", vms);
  const skip = (vm) => vm.state === "deleting" && "Already being deleted";
  const changesOf = (choices) => vms.filter((vm) => !skip(vm) && !whyKept(vm, choices)).map((vm) => remove(vm, choices));
  openPlannedForm(title, "Delete", fields, changesOf, (choices) => runOnEach(title, vms, (vm) => remove(vm, choices), { skip }));
}

const unprotect = (vm) =>
  confirmChange(`Unprotect ${vm.name}`, "Unprotect", "The VM and its disks can then be deleted.", () => prepare("PATCH", path`/vms/${vm.id}`, { protect: false }));

export const deleteButton = (vm) => (vm.protect ? actionButton("Unprotect", () => unprotect(vm)) : actionButton("Delete", () => deleteVm(vm)));
