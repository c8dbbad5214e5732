// When and where a VM starts: start at boot, start order and placement rules.

import { call, path } from "./api.js";
import { h } from "./dom.js";
import { bitRate, parseBitRate, parseList } from "./format.js";
import { checkbox, field, openForm, pair, select } from "./forms.js";
import { shortName } from "./projects.js";
import { actionButton, facts, row } from "./widgets.js";

export const AUTOSTART = [["last", "If it was running"], ["always", "Always"], ["never", "Never"]];
const BALANCING = [["allow", "May migrate the VM"], ["exempt", "Exempt"]];
const NUMA = [["auto", "Prefer one node"], ["off", "Off"]];

const DEFAULTS = { autostart: "last", protect: false, after: [], ready: "started", near: [], away_from: [], where: {}, network_bps: 0, balancing: "allow", numa: "auto", cpu_shares: 100 };

const formatNames = (names = []) => names.map(shortName).join(", ");
const formatLabels = (labels = {}) => Object.entries(labels).map((label) => label.join("=")).join(", ");

/** Leave out the policies that `vm` has anyway, or a new VM: a node of an older release rejects unknown settings. */
export function withoutUnchanged(request, vm = {}) {
  const text = (value) => (Array.isArray(value) ? formatNames(value) : JSON.stringify(value));
  return Object.fromEntries(Object.entries(request).filter(([name, value]) => !(name in DEFAULTS) || text(value) !== text(vm[name] ?? DEFAULTS[name])));
}

function parseReady(text) {
  const [, word, port] = /^(?:(started|agent)|(?:tcp\s*:?\s*)?(\d{1,5}))$/.exec(text.toLowerCase()) ?? [];
  if (!word && !(port > 0 && port < 65536)) throw new Error("enter started, agent, or a TCP port such as 5432");
  return word ?? `tcp:${Number(port)}`;
}

function parseLabels(text) {
  const labels = text.split(/[,;]/).filter((one) => one.trim()).map((one) => /^\s*([^=\s]+)\s*=\s*([^=]*?)\s*$/.exec(one)?.slice(1));
  if (!labels.every((label) => label?.[1])) throw new Error("enter labels with their values, such as rack=r1, disk=ssd");
  return Object.fromEntries(labels);
}

export const autostartField = (vm) => select("Start at boot", "autostart", AUTOSTART, vm.autostart, { hint: "When its host boots" });
export const protectCheckbox = (vm) => checkbox("Protect the VM and its disks against deletion", "protect", vm.protect);

const namesField = (label, name, vm, hint) => field(label, name, { value: formatNames(vm[name]), parse: parseList, blank: [], hint });

export const placementFields = (vm) => [
  pair(
    namesField("Wait for VMs", "after", vm, "Start order: at boot, these VMs of its node must be ready first"),
    field("Ready when", "ready", { value: vm.ready, parse: parseReady, blank: "started", placeholder: "started", hint: "For VMs that wait for it: started, agent, or a TCP port" }),
  ),
  pair(
    namesField("Keep near VMs", "near", vm, "Affinity: on their node, or a nearby one"),
    namesField("Keep away from VMs", "away_from", vm, "Anti-affinity: never on their node"),
  ),
  pair(
    field("Required node labels", "where", { value: formatLabels(vm.where), parse: parseLabels, blank: {}, hint: "For example rack=r1, disk=ssd" }),
    field("Reserved bandwidth", "network_bps", { value: vm.network_bps ? bitRate(vm.network_bps) : "", parse: parseBitRate, blank: 0, hint: "On its node, for example 100 Mbit/s" }),
  ),
  select("Balancing", "balancing", BALANCING, vm.balancing ?? DEFAULTS.balancing, { hint: "Drains and fail-over also move an exempt VM" }),
  pair(
    field("CPU shares", "cpu_shares", { type: "number", min: 1, max: 10000, value: vm.cpu_shares, parse: Number, blank: DEFAULTS.cpu_shares, placeholder: "100", hint: "Its weight against other VMs on a busy host" }),
    select("NUMA", "numa", NUMA, vm.numa ?? DEFAULTS.numa, { hint: "If the VM fits into one NUMA node of its host" }),
  ),
];

function editPlacement(vm) {
  const fields = [autostartField(vm), placementFields(vm), h("p", {}, "The VM does not migrate now. Placement rules apply from its next migration.")];
  openForm(`Start and placement of ${vm.name}`, "Save", fields, (request) => call("PATCH", path`/vms/${vm.id}`, withoutUnchanged(request, vm)));
}

function describeReady(ready) {
  if (ready === "agent") return "Its guest agent responds";
  return ready?.startsWith("tcp:") && `TCP port ${ready.slice(4)} accepts connections`;
}

function describeNuma({ numa, numa_node: node, numa_why: why }) {
  if (numa === "off") return "Off";
  return (node != null || why) && `${node ?? "None"}${why ? ` (${why})` : ""}`;
}

export const placementFacts = (vm) => [
  facts({
    "Start at boot": Object.fromEntries(AUTOSTART)[vm.autostart],
    "Waits for": formatNames(vm.after),
    "Ready when": describeReady(vm.ready),
    Near: formatNames(vm.near),
    "Away from": formatNames(vm.away_from),
    "Node labels": formatLabels(vm.where),
    "Reserved bandwidth": vm.network_bps > 0 && bitRate(vm.network_bps),
    Balancing: vm.balancing === "exempt" && "Exempt",
    "CPU shares": vm.cpu_shares && vm.cpu_shares !== DEFAULTS.cpu_shares && String(vm.cpu_shares),
    "NUMA node": describeNuma(vm),
  }),
  !vm.stranded && row(actionButton("Edit start and placement", () => editPlacement(vm))),
];
