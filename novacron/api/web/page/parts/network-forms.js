// Dialogs that create, edit and delete a guest network, and the fields that describe a new NIC.

import { call, path, post, prepare, user } from "./api.js";
import { parseList } from "./format.js";
import { checkbox, confirmChange, field, openForm, pair, select } from "./forms.js";
import { allows, isShared, operatesCluster, projectOf, projectRecord, qualifiedName, shortName } from "./projects.js";
import { actionButton } from "./widgets.js";

export const networkPath = (network) => path`/networks/${qualifiedName(network.name)}`;

/** Render a button that changes a network, which only administrators may do. */
export const adminButton = (...details) => user.role === "admin" && actionButton(...details);

/** Render a button that acts on the hosts, for which no role in a project suffices. */
export const clusterButton = (...details) => operatesCluster() && actionButton(...details);

export const formatKind = ({ kind, bridge, vlan }) => (kind === "lan" ? `LAN on ${bridge}${vlan ? `, VLAN ${vlan}` : ""}` : "Private");

/** Return a sentence for each node with a problem, and one if the network lacks a gateway. */
export const networkProblems = ({ name, kind, nodes, gateway_node }) => [
  ...nodes.filter((node) => node.why).map((node) => `${node.name} ${node.ready ? "has a problem with" : "lacks"} ${name}: ${node.why}`),
  ...(kind === "private" && !gateway_node ? [`${name} has no gateway node, so no DHCP, DNS or NAT`] : []),
];

const listField = (label, name, value, more) => field(label, name, { value: value?.join(", "), parse: parseList, blank: [], ...more });
const numberField = (label, name, more) => field(label, name, { type: "number", parse: Number, ...more });
const mtuField = () => numberField("MTU", "mtu", { placeholder: "Automatic" });
const trunkField = (value) =>
  field("Trunk VLANs", "trunk", {
    value: value ?? "",
    blank: value ? "none" : undefined,
    placeholder: "None",
    hint: "The tagged VLANs that operators may give to NICs, for example 10,20-29. Needs an untagged LAN",
  });
const defaultCheckbox = (checked) => checkbox("Default for new VMs", "default", checked);

const privateFields = (network) => [
  listField("DNS servers", "dns", network.dns, { placeholder: "Those of the gateway's host" }),
  listField("Outside addresses", "outside_addresses", network.outside_addresses, {
    hint: "Free addresses on the hosts' LAN that follow the gateway, for NAT and published ports",
  }),
  checkbox("NAT: let guests reach the outside", "nat", network.nat),
];

const openCreateForm = (title, ...fields) =>
  openForm(title, "Create", [field("Name", "name", { required: true, hint: "Letters, digits and hyphens" }), fields, defaultCheckbox()], async (request) => {
    const { name } = await post("/networks", request);
    location.hash = path`/networks/${name}`;
  });

export const createPrivateNetwork = () =>
  openCreateForm(
    "Create private network",
    listField("Subnets", "subnets", null, { required: true, hint: "IPv4, IPv6 or both, for example 10.20.0.0/24, fd00:20::/64" }),
    listField("Gateway addresses", "gateways", null, { placeholder: "The first of each subnet" }),
    pair(select("Encryption", "encryption", [["auto", "Automatic"], ["on", "Required"], ["off", "Off"]]), mtuField()),
    privateFields({ nat: true }),
  );

export const createLan = () =>
  openCreateForm(
    "Create LAN",
    pair(field("Bridge", "bridge", { required: true, hint: "An existing bridge of the hosts" }), numberField("VLAN", "vlan", { placeholder: "Untagged" })),
    trunkField(),
    listField("Subnets", "subnets", null, { hint: "Only needed to give VMs static addresses" }),
    listField("Gateway addresses", "gateways"),
    pair(listField("DNS servers", "dns"), mtuField()),
  );

export function editNetwork(network) {
  const others = network.nodes.filter((node) => node.ready && node.name !== network.gateway_node);
  const gatewayChoices = [["", `${network.gateway_node ?? "None"} (unchanged)`], ...others.map(({ name }) => [name, name])];
  const fields =
    network.kind === "private"
      ? [select("Gateway node", "gateway_node", gatewayChoices), privateFields(network)]
      : [listField("DNS servers", "dns", network.dns), network.vlan ? [] : trunkField(network.trunk)];
  openForm(`Edit ${network.name}`, "Save", [fields, defaultCheckbox(network.default)], (request) =>
    call("PATCH", networkPath(network), request),
  );
}

export const deleteNetwork = (network) =>
  confirmChange(`Delete ${network.name}`, "Delete", "The network will be removed from all nodes.", () => prepare("DELETE", networkPath(network)), {
    after: () => (location.hash = "/networks"),
  });

/** Return select options for what `project` may use of `networks` and the user network, its default first. */
export function networkChoices(networks, project) {
  const isOwn = (one) => projectOf(one.name) === project;
  const isUsable = (one) => projectRecord(project)?.networks.includes(one.name) || (isOwn(one) && (one.kind !== "lan" || allows(project, "bridges")));
  const choice = (one) => [qualifiedName(one.name), `${shortName(one.name)} (${isShared(one) ? "shared, " : ""}${one.subnets.join(", ") || formatKind(one)})`];
  const withDefault = (wanted) => networks.filter((one) => isUsable(one) && (one.default && isOwn(one)) === wanted).map(choice);
  const userNetwork = allows(project, "user-network") ? [["user", "user (NAT through the host)"]] : [];
  return [...withDefault(true), ...userNetwork, ...withDefault(false)];
}

export const addressField = (label, name) => field(label, name, { parse: parseList, placeholder: "Automatic" });
