// A VM's emulated hardware: fields for a new VM, the dialog that changes it, and CD-ROM drives.

import { call, get, path, post } from "./api.js";
import { h } from "./dom.js";
import { bytes, count, parseList } from "./format.js";
import { checkbox, field, openForm, pair, select } from "./forms.js";
import { allows, imageChoice } from "./projects.js";

export const BUSES = [["virtio", "virtio"], ["sata", "SATA"], ["scsi", "SCSI"]];
export const MODELS = [["virtio", "virtio"], ["e1000e", "e1000e"]];
const SWITCH = [["on", "On"], ["off", "Off"]];
const CLOCKS = [["utc", "UTC"], ["local", "The host's local time"]];
const CHIPSETS = [["i440fx", "i440fx"], ["q35", "q35"]];
const FIRMWARES = [["bios", "BIOS"], ["uefi", "UEFI"]];
const DRIVES = ["cdrom", "cdrom2", "cdrom3", "cdrom4"];

/** Render a choice that is left to the node unless one is made. */
export const automatic = (label, name, choices, more) => select(label, name, [["", "Automatic"], ...choices], "", more);
const isOn = (text) => text === "on";
const toggle = (label, name) => automatic(label, name, SWITCH, { parse: isOn });

const uuidField = (more) => field("UUID", "uuid", { hint: "What the guest sees. Empty: the VM's id", ...more });

const queuesField = (more) =>
  field("NIC queues", "nic_queues", { type: "number", min: 0, parse: Number, placeholder: "Automatic", hint: "For each virtio NIC, at most one per vCPU", ...more });

const threadsField = (choices, chosen) =>
  select("I/O threads", "io_threads", choices, chosen, { parse: isOn, hint: "One for each virtio disk in Ceph; needs QEMU 10" });

const DISK_CACHES = [["direct", "Direct I/O"], ["cached", "The host's page cache"]];
const NIC_RINGS = ["256", "512", "1024"].map((entries) => [entries, entries]);

const CPU_MODELS = ["auto", "x86-64-v2", "x86-64-v3", "x86-64-v4"];

const cpuModelField = (project, more) => [
  field("CPU model", "cpu_model", {
    list: "cpu-models",
    placeholder: "auto",
    parse: (text) => text.split(/\s*,\s*/).join(),
    hint: `auto: the best that all nodes have now. ${allows(project, "host-cpu") ? "host migrates only between equal CPUs. " : ""}Other QEMU models work too, with flags such as Haswell,+pcid`,
    ...more,
  }),
  h("datalist", { id: "cpu-models" }, [...CPU_MODELS, ...(allows(project, "host-cpu") ? ["host"] : [])].map((value) => h("option", { value }))),
];

const listFields = (vm, bootNames, blank) => [
  field("Boot order", "boot_order", { value: vm.boot_order?.join(", "), parse: parseList, blank, hint: `Any of ${bootNames.join(", ")}` }),
  (vm.pci_devices?.length > 0 || allows(vm.project, "pci")) &&
    field("PCI devices", "pci_devices", { value: vm.pci_devices?.join(", "), parse: parseList, blank, hint: "The names under which the hosts offer them, such as gpu" }),
];

/** Show the defaults of the chosen OS in the fields that still have those of the other. */
function suggestSizes({ target }) {
  for (const [name, ...values] of [["cpus", "1", "2"], ["memory_bytes", "1 GiB", "4 GiB"]]) {
    const [from, to] = target.value ? values : values.reverse();
    const input = target.form.elements[name];
    if (input.value === from) input.value = to;
  }
}

export const osField = () => select("Guest OS", "os", [["", "Linux or other"], ["windows", "Windows"]], "", { onchange: suggestSizes });

export const newHardwareFields = (project) => [
  cpuModelField(project),
  pair(automatic("Chipset", "chipset", CHIPSETS), automatic("Firmware", "firmware", FIRMWARES)),
  pair(toggle("Secure Boot", "secure_boot"), toggle("TPM", "tpm")),
  pair(automatic("Disk bus", "disk_bus", BUSES), automatic("NIC model", "nic_model", MODELS)),
  pair(automatic("Hyper-V features", "hyperv", SWITCH), automatic("Clock", "clock", CLOCKS)),
  pair(toggle("Generation ID", "vmgenid"), uuidField()),
  queuesField(),
  pair(automatic("Disk cache", "disk_cache", DISK_CACHES), automatic("NIC receive ring", "nic_ring", NIC_RINGS, { parse: Number })),
  threadsField([["", "Off"], ["on", "On"]], ""),
  listFields({ project }, ["root", "cdrom", "net0"]),
];

export const describeSize = (cpus, memoryBytes) =>
  [cpus && count(cpus, "vCPU"), memoryBytes && `${bytes(memoryBytes)} of memory`].filter(Boolean).join(" and ");

function describeRoom(growth) {
  const hasMemory = growth.max_memory_bytes > growth.memory_bytes && growth.free_memory_slots > 0;
  const room = describeSize(growth.max_cpus > growth.cpus && growth.max_cpus, hasMemory && growth.max_memory_bytes);
  return room ? `Up to ${room}${hasMemory ? `, in multiples of ${bytes(growth.memory_step_bytes)}` : ""}` : "None before the next start";
}

