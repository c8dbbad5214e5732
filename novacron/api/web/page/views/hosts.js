// The cluster's hosts, and what is done to all of them.

import { get, getOptional } from "../parts/api.js";
import { CAPACITY_COLUMNS, nodeStateBadge } from "../parts/capacity.js";
import { h } from "../parts/dom.js";
import { count } from "../parts/format.js";
import { administersCluster, cancelShutdownButton, clusterActions, clusterBackupButton, nodeLinks, shutdownButton } from "../parts/host-actions.js";
import { dataNetworkCard } from "../parts/host-addresses.js";
import { balancingCard } from "../parts/host-balancing.js";
import { defaultCpuCard } from "../parts/host-cpu.js";
import { Listing } from "../parts/table.js";
import { card, grid, heading, link, note, row } from "../parts/widgets.js";

const COLUMNS = [
  { title: "Node", value: (node) => node.name, cell: (node) => [link(node.name, "overview", node.node_id), note(node.address)] },
  { title: "State", wraps: true, value: (node) => node.status, cell: (node) => [nodeStateBadge(node), note(node.cordoned && node.reason)] },
  { title: "Running", cell: ({ vms, status }) => (vms && status === "up" ? `${vms.running} of ${count(vms.all, "VM")}` : "–") },
  ...CAPACITY_COLUMNS,
  { title: "Address", unlisted: true, value: (node) => node.address },
  { title: "Version", minor: true, value: (node) => node.version },
  { end: true, cell: (node) => node.status === "up" && nodeLinks(node.name, node.node_id).map((one, n) => [n > 0 && " · ", one]) },
];

const administration = () => [
  card(
    "Cluster backup",
    h("p", {}, "Saves the records of nodes, VMs, pools, users and tokens, but no disks and no keys. Keep the file private."),
    row(clusterBackupButton()),
  ),
  card(
    "Shutdown",
    h("p", {}, "Before a planned power cut, shut down all guests in their order, and then all nodes."),
    row(shutdownButton(), cancelShutdownButton()),
  ),
];

export default () => {
  const listing = new Listing("hosts", COLUMNS, "Node");
  return {
    title: "Hosts",
    load: () => Promise.all([get("/cluster/nodes"), getOptional("/cluster/data-network"), getOptional("/cluster/balancing"), getOptional("/cluster/cpu")]),
    render: ([{ nodes }, dataNetwork, balancing, cpu]) => [
      heading("Hosts", clusterActions()),
      listing.render(nodes, "No nodes."),
      balancingCard(balancing),
      defaultCpuCard(cpu),
      grid(dataNetworkCard(dataNetwork), administersCluster() && administration()),
    ],
  };
};
