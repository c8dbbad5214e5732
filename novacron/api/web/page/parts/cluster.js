// What views have in common that merge the rows of all nodes, or show the one node that the user chooses.

import { getOptional, on, user } from "./api.js";
import { refresh } from "./dom.js";
import { byName } from "./format.js";
import { choice, heading, note, problem, warning } from "./widgets.js";

export const NODE_COLUMN = { title: "Node", value: (row) => row.node };

/** For a select. `nodes` as /nodes lists them. */
export const nodeChoices = (nodes) => byName(nodes).map((node) => [node.node_id, node.name || node.node_id]);

/** `choose` gets an id, or "" for all. */
export const nodeFilter = (nodes, chosen, choose) => choice("Node", [["", "All nodes"], ...nodeChoices(nodes)], chosen, choose);

export const ofNode = (rows, chosen) => rows.filter((row) => !chosen || row.node_id === chosen);

/** A warning for each node whose rows the answer lacks. */
export const missingNodes = (missing, rows) =>
  missing.map(({ name, why }) => warning(`The ${rows} of ${name} are missing: ${why}`));

export const clusterHeading = (title, ...tools) => heading([title, note("on all nodes")], tools);

/** Stays from view to view. */
let chosenId;

/** Of `nodes`, which begin with the node of this page: the chosen one, with the `prefix` of calls to it. */
export function chosenNode(nodes) {
  const node = nodes.find((one) => one.node_id === chosenId) ?? nodes[0];
  return { ...node, prefix: node === nodes[0] ? "" : on(node.node_id) };
}

export function nodeChooser(nodes, node) {
  function choose(id) {
    chosenId = id;
    refresh();
  }
  return nodes.length > 1 && choice("Node", nodeChoices(nodes), node.node_id, choose);
}

/**
 * A view of the chosen node. `load(node)` asks it, and `render(loaded, node)` returns `{badge, tools, content}`.
 * If that node fails, the user can still choose another.
 */
export const perNode = ({ title, every, load, render }) => ({
  title,
  every,
  async load() {
    // A node whose network has failed cannot list the nodes, and must still show its components.
    const { nodes = [{ name: user.node }] } = await getOptional("/nodes");
    const node = chosenNode(nodes);
    try {
      return { nodes, node, loaded: await load(node) };
    } catch (error) {
      if (error.unreachable) throw error;
      return { nodes, node, error };
    }
  },
  render({ nodes, node, loaded, error }) {
    const { badge, tools, content } = error ? { content: problem(error) } : render(loaded, node);
    return [heading([title, note(`of ${node.name}`), badge], nodeChooser(nodes, node), tools), content];
  },
});
