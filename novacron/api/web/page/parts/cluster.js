// Helpers for views that merge rows from all nodes, or show one selected node.

import { getOptional, nodePrefix, user } from "./api.js";
import { refresh } from "./dom.js";
import { sortByName } from "./format.js";
import { dropdown, errorBanner, heading, note, warning } from "./widgets.js";

export const NODE_COLUMN = { title: "Node", value: (row) => row.node };

/** Return select options for the nodes listed by /nodes. */
export const nodeChoices = (nodes) => sortByName(nodes).map((node) => [node.node_id, node.name || node.node_id]);

/** Return the node with this ID, or else with this name. */
export const findNode = (nodes, reference) => nodes.find((one) => one.node_id === reference) ?? nodes.find((one) => one.name === reference);

/** Render a node filter. `choose` receives a node ID, or "" for all nodes. */
export const nodeFilter = (nodes, chosen, choose) => dropdown("Node", [["", "All nodes"], ...nodeChoices(nodes)], chosen, choose, { "data-value": chosen });

/** Define a list's filter by node. `nodes()` returns those to offer; without it, they are those of the rows. */
export const byNode = (nodes) => ({
  key: "node",
  alias: "host",
  title: "Node",
  of: (row) => row.node,
  choices: nodes && (() => [...new Set(sortByName(nodes()).map((node) => node.name))].map((name) => [name, name])),
});

/** Return the nodes of `missing` that the node filter of `listing` is about. */
export const missingAmong = (listing, missing) => missing.filter(({ name }) => listing.admits("node", { node: name }));

/** Render a warning about a node that did not respond. A member can do nothing with the cause. */
export const silentNodeWarning = (text, why) => warning(text, Boolean(user.cluster_role) && note(why));

/** Render a warning for each node whose rows are missing from the response. */
export const missingNodeWarnings = (missing, rows) => missing.map(({ name, why }) => silentNodeWarning(`Cannot load ${rows} from ${name}.`, why));

export const clusterHeading = (title, ...tools) => heading([title, note(user.project ? `in project ${user.project}` : "on all nodes")], tools);

/** Return the least milliseconds between two polls of /cluster/vms, which is 10 MB for 10,000 VMs. */
export const paceFor = ({ vms = [], elsewhere = [] }) => vms.length + elsewhere.length;

/** The selected node persists across views. */
let selectedNodeId;

export const selectNode = (id) => void (selectedNodeId = id);

/** Return the selected node with its request `prefix`. `nodes[0]` is the local node. */
export function selectedNode(nodes) {
  const node = findNode(nodes, selectedNodeId) ?? nodes[0];
  return { ...node, prefix: node === nodes[0] ? "" : nodePrefix(node.node_id) };
}

export function nodeSelector(nodes, node) {
  function choose(id) {
    selectNode(id);
    refresh();
  }
  return nodes.length > 1 && dropdown("Node", nodeChoices(nodes), node.node_id, choose);
}

/**
 * Build a view of the selected node. `load(node)` fetches its data; `render(loaded, node)` returns
 * `{badge, tools, content}`. If loading fails, the user can still select another node.
 */
export const perNodeView = ({ title, every, load, render }) => ({
  title,
  every,
  async load() {
    // A node whose network has failed cannot list the nodes, and must still show its components.
    const { nodes = [{ name: user.node }] } = await getOptional("/nodes");
    const node = selectedNode(nodes);
    try {
      return { nodes, node, loaded: await load(node) };
    } catch (error) {
      if (error.unreachable) throw error;
      return { nodes, node, error };
    }
  },
  render({ nodes, node, loaded, error }) {
    const { badge, tools, content } = error ? { content: errorBanner(error) } : render(loaded, node);
    return [heading([title, note(`on ${node.name}${user.project ? `, in project ${user.project}` : ""}`), badge], nodeSelector(nodes, node), tools), content];
  },
});
