// Detail view of a node: #/overview/NODE/TAB, where NODE is its ID or name.
//
// A tab's `open` takes the rest of the hash, and returns `{load(node, nodes, headlines), render(node, loaded)}` and optionally `pace`.

import { listLink } from "../parts/address.js";
import { loadReceivers, receivers } from "../parts/alert-receivers.js";
import { get, getOptional, nodePrefix } from "../parts/api.js";
import { cpuUseBar, memoryAllocationBar, memoryUseBar, nodeStateBadge, vcpuAllocationBar } from "../parts/capacity.js";
import { findNode, paceFor } from "../parts/cluster.js";
import { conditionBanner, storageBar, storageName } from "../parts/condition.js";
import { h } from "../parts/dom.js";
import { bytes, count, dateTime } from "../parts/format.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { administersCluster, cordonButton, drainButton, removeNodeButton, uncordonButton, undrainButton } from "../parts/host-actions.js";
import { addressesTab } from "../parts/host-addresses.js";
import { doctorTab } from "../parts/host-doctor.js";
import { downNode } from "../parts/host-down.js";
import { logsTab } from "../parts/host-logs.js";
import { maintenanceTab } from "../parts/host-maintenance.js";
import { HostVms } from "../parts/host-vms.js";
import { operatesCluster } from "../parts/projects.js";
import { card, empty, errorBanner, facts, grid, heading, link, warning } from "../parts/widgets.js";

const isDown = (node) => node.status === "unknown";

function nodeActions({ name, node_id: id, status, cordoned, seen_by }) {
  if (status === "unknown") return !seen_by.length && removeNodeButton(name, id);
  return status === "up" && [cordoned ? [uncordonButton(name, id), undrainButton(name, id)] : cordonButton(name, id), drainButton(name, id)];
}

const storageEntry = (store) => [storageName(store), storageBar(store)];

const summaryTab = (vms = new HostVms()) => ({
  pace: ({ listed, hosted }) => paceFor(listed || hosted || {}),
  async load(node, nodes, headlines) {
    const isUp = node.status === "up";
    const [listed, usage, hosted] = await Promise.all([
      isDown(node) && getOptional("/cluster/vms"),
      isUp && loadUsage(`${nodePrefix(node.node_id)}/node`),
      isUp && vms.load(node),
    ]);
    return { headlines, listed, usage, hosted };
  },
  render: (node, { listed, usage, hosted, headlines }) => [
    listed ? downNode(node, listed, headlines) : conditionBanner(node),
    grid(
      card(
        "Node",
        facts({
          VMs: node.vms && listLink(listed ? count(node.vms.all, "VM") : `${node.vms.running} of ${node.vms.all} running`, "machines", { node: node.name }),
          Address: node.address,
          Version: node.version,
          Size: node.cpus > 0 && `${count(node.cpus, "CPU")} and ${bytes(node.memory_bytes)} of memory`,
          Labels: Object.entries(node.labels ?? {}).map((pair) => pair.join("=")).join(", "),
          "Reachable from": node.seen_by.join(", "),
          "Unreachable from": node.not_seen_by.join(", "),
          ID: node.node_id,
        }),
      ),
      card(
        listed ? "Capacity, as last reported" : "Capacity",
        facts({
          "CPU in use": !listed && cpuUseBar(node),
          "Allocated vCPUs": vcpuAllocationBar(node),
          "Memory in use": !listed && memoryUseBar(node),
          "Allocated memory": memoryAllocationBar(node),
          ...Object.fromEntries(node.condition.storage.map(storageEntry)),
        }),
      ),
    ),
    usage && usageGraphs("Resource usage", usage, { host: node }),
    hosted && vms.render(node, hosted),
  ],
});

const receiversTab = () => ({ load: loadReceivers, render: (node, loaded) => receivers(loaded, node.node_id) });

const TABS = {
  "": { title: "Summary", open: () => summaryTab(), worksWhileDown: true },
  doctor: { title: "Doctor", open: doctorTab, allowed: operatesCluster, role: "operator" },
  logs: { title: "Logs", open: logsTab, allowed: administersCluster, role: "admin" },
  maintenance: { title: "Maintenance", open: maintenanceTab, allowed: operatesCluster, role: "operator", worksWhileDown: true },
  addresses: { title: "Addresses", open: addressesTab },
  receivers: { title: "Receivers", open: receiversTab },
};

const mayOpen = ({ allowed }) => allowed?.() ?? true;
const worksFor = (tab, node) => tab.worksWhileDown || !isDown(node);
const forbiddenTab = ({ role }) => ({ load() {}, render: () => empty(`This view requires the ${role} role.`) });

function tabLinks(node, current) {
  const href = (name) => `#/overview/${encodeURIComponent(node.node_id)}${name && `/${name}`}`;
  const entry = ([name, tab]) => mayOpen(tab) && worksFor(tab, node) && h("a", { href: href(name), "aria-current": name === current && "page" }, tab.title);
  return h("nav", { class: "tabs", "aria-label": "Node" }, Object.entries(TABS).map(entry));
}

const cordonBanner = ({ cordoned, reason, until }) => cordoned && warning(`Cordoned${until ? ` until ${dateTime(until)}` : ""}${reason && `: ${reason}`}`);

export default (reference, asked = "", ...rest) => {
  const name = Object.hasOwn(TABS, asked) ? asked : "";
  const tab = mayOpen(TABS[name]) ? TABS[name].open(...rest) : forbiddenTab(TABS[name]);
  let last;
  return {
    title: "Node",
    pace: ({ shown, loaded }) => loaded && shown.pace?.(loaded),
    async load() {
      const { nodes, headlines } = await get("/cluster/nodes");
      const node = findNode(nodes, reference);
      if (!node) return {};
      this.title = node.name;
      // A link to the logs of a node that has died since leads to what is known about it.
      const shown = worksFor(TABS[name], node) ? tab : summaryTab();
      try {
        last = { shown, loaded: await shown.load(node, nodes, headlines) };
        return { node, ...last };
      } catch (error) {
        if (error.unreachable) throw error;
        // The other tabs stay within reach, and so do the filters that may have caused the error.
        return { node, error, ...(last?.shown === shown && last) };
      }
    },
    render({ node, shown, loaded, error }) {
      if (!node) return [heading("Node"), empty(`The cluster has no node ${reference}. It may have been removed. See `, link("Hosts", "hosts"), ".")];
      return [
        heading([node.name, nodeStateBadge(node)], nodeActions(node)),
        cordonBanner(node),
        tabLinks(node, shown && shown !== tab ? "" : name),
        error && errorBanner(error),
        shown && h("div", { class: "view", key: shown === tab ? name : "" }, shown.render(node, loaded)),
      ];
    },
  };
};
