// The dialog that gives a VM a new root disk from an image.

import { get, path, prepare } from "./api.js";
import { windowsPasswordField } from "./console-password.js";
import { h } from "./dom.js";
import { confirmChange, field, pair, select, sizeField } from "./forms.js";
import { imageChoice } from "./projects.js";

export const canRebuild = (vm) => vm.disks.some((disk) => disk.kind === "disk" && disk.name === "root");

export async function rebuildVm(vm) {
  const [{ images }, { ssh_keys, user_data }] = await Promise.all([get("/cluster/images"), get(path`/vms/${vm.id}/cloud-init`)]);
  const ofKind = (kind) => [["", "Unchanged"], ...images.filter((image) => image.kind === kind).map(imageChoice)];
  const runs = vm.state !== "stopped";
  const fields = [
    h("p", {}, "The VM gets a new root disk, on which cloud-init runs anew. It keeps its addresses, further disks and settings."),
    pair(select("Image", "image", ofKind("disk")), sizeField("Disk size", "disk_bytes", { placeholder: "Unchanged" })),
    vm.kernel && pair(select("Kernel", "kernel", ofKind("boot")), select("Initrd", "initrd", ofKind("boot"))),
    field("SSH public keys", "ssh_keys", { tag: "textarea", parse: (text) => text.split(/\s*\n\s*/), blank: [], hint: "One per line" }, ssh_keys.join("\n")),
    field("Cloud-init user data", "user_data", { tag: "textarea", rows: 6, verbatim: true, blank: "" }, user_data),
    vm.os === "windows" && windowsPasswordField("For the user that Cloudbase-Init sets up"),
  ];
  confirmChange(`Rebuild ${vm.name}`, "Rebuild", fields, (values) => prepare("POST", path`/vms/${vm.id}/rebuild`, { ...values, force: runs }));
}
