// The cluster at a glance.

import { get } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes } from "../parts/format.js";
import { prepare } from "../parts/forms.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { create } from "../parts/machine-forms.js";
import { table } from "../parts/table.js";
import { action, badge, card, heading, link, note, share, warning } from "../parts/widgets.js";

export const stateOf = (node) => badge(node.status === "up" && node.cordoned ? "cordoned" : node.status);

const COLUMNS = [
  { title: "Node", cell: (node) => link(node.name, "overview", node.node_id) },
  { title: "State", cell: (node) => [stateOf(node), note(node.why || node.reason)] },
  { title: "Running", cell: ({ vms }) => (vms ? `${vms.running} of ${vms.all}` : "–") },
  { title: "Processors", minor: true, cell: (node) => share(node.cpus_committed, node.cpus_limit) },
  { title: "Memory", minor: true, cell: (node) => share(node.memory_committed_bytes, node.memory_limit_bytes, bytes) },
  { title: "Network", minor: true, value: (node) => node.mode },
  { title: "Release", minor: true, value: (node) => node.version },
];

function tiles(nodes) {
  const up = nodes.filter((node) => node.status === "up");
  const sum = (figure, of = up) => of.reduce((total, node) => total + (figure(node) ?? 0), 0);
  const tile = (title, part, whole) => card(title, h("strong", {}, part), ` of ${whole}`);
  return h(
    "div",
    { class: "tiles", key: "tiles" },
    tile("Nodes up", up.length, nodes.length),
    tile("Machines running", sum((node) => node.vms?.running), sum((node) => node.vms?.all, nodes)),
    tile("Processors given", sum((node) => node.cpus_committed), sum((node) => node.cpus_limit)),
    tile("Memory given", bytes(sum((node) => node.memory_committed_bytes)), bytes(sum((node) => node.memory_limit_bytes))),
  );
}

export default () => ({
  title: "Overview",
  load: () => Promise.all([get("/cluster/nodes"), get("/status"), loadUsage("/node")]),
  render: ([{ nodes }, status, usage]) => [
    heading("Overview", action("Create machine", () => prepare(create), "primary")),
    status.degraded.map(({ name, why }) => warning(link(name, "components"), ` is degraded: ${why}`)),
    tiles(nodes),
    table(COLUMNS, nodes, "No node is known."),
    usageGraphs(`Load of ${nodes[0]?.name ?? "this node"}`, usage),
  ],
});
