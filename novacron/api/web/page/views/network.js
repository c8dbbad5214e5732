// Detail view of a guest network.

import { get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { dateTime, sortByName } from "../parts/format.js";
import { adminButton, deleteNetwork, editNetwork, formatKind, networkPath, networkProblems } from "../parts/network-forms.js";
import { sharedRemark, shortName, typedName } from "../parts/projects.js";
import { listColumn, pagedTable, table } from "../parts/table.js";
import { formatPorts } from "../parts/vm-forms.js";
import { badge, card, facts, grid, heading, link, list, note, warning } from "../parts/widgets.js";

const NIC_COLUMNS = [
  { title: "VM", cell: (nic) => [link(typedName(nic.vm), "machines", nic.vm, "network"), note(nic.blocked_vlans && `Blocked: VLAN ${nic.blocked_vlans}`)] },
  { ...listColumn("Addresses", (nic) => nic.addresses), minor: false },
  { title: "MAC address", minor: true, value: (nic) => nic.mac },
  { title: "Published ports", minor: true, wraps: true, value: formatPorts },
];

const NODE_COLUMNS = [
  { title: "Node", value: (node) => node.name },
  { title: "State", cell: (node) => badge(node.ready ? "ready" : "absent") },
];

const listed = (values) => values.length > 0 && list(values);

const settings = (network) =>
  facts({
    Kind: formatKind(network),
    "Trunk VLANs": network.kind === "lan" && !network.vlan && (network.trunk ?? "None"),
    Subnets: listed(network.subnets),
    "Gateway addresses": listed(network.gateways),
    "Gateway node": network.gateway_node,
    "Outside addresses": listed(network.outside_addresses),
    NAT: network.kind === "private" && (network.nat ? "Yes" : "No"),
    "DNS domain": network.domain,
    "DNS servers": listed(network.dns),
    Encrypted: network.encrypted ? "Yes, with WireGuard" : ["No", note(network.encryption_why)],
    MTU: network.mtu,
    Created: dateTime(network.created_at),
  });

export default (name) => ({
  title: shortName(name),
  load: () => get(networkPath({ name })),
  render: (network) => [
    heading(
      [shortName(network.name), note(sharedRemark(network) || (network.default && "Default for new VMs"))],
      adminButton("Edit", () => editNetwork(network)),
      adminButton("Delete", () => deleteNetwork(network)),
    ),
    networkProblems(network).map((text) => warning(text)),
    grid(card("Network", settings(network)), card("Nodes", table(NODE_COLUMNS, sortByName(network.nodes), "No nodes."))),
    h("h2", {}, "VMs"),
    pagedTable("nics", NIC_COLUMNS, network.nics, "No VMs on this network."),
  ],
});
