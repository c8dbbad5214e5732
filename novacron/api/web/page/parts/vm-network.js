// The Network tab of a VM: its NICs and its firewall.

import { call, get, path, post, prepare } from "./api.js";
import { h } from "./dom.js";
import { bitRate, parseBitRate, parseList } from "./format.js";
import { checkbox, confirmChange, field, openForm, openOnce, pair, select } from "./forms.js";
import { automatic, MODELS } from "./hardware-forms.js";
import { addressField, networkChoices } from "./network-forms.js";
import { allows, isMember, shortName } from "./projects.js";
import { table } from "./table.js";
import { defaultNetwork } from "./vm-defaults.js";
import { actionButton, empty, link, list, note, row, warning } from "./widgets.js";

const POLICIES = [["allow", "Allow"], ["deny", "Deny"]];

/** Return what a NIC is attached to. */
export const nicNetwork = (nic) => shortName(nic.network) ?? nic.bridge ?? (nic.isolated ? "isolated" : "user");

const spoofingFields = (nic) => [
  field("VLAN trunk", "trunk", {
    value: nic.trunk ?? "",
    blank: nic.trunk ? "none" : undefined,
    placeholder: "None",
    hint: "Tagged VLANs, for example 10,20-29. Needs a lan that allows them, and anti-spoofing off",
  }),
  checkbox("Anti-spoofing: drop frames from other addresses", "anti_spoofing", nic.anti_spoofing),
];

const filterFields = (vm, nic) => [
  field("Rate limit", "limit_bits_per_second", {
    value: nic.limit_bits_per_second ? bitRate(nic.limit_bits_per_second) : "",
    parse: parseBitRate,
    placeholder: "None",
    hint: `In each direction, ${isMember() && nic.imposed_bits_per_second ? `at most the ${bitRate(nic.imposed_bits_per_second)} that an administrator allows` : "for example 100 Mbit/s"}`,
  }),
  (!nic.anti_spoofing || allows(vm.project, "spoofing")) && spoofingFields(nic),
];

const newAddressFields = () =>
  pair(
    field("New IP addresses", "ips", { parse: parseList, placeholder: "Unchanged" }),
    field("New MAC address", "mac", { placeholder: "Unchanged" }),
  );

async function addNic(vm) {
  const { networks } = await get("/networks");
  const choices = networkChoices(networks, vm.project);
  if (!choices.length) throw new Error(`Project ${vm.project} has no network. An administrator can create or share one.`);
  const fields = [
    pair(select("Network", "network", choices, defaultNetwork(networks, choices, vm.project)), automatic("Model", "model", MODELS)),
    pair(addressField("IP addresses", "ips"), field("MAC address", "mac", { placeholder: "Automatic" })),
    filterFields(vm, { anti_spoofing: true }),
  ];
  openForm("Add NIC", "Add", fields, (request) => post(path`/vms/${vm.id}/nics`, request));
}

function nicTable(vm) {
  const edit = (nic) =>
    openForm(`Edit NIC ${nic.mac}`, "Save", [vm.state === "stopped" && newAddressFields(), filterFields(vm, nic)], (request) =>
      call("PATCH", path`/vms/${vm.id}/nics/${nic.mac}`, { limit_bits_per_second: 0, ...request }),
    );
  const remove = (nic) =>
    confirmChange(`Remove NIC ${nic.mac}`, "Remove", `${vm.name} will lose its connections and addresses on ${nicNetwork(nic)}.`, () =>
      prepare("DELETE", path`/vms/${vm.id}/nics/${nic.mac}`),
    );
  const remark = (nic) =>
    nic.network ? !nic.anti_spoofing && "No anti-spoofing" : nic.kind === "user" && nic.host_loopback !== false && "Reaches the host's loopback";
  const columns = [
    { title: "Network", cell: (nic) => [nic.network ? link(nicNetwork(nic), "networks", nic.network) : nicNetwork(nic), note(remark(nic)), note(nic.trunk && `Trunk: VLANs ${nic.trunk}`)] },
    { title: "Addresses", wraps: true, cell: (nic) => list(nic.addresses ?? []) },
    { title: "MAC address", minor: true, value: (nic) => nic.mac },
    { title: "Device", minor: true, cell: (nic) => [nic.name, note(nic.model), note(nic.kept_name && `Kept: ${nic.kept_name} at ${nic.kept_address}`), note(nic.queues > 1 && `${nic.queues} queues`)] },
    { title: "Rate limit", minor: true, cell: (nic) => bitRate(nic.limit_bits_per_second || null) },
    { end: true, cell: (nic) => [nic.network && actionButton("Edit NIC", () => edit(nic)), actionButton("Remove NIC", () => remove(nic))] },
  ];
  return table(columns, vm.nics, "No NICs.");
}

