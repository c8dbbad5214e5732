// Detail view of a node.

import { call, get, getOptional, on, path, post } from "../parts/api.js";
import { memoryShare, poolShare, stateOf, vcpuShare } from "../parts/capacity.js";
import { h } from "../parts/dom.js";
import { ask, confirm, field, inform } from "../parts/forms.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { attempt } from "../parts/notices.js";
import { action, card, facts, grid, heading, warning } from "../parts/widgets.js";

function actions(node) {
  const send = (verb) => (body) => post(`${on(node.node_id)}/node/${verb.toLowerCase()}`, body);
  const close = (verb, meaning) =>
    action(verb, () => ask(`${verb} ${node.name}`, verb, [h("p", {}, meaning), field("Reason", "reason")], send(verb)));
  const open = (verb) => action(verb, () => attempt(send(verb), `${verb} ${node.name}`));
  return [
    node.cordoned ? [open("Uncordon"), open("Undrain")] : close("Cordon", "The node will accept no new VMs."),
    close("Drain", "The node will accept no new VMs, and its VMs will migrate to other nodes. Undrain migrates them back."),
  ];
}

const FATES = { restarts: "fails over", recoverable: "can be recovered under Quorum", lost: "is lost with the node" };
const fate = (vm) => h("li", {}, `${vm.name} ${FATES[vm.fate]}`, vm.why && `: ${vm.why}`);

function removal(node) {
  const meaning =
    "Use this only for a permanently lost host. The node loses its vote, and its VMs with fail-over restart on other nodes. " +
    "VMs whose disks are only on that host are lost.";
  async function remove() {
    const { fates } = await call("DELETE", path`/cluster/nodes/${node.node_id}`);
    location.hash = "/quorum";
    // Lost VMs disappear from all lists, so only this response names them.
    if (fates.length) inform(`${node.name} was removed`, h("ul", {}, fates.map(fate)));
  }
  return action("Remove", () => confirm(`Remove ${node.name}`, "Remove", meaning, remove));
}

const space = (pool) => [`Pool ${pool.name}`, pool.why || poolShare(pool)];

export default (id) => ({
  title: "Node",
  async load() {
    const node = (await get("/cluster/nodes")).nodes.find((one) => one.node_id === id);
    if (!node) throw new Error(`Node ${id} not found`);
    this.title = node.name;
    if (node.status !== "up") return [node, { pools: [] }];
    return Promise.all([node, getOptional(`${on(id)}/pools`), loadUsage(`${on(id)}/node`)]);
  },
  render: ([node, { pools = [] }, usage]) => [
    heading([node.name, stateOf(node)], node.status === "up" ? actions(node) : node.status === "unknown" && removal(node)),
    (node.why || node.reason) && warning(node.why || node.reason),
    grid(
      card(
        "Node",
        facts({
          Address: node.address,
          Version: node.version,
          Network: node.mode,
          Labels: Object.entries(node.labels ?? {}).map((pair) => pair.join("=")).join(", "),
          "Reachable from": node.seen_by.join(", "),
          "Unreachable from": node.not_seen_by.join(", "),
          ID: id,
        }),
      ),
      card(
        "Capacity",
        facts({
          "Allocated vCPUs": vcpuShare(node),
          "Allocated memory": memoryShare(node),
          ...Object.fromEntries(pools.map(space)),
        }),
      ),
    ),
    usage && usageGraphs("Resource usage", usage, { host: node }),
  ],
});
