// One node of the cluster as a host of machines.

import { get, on, post } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { bytes } from "../parts/format.js";
import { ask, field } from "../parts/forms.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { attempt } from "../parts/notices.js";
import { action, card, facts, grid, heading, share, warning } from "../parts/widgets.js";
import { stateOf } from "./overview.js";

function actions(node) {
  const send = (verb) => (body) => post(`${on(node.node_id)}/node/${verb.toLowerCase()}`, body);
  const close = (verb, meaning) =>
    action(verb, () => ask(`${verb} ${node.name}`, verb, [h("p", {}, meaning), field("Reason", "reason")], send(verb)));
  const open = (verb) => action(verb, () => attempt(send(verb), `${verb} ${node.name}`));
  return [
    node.cordoned ? [open("Uncordon"), open("Undrain")] : close("Cordon", "It takes no new machines."),
    close("Drain", "It takes no new machines, and its own move to other nodes. Undrain brings them back."),
  ];
}

const space = (pool) => [`Pool ${pool.name}`, pool.why || share(pool.size_bytes - pool.free_bytes, pool.size_bytes, bytes)];

export default (id) => ({
  title: "Node",
  async load() {
    const node = (await get("/cluster/nodes")).nodes.find((one) => one.node_id === id);
    if (!node) throw new Error(`There is no node ${id}`);
    this.title = node.name;
    if (node.status !== "up") return [node, { pools: [] }];
    return Promise.all([node, get(`${on(id)}/pools`), loadUsage(`${on(id)}/node`)]);
  },
  render: ([node, { pools }, usage]) => [
    heading([node.name, stateOf(node)], node.status === "up" && actions(node)),
    (node.why || node.reason) && warning(node.why || node.reason),
    grid(
      card(
        "Node",
        facts({
          Address: node.address,
          Release: node.version,
          Network: node.mode,
          Labels: Object.entries(node.labels ?? {}).map((pair) => pair.join("=")).join(", "),
          "Seen by": node.seen_by.join(", "),
          "Not seen by": node.not_seen_by.join(", "),
          Id: id,
        }),
      ),
      card(
        "Capacity",
        facts({
          Processors: share(node.cpus_committed, node.cpus_limit),
          Memory: share(node.memory_committed_bytes, node.memory_limit_bytes, bytes),
          ...Object.fromEntries(pools.map(space)),
        }),
      ),
    ),
    usage && usageGraphs("Load", usage),
  ],
});