const OLDER_RELEASE = "the VM's node runs an older release, which also allows published ports, the gateway, replies and DHCP without listing them";

function details({ peer, addresses, reason }) {
  const isResolved = peer && addresses && addresses.join() !== peer;
  return [isResolved && `at ${addresses.join(", ") || "no address"}`, reason].filter(Boolean).join("; ");
}

function firewallSection(vm, firewall) {
  const rules = firewall.effective ?? firewall.rules;
  const addRule = () =>
    openForm(
      "Add rule",
      "Add",
      [
        pair(select("Action", "action", POLICIES), select("Direction", "direction", [["in", "Inbound"], ["out", "Outbound"]])),
        field("Traffic", "traffic", { required: true, hint: "tcp:PORT, udp:FIRST-LAST, tcp, udp, icmp or any" }),
        field("Peer", "peer", { placeholder: "Any", hint: "A VM's name, network:NAME, an address or a subnet" }),
        field("Position", "position", { type: "number", min: 1, parse: Number, placeholder: "Last" }),
        h("p", {}, "If a direction's first rule allows, that direction's policy becomes deny. A rule that allows a published port replaces the rule that opens it to everyone."),
      ],
      (request) => post(path`/vms/${vm.id}/firewall/rules`, request),
    );
  const editPolicy = () =>
    openForm(
      "Edit policy",
      "Save",
      pair(select("Inbound", "inbound", POLICIES, firewall.inbound), select("Outbound", "outbound", POLICIES, firewall.outbound)),
      (request) => call("PATCH", path`/vms/${vm.id}/firewall`, request),
    );
  const reset = () =>
    confirmChange("Reset firewall", "Reset", "All rules will be removed, and all traffic allowed.", () => prepare("PATCH", path`/vms/${vm.id}/firewall`, { reset: true }));
  const remove = (rule) =>
    confirmChange(`Remove rule ${rule.number}`, "Remove", `${rule.action} ${rule.traffic} ${rule.direction === "in" ? "from" : "to"} ${rule.peer ?? "any"}`, () =>
      prepare("DELETE", path`/vms/${vm.id}/firewall/rules/${rule.number}`),
    );
  const columns = [
    { title: "Rule", value: (rule) => rule.number ?? "Implied" },
    { title: "Action", value: (rule) => `${rule.action} ${rule.direction === "both" ? "both ways" : `${rule.direction}bound`}` },
    { title: "Traffic", value: (rule) => rule.traffic },
    { title: "Peer", value: (rule) => rule.peer ?? "any" },
    { title: "NIC", minor: true, value: (rule) => rule.nics?.join(", ") || "all" },
    { title: "Details", long: true, value: details },
    // The first line of a rule stands for all of them.
    { end: true, cell: (rule) => rule.number && rules.find((one) => one.number === rule.number) === rule && actionButton("Remove rule", () => remove(rule)) },
  ];
  return [
    row(actionButton("Add rule", addRule, "primary"), actionButton("Edit policy", editPolicy), actionButton("Reset", reset)),
    table(columns, rules, "No rules."),
    note(`Without a matching rule: ${firewall.inbound} inbound, ${firewall.outbound} outbound`),
    firewall.unfiltered?.length > 0 && warning(`Not filtered: the NIC on ${firewall.unfiltered.join(" and ")}`),
    (firewall.notes ?? [OLDER_RELEASE]).map((text) => h("p", {}, `Note: ${text}.`)),
  ];
}

export const hasFirewall = (vm) => vm.nics.some((nic) => nic.network);

/** `firewall` is `{error}` if it could not be loaded. */
export const networkTab = (vm, { firewall }) => [
  row(actionButton("Add NIC", () => openOnce(() => addNic(vm)), "primary")),
  nicTable(vm),
  h("h2", {}, "Firewall"),
  !firewall && empty("A firewall needs a NIC on a ", link("guest network", "networks"), "."),
  firewall && (firewall.error ? warning(firewall.error.message) : firewallSection(vm, firewall)),
];
