// A node's storage pools and the replicas stored in them.

import { call, get, path, post } from "../parts/api.js";
import { poolShare } from "../parts/capacity.js";
import { perNode } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { byName, bytes, moment, ORDER } from "../parts/format.js";
import { ask, check, confirm, inform, nameField } from "../parts/forms.js";
import { listColumn, table } from "../parts/table.js";
import { action, badge, note } from "../parts/widgets.js";

const finding = (one) => h("li", {}, one.summary, note(one.file), note(one.repaired ? "Repaired" : one.remedy));

function checkPool(node, pool) {
  const title = `Check ${pool.name} on ${node.name}`;
  const fields = [
    h("p", {}, "Compares the pool's files with the records of VMs and images."),
    check("Repair: move orphans to the trash, and finish pending merges", "repair"),
  ];
  ask(title, "Check", fields, async (wanted) => {
    const { findings } = await post(`${node.prefix}/pools/check`, { pool: pool.name, ...wanted });
    inform(title, findings.length ? h("ul", {}, findings.map(finding)) : h("p", {}, "No inconsistencies found."));
  });
}

const accept = (node, pool) =>
  confirm(
    `Accept ${pool.name} on ${node.name}`,
    "Accept",
    `The current contents of ${pool.path} become the pool. VMs with missing files will not start. If a disk is missing, mount it instead.`,
    () => post(node.prefix + path`/pools/${pool.name}/accept`),
  );

const poolColumns = (node) => [
  { title: "Pool", cell: (pool) => [pool.name, note(pool.shared ? "Shared" : "Not shared")] },
  // An older release reports no state, and cannot accept a pool.
  { title: "State", cell: (pool) => badge(pool.state ?? (pool.why ? "absent" : "available")) },
  { title: "File system usage", cell: poolShare },
  { title: "Path", long: true, cell: (pool) => [pool.path, note(pool.why)] },
  listColumn("Nodes", (pool) => (pool.nodes ?? []).toSorted(ORDER.compare)),
  {
    end: true,
    cell: (pool) => [
      pool.state && pool.state !== "available" && action("Accept", () => accept(node, pool)),
      action("Check", () => checkPool(node, pool)),
    ],
  },
];

function replicaColumns(node) {
  const of = (replica) => node.prefix + path`/replicas/${replica.id}`;
  const clone = (replica) =>
    ask(`Clone the replica of ${replica.name}`, "Clone", nameField(`${replica.name}-2`), (wanted) =>
      post(`${of(replica)}/clone`, wanted),
    );
  const loss = "The VM cannot fail over from a replica until it is replicated again. If the VM's node is lost, this is the only copy.";
  const remove = (replica) => confirm(`Delete the replica of ${replica.name}`, "Delete", loss, () => call("DELETE", of(replica)));
  return [
    { title: "VM", value: (replica) => replica.name },
    { title: "Source node", value: (replica) => replica.source },
    { title: "Last replicated", cell: (replica) => moment(replica.copied_at) },
    { title: "Size", minor: true, cell: (replica) => bytes(replica.used_bytes) },
    { end: true, cell: (replica) => [action("Clone", () => clone(replica)), action("Delete", () => remove(replica))] },
  ];
}

export default () =>
  perNode({
    title: "Pools",
    load: ({ prefix }) => Promise.all([get(`${prefix}/pools`), get(`${prefix}/replicas`)]),
    render: ([{ pools }, { replicas }], node) => ({
      content: [
        table(poolColumns(node), byName(pools), "No pools."),
        h("h2", {}, `Replicas on ${node.name}`),
        table(replicaColumns(node), byName(replicas), "No replicas on this node."),
      ],
    }),
  });
