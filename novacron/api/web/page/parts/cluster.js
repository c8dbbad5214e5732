// What the views that merge the rows of all nodes have in common.

import { choice, warning } from "./widgets.js";

export const NODE_COLUMN = { title: "Node", value: (row) => row.node };

/** `nodes` as /nodes lists them. `choose` gets an id, or "" for all. */
export const nodeFilter = (nodes, chosen, choose) =>
  choice("Node", [["", "All nodes"], ...nodes.map((node) => [node.node_id, node.name || node.node_id])], chosen, choose);

export const ofNode = (rows, chosen) => rows.filter((row) => !chosen || row.node_id === chosen);

/** A warning for each node whose rows the answer lacks. */
export const missingNodes = (missing, rows) =>
  missing.map(({ name, why }) => warning(`The ${rows} of ${name} are missing: ${why}`));
