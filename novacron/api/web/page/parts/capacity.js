// What a host really uses, and what is allocated to its running VMs against its limits, which include overcommit.

import { h } from "./dom.js";
import { bytes, count, percent } from "./format.js";
import { badge, usageBar } from "./widgets.js";

/** A node that is up is green only while it is healthy. */
export function nodeStateBadge({ status, outage, cordoned, condition }) {
  if (status !== "up") return badge(outage ?? status);
  return cordoned ? badge("cordoned") : badge("up", condition.state);
}

// Both are undefined for a node that is down, has just started, or runs an earlier release.
// Other programs count too, also on CPUs that the node may not use.
export const usedCpus = ({ condition, cpus }) => (cpus && condition.usage?.cpu_percent != null ? Math.min(cpus, condition.usage.cpu_percent / 100) : undefined);
export const usedMemory = ({ condition, memory_bytes }) => (memory_bytes ? condition.usage?.memory_bytes : undefined);

const cpuPercent = (node) => usedCpus(node) && Math.round((100 * usedCpus(node)) / node.cpus);

function useBar(used, whole, text) {
  if (used === undefined) return "–";
  return [text, h("progress", { value: used, max: whole, class: used > 0.9 * whole && "warn", "aria-label": `${text} in use` })];
}

export const cpuUseBar = (node) => useBar(usedCpus(node), node.cpus, `${percent(cpuPercent(node))} of ${count(node.cpus, "CPU")}`);
export const memoryUseBar = (node) => useBar(usedMemory(node), node.memory_bytes, `${bytes(usedMemory(node))} of ${bytes(node.memory_bytes)}`);

export const vcpuAllocationBar = (node) => usageBar(node.cpus_committed, node.cpus_limit, "allowed");
export const memoryAllocationBar = (node) => usageBar(node.memory_committed_bytes, node.memory_limit_bytes, "allowed", bytes);

const hostColumn = (title, value, cell) => ({
  title,
  minor: true,
  descending: true,
  value: (node) => (node.outage ? undefined : value(node)),
  cell: (node) => (node.outage ? "–" : cell(node)),
});

export const CAPACITY_COLUMNS = [
  { ...hostColumn("CPU in use", cpuPercent, cpuUseBar), figures: true },
  hostColumn("Allocated vCPUs", (node) => node.cpus_committed, vcpuAllocationBar),
  { ...hostColumn("Memory in use", usedMemory, memoryUseBar), figures: true },
  hostColumn("Allocated memory", (node) => node.memory_committed_bytes, memoryAllocationBar),
];

export const poolUsageBar = (pool) => usageBar(pool.size_bytes - pool.free_bytes, pool.size_bytes, "used", bytes);