function describePlugged({ plugged_memory_bytes: plugged, usable_memory_bytes: usable, memory_bytes: total }) {
  const use = usable == null ? `does not report how much of its ${bytes(total)} it can use` : `can use ${bytes(usable)} of its ${bytes(total)}`;
  return plugged > 0 && `${bytes(plugged)}; the guest ${use}`;
}

export const hardwareFacts = (vm) => ({
  Maximum: describeSize(vm.max_cpus, vm.max_memory_bytes),
  "Growth without a restart": vm.growth && describeRoom(vm.growth),
  "Hot-plugged memory": vm.growth && describePlugged(vm.growth),
  "Guest OS": vm.os === "windows" && "Windows",
  "CPU model": vm.cpu_model,
  "Further CPU flags": vm.cpu_flags?.join(", "),
  Chipset: vm.chipset,
  Firmware: `${vm.firmware.toUpperCase()}${vm.secure_boot ? " with Secure Boot" : ""}`,
  "Trusted certificates": vm.secure_boot_certificates?.join(", "),
  TPM: vm.tpm && "2.0",
  UUID: vm.guest_uuid,
  "Generation ID": vm.generation_id,
  "Disk cache": vm.disk_cache,
  "Boot order": vm.boot_order?.join(", "),
  "PCI devices": vm.pci_devices?.join(", "),
});

export function editHardware(vm) {
  const disks = vm.disks.filter((disk) => disk.kind === "disk");
  const bootNames = [...vm.disks.filter((disk) => disk.kind !== "seed"), ...vm.nics].map(({ name }) => name);
  const setting = (label, name, choices) => select(label, name, [["auto", "Automatic"], ...choices], vm[name]);
  const fields = [
    // A VM of an older release may state no model, and auto would give it another one.
    cpuModelField(vm.project, vm.cpu_model ? { value: vm.cpu_model, blank: "auto" } : { placeholder: "Unchanged" }),
    listFields(vm, bootNames, []),
    vm.kernel && field("Kernel command line", "append", { value: vm.append, blank: "" }),
    pair(setting("Hyper-V features", "hyperv", SWITCH), setting("Clock", "clock", CLOCKS)),
    "vmgenid" in vm && pair(select("Generation ID", "vmgenid", SWITCH, vm.vmgenid ? "on" : "off", { parse: isOn }), uuidField({ value: vm.uuid, blank: "" })),
    "nic_queues" in vm && queuesField({ value: vm.nic_queues || "", blank: 0 }),
    "disk_cache" in vm &&
      pair(setting("Disk cache", "disk_cache", DISK_CACHES), select("NIC receive ring", "nic_ring", [["0", "Automatic"], ...NIC_RINGS], String(vm.nic_ring), { parse: Number })),
    "io_threads" in vm && threadsField(SWITCH, vm.io_threads ? "on" : "off"),
    vm.started_at
      ? h("p", {}, "Stop the VM to change disk buses and NIC models.")
      : [
          disks.map((disk) => select(`Bus of ${disk.name}`, `disk_buses.${disk.name}`, BUSES, disk.bus)),
          vm.nics.map((nic) => select(`Model of ${nic.name}`, `nic_models.${nic.name}`, MODELS, nic.model)),
        ],
  ];
  openForm(`Devices of ${vm.name}`, "Save", fields, (values) => {
    const request = {};
    for (const [key, value] of Object.entries(values)) {
      const [name, device] = key.split(".");
      request[name] = device ? { ...request[name], [device]: value } : value;
    }
    if (request.cpu_model === vm.cpu_model) delete request.cpu_model;
    return call("PATCH", path`/vms/${vm.id}`, request);
  });
}

export function changeFirmware(vm) {
  const choices = [...FIRMWARES, ["secure", "UEFI with Secure Boot"]];
  const fields = [
    h("p", {}, "The VM must be stopped. Its earlier firmware and UEFI variables go to the trash."),
    vm.tpm && h("p", {}, "Suspend BitLocker first, or have its recovery key at hand."),
    select("Firmware", "firmware", choices, vm.secure_boot ? "secure" : vm.firmware),
    select("Chipset", "chipset", CHIPSETS, vm.chipset, { hint: "Secure Boot requires q35" }),
    vm.secure_boot && checkbox("Renew the Secure Boot keys", "renew_keys"),
  ];
  openForm(`Firmware of ${vm.name}`, "Save", fields, ({ firmware, ...request }) => {
    const secure = firmware === "secure";
    return post(path`/vms/${vm.id}/firmware`, { ...request, firmware: secure ? "uefi" : firmware, secure_boot: secure });
  });
}

export const freeDrive = (vm) => DRIVES.find((name) => vm.disks.every((disk) => disk.name !== name));
export const changeIso = (vm, drive, request) => post(path`/vms/${vm.id}/cdroms/${drive}`, request);

export async function insertIso(vm, drive) {
  const isos = (await get("/cluster/images")).images.filter((image) => image.kind === "iso");
  if (!isos.length) throw new Error("No ISOs are available. Add one under Images.");
  const choice = select("ISO", "iso", isos.map(imageChoice));
  openForm(`Insert into ${drive}`, "Insert", choice, (request) => changeIso(vm, drive, request));
}
