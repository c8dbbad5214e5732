// The cluster at a glance.

import { firingOf, foldAlerts } from "../parts/alert-groups.js";
import { get, getOptional } from "../parts/api.js";
import { CAPACITY_COLUMNS, nodeStateBadge, usedCpus, usedMemory } from "../parts/capacity.js";
import { nodeSelector, selectedNode } from "../parts/cluster.js";
import { conditionBadge, lesserConditions, STORAGE_COLUMNS, storageRows } from "../parts/condition.js";
import { h } from "../parts/dom.js";
import { bytes, count, percent, sortByName } from "../parts/format.js";
import { openOnce } from "../parts/forms.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { headlineBanners } from "../parts/headlines.js";
import { clusterActions } from "../parts/host-actions.js";
import { chosenProject } from "../parts/projects.js";
import { createVm } from "../parts/vm-forms.js";
import { table } from "../parts/table.js";
import { actionButton, badge, card, heading, link, note, warning } from "../parts/widgets.js";

const COLUMNS = [
  { title: "Node", cell: (node) => link(node.name, "overview", node.node_id) },
  // A headline says why a node does not respond.
  { title: "State", wraps: true, cell: (node) => [node.outage ? badge(node.outage) : nodeStateBadge(node), note((!node.condition.reasons.length && node.why) || node.reason)] },
  { title: "Condition", cell: conditionBadge },
  { title: "Running", cell: ({ vms, outage }) => (vms ? `${outage && vms.all ? "?" : vms.running} of ${count(vms.all, "VM")}` : "–") },
  ...CAPACITY_COLUMNS,
  { title: "Version", minor: true, value: (node) => node.version },
];

function summaryTiles(nodes) {
  const up = nodes.filter((node) => node.status === "up");
  const sum = (figure, of = up) => of.reduce((total, node) => total + (figure(node) ?? 0), 0);
  const total = (name) => sum((node) => node[name]);
  const tile = (title, part, whole, more) => card(title, h("strong", {}, part), ` of ${whole}`, note(more));
  // An older release does not report the size of its host.
  function hosts(name, text, used, usedText) {
    if (!up.every((node) => node[name] > 0)) return null;
    const isMeasured = up.every((node) => used(node) !== undefined);
    return isMeasured ? `In use: ${usedText(sum(used))} of ${text(total(name))}` : `Hosts that are up have ${text(total(name))}`;
  }
  const cpuShare = (cpus) => percent(Math.round((100 * cpus) / total("cpus")));
  return h(
    "div",
    { class: "tiles", key: "tiles" },
    tile("Nodes up", up.length, count(nodes.length, "node")),
    tile("Running VMs", sum((node) => node.vms?.running), count(sum((node) => node.vms?.all, nodes), "VM")),
    tile("Allocated vCPUs", total("cpus_committed"), `${total("cpus_limit")} allowed`, hosts("cpus", (n) => count(n, "CPU"), usedCpus, cpuShare)),
    tile(
      "Allocated memory",
      bytes(total("memory_committed_bytes")),
      `${bytes(total("memory_limit_bytes"))} allowed`,
      hosts("memory_bytes", bytes, usedMemory, bytes),
    ),
  );
}

function firingAlertsBanner(alerts) {
  const found = foldAlerts(alerts).flatMap(firingOf);
  const names = [...new Set(found.map(({ name, node, labels }) => `${name} ${(labels.vm ?? labels.peer) ? `for ${labels.vm ?? labels.peer}` : `on ${node}`}`))];
  const text = names.slice(0, 5).join(", ") + (names.length > 5 ? ", …" : "");
  return found.length > 0 && warning(link(`${count(found.length, "alert")} firing`, "alerts"), `: ${text}`);
}

export default () => ({
  title: "Overview",
  async load() {
    const [{ nodes, headlines, verdict }, { alerts = [] }] = await Promise.all([get("/cluster/nodes"), getOptional("/cluster/alerts")]);
    // A request to a node that is down would delay the news of it.
    const present = nodes.filter((one) => !one.outage);
    const node = selectedNode(present);
    return { nodes, present, headlines, verdict, alerts, node, usage: await loadUsage(`${node.prefix}/node`) };
  },
  render: ({ nodes, present, headlines, verdict, alerts, node, usage }) => [
    // This view ignores the chosen project, so a VM from here would not go there.
    heading(["Overview", note("of all nodes"), badge(verdict)], clusterActions(), !chosenProject() && actionButton("Create VM", () => openOnce(createVm), "primary")),
    headlineBanners(headlines, nodes),
    lesserConditions(sortByName(nodes), headlines),
    firingAlertsBanner(alerts),
    summaryTiles(nodes),
    table(COLUMNS, sortByName(nodes), "No nodes."),
    usageGraphs(`Resource usage of ${node.name}`, usage, { host: node, tools: nodeSelector(present, node) }),
    h("section", { class: "view", key: "storage" }, h("h2", {}, "Storage"), table(STORAGE_COLUMNS, storageRows(sortByName(nodes)), "No node reports its storage.")),
  ],
});
