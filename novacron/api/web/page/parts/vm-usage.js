// What VMs use now, as columns of a table.

import { bytes, count, percent, rate } from "./format.js";
import { shownVm } from "./vm-forms.js";
import { note } from "./widgets.js";

const sum = (a, b) => (a == null && b == null ? null : a + b);

/** Return a VM with its `usage`. The guest's own memory counts if it reports it. */
export function withUsage(vm, usage) {
  // A VM that has just stopped is still in the last list of usage.
  const used = (vm.state === "running" || vm.state === "paused") && usage.get(vm.id);
  if (!used) return shownVm(vm);
  return Object.assign(shownVm(vm), {
    cpu_share: used.cpu_percent && used.cpu_percent / (vm.running_cpus ?? vm.cpus),
    used_bytes: used.guest_memory_bytes ?? used.memory_bytes,
    is_host_memory: used.guest_memory_bytes == null,
    disk_bps: sum(used.read_bps, used.written_bps),
    traffic_bps: sum(used.received_bps, used.sent_bps),
  });
}

const usageColumn = (title, name, cell) => ({ title, minor: true, figures: true, descending: true, value: (vm) => vm[name], cell });

const memoryCell = (vm) =>
  vm.used_bytes == null ? ["–", note(bytes(vm.running_memory_bytes ?? vm.memory_bytes))] : [bytes(vm.used_bytes), note(`${vm.is_host_memory ? "on the host,\nfor" : "of"} ${bytes(vm.running_memory_bytes ?? vm.memory_bytes)}`)];

export const USAGE_COLUMNS = [
  usageColumn("CPU", "cpu_share", (vm) => [percent(vm.cpu_share), note(`${vm.cpu_share == null ? "" : "of "}${count(vm.running_cpus ?? vm.cpus, "vCPU")}`)]),
  usageColumn("Memory", "used_bytes", memoryCell),
  usageColumn("Disks", "disk_bps", (vm) => rate(vm.disk_bps)),
  usageColumn("Network", "traffic_bps", (vm) => rate(vm.traffic_bps)),
];
