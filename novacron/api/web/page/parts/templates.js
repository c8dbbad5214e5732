// Images that are created from a VM, and the hardware that they give to new VMs.

import { get, path, post } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, exactSize } from "./format.js";
import { nameField, openForm, select } from "./forms.js";
import { freeName, takenImageNames } from "./free-names.js";
import { poolChoices } from "./pool-choices.js";
import { defaultPool, imageChoice } from "./projects.js";

const USUAL = { cpus: 1, memory_bytes: 1024 ** 3, os: "linux" };

const disksOf = (vm) => vm.disks.filter((disk) => disk.kind === "disk");

export const canCreateImage = (vm) => disksOf(vm).length > 0;

/** Open the dialog that creates an image from a VM, with the snapshot `chosen` preselected if given. */
export async function createImage(vm, chosen) {
  const [{ pools }, taken] = await Promise.all([get("/pools"), takenImageNames()]);
  const sources = [["", "The current disk"], ...vm.snapshots.map(({ name }) => [name, `Snapshot ${name}`])];
  const disks = [["", "The one that the VM boots from"], ...disksOf(vm).map(({ name }) => [name, name])];
  const preparation = vm.os === "windows" ? "Generalize Windows with Sysprep first." : "Run cloud-init clean --machine-id in the guest first.";
  const fields = [
    h("p", {}, `New VMs get a copy of the disk and this VM's hardware, but an identity and a TPM of their own. ${preparation}`),
    nameField(freeName(taken, vm.name, "-base")),
    vm.snapshots.length > 0 && select("Source", "snapshot", sources, chosen),
    disks.length > 2 && select("Disk", "disk", disks, ""),
    select("Storage pool", "pool", poolChoices(pools, vm.project), defaultPool(vm.project)),
  ];
  openForm(`Create an image from ${vm.name}`, "Create", fields, (request) => post(path`/vms/${vm.id}/image`, request));
}

export function describeDefaults({ cpus, memory_bytes, os, chipset, firmware, secure_boot, tpm, disk_bus, nic_model }) {
  const boot = secure_boot ? "Secure Boot" : firmware.toUpperCase();
  return [count(cpus, "vCPU"), bytes(memory_bytes), os === "windows" && "Windows", chipset, boot, tpm && "TPM", `${disk_bus} disk`, `${nic_model} NIC`].filter(Boolean).join(", ");
}

/** Return the hardware of the image that is chosen in the form for a new VM, if it has any. */
export const chosenDefaults = (form, images) => images.find((image) => imageChoice(image)[0] === form.elements.image.value)?.defaults;

/** Show the chosen image's hardware in the fields that are always sent, unless the user has set them. */
export function followImage(form, images) {
  const { os, cpus, memory_bytes } = form.elements;
  const edited = new Set();
  let [shown, isFilling] = [undefined, false];
  for (const input of [os, cpus, memory_bytes]) {
    for (const kind of ["input", "change"]) input.addEventListener(kind, () => isFilling || edited.add(input));
  }
  function fill() {
    const defaults = chosenDefaults(form, images);
    if (defaults === shown) return;
    shown = defaults;
    const wanted = defaults ?? USUAL;
    const sizes = [[cpus, wanted.cpus], [memory_bytes, exactSize(wanted.memory_bytes)]].map(([input, value]) => [input, edited.has(input) ? input.value : value]);
    if (!edited.has(os)) {
      os.value = wanted.os === "windows" ? "windows" : "";
      isFilling = true;
      os.dispatchEvent(new Event("change", { bubbles: true }));
      isFilling = false;
    }
    for (const [input, value] of sizes) input.value = value;
  }
  // On the form, because choosing an ISO may clear the image.
  form.addEventListener("change", fill);
  fill();
}
