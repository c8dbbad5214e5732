// A node's storage pools and the replicas stored in them.

import { get, path, post, prepare } from "../parts/api.js";
import { poolUsageBar } from "../parts/capacity.js";
import { perNodeView } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { bytes, dateTime, ORDER, sortByName } from "../parts/format.js";
import { confirmChange, nameField, openForm, openOnce } from "../parts/forms.js";
import { cloneName } from "../parts/free-names.js";
import { adminButton, clusterButton } from "../parts/network-forms.js";
import { acceptPool, addCephPool, addLvmPool, addSharedDirectory, giveUpPool, growPool, isCeph, isLvm, removePool } from "../parts/pool-forms.js";
import { isMember, operatesCluster, shortName, typedName } from "../parts/projects.js";
import { listColumn, pagedTable, table } from "../parts/table.js";
import { actionButton, badge, note } from "../parts/widgets.js";

const openCheck = (...pool) => (location.hash = ["/pools/check", ...pool.map(encodeURIComponent)].join("/"));

const isMissing = (pool) => pool.state && !["available", "new"].includes(pool.state);

// These requests are never forwarded, so for a pool or device of one host, its node must serve the page.
const isServing = (node) => !node.prefix;

const poolButtons = (node) => (pool) => [
  !isCeph(pool) && (isLvm(pool) ? pool.state === "given-up" : isMissing(pool)) && clusterButton("Accept", () => acceptPool(node, pool)),
  pool.state === "absent" && clusterButton("Give up", () => giveUpPool(node, pool)),
  clusterButton("Check", () => openCheck(pool.name)),
  isLvm(pool) && !isMissing(pool) && (pool.shared || isServing(node)) && adminButton("Grow", () => growPool(pool)),
  (pool.shared || isCeph(pool) || (isLvm(pool) && isServing(node))) && adminButton("Remove", () => removePool(pool)),
];

const poolColumns = (node, pools) => [
  { title: "Pool", cell: (pool) => [pool.name, note(pool.shared ? "Shared" : "Not shared"), note(pool.no_failover && `No fail-over: ${pool.no_failover}`)] },
  // An older release reports no state, and cannot accept a pool.
  { title: "State", cell: (pool) => badge(pool.state ?? (pool.why ? "absent" : "available")) },
  { title: "Driver", minor: true, cell: (pool) => ({ directory: "Directory", rbd: "Ceph RBD", lvm: "LVM" })[pool.driver ?? "directory"] ?? pool.driver },
  { title: "Usage", cell: poolUsageBar },
  (!isMember() || pools.some((pool) => pool.why)) && { title: isMember() ? "Problem" : "Location", long: true, cell: (pool) => [pool.path, note(pool.why)] },
  listColumn("Nodes", (pool) => (pool.nodes ?? []).toSorted(ORDER.compare)),
  operatesCluster() && { end: true, cell: poolButtons(node) },
];

function replicaColumns(node) {
  const clone = (replica) =>
    openOnce(async () =>
      openForm(`Clone the replica of ${replica.name}`, "Clone", nameField(await cloneName(typedName(replica.name))), (request) =>
        post(node.prefix + path`/replicas/${replica.id}/clone`, request),
      ),
    );
  const loss = "If the VM's node is lost, this is the only copy.";
  const remove = (replica) => confirmChange(`Delete the replica of ${replica.name}`, "Delete", loss, () => prepare("DELETE", node.prefix + path`/replicas/${replica.id}`));
  return [
    { title: "VM", value: (replica) => shortName(replica.name) },
    { title: "Source node", value: (replica) => replica.source },
    { title: "Last replicated", cell: (replica) => dateTime(replica.copied_at) },
    { title: "Size", minor: true, cell: (replica) => bytes(replica.used_bytes) },
    { end: true, cell: (replica) => [actionButton("Clone", () => clone(replica)), actionButton("Delete", () => remove(replica))] },
  ];
}

export default () =>
  perNodeView({
    title: "Pools",
    load: ({ prefix }) => Promise.all([get(`${prefix}/pools`), get(`${prefix}/replicas`)]),
    render: ([{ pools }, { replicas }], node) => ({
      tools: [clusterButton("Check all", () => openCheck()), adminButton("Add Ceph pool", addCephPool), isServing(node) && adminButton("Add LVM pool", () => addLvmPool(node)), adminButton("Add shared directory", addSharedDirectory, "primary")],
      content: [
        table(poolColumns(node, pools).filter(Boolean), sortByName(pools), "No pools."),
        h("h2", {}, `Replicas on ${node.name}`),
        pagedTable("replicas", replicaColumns(node), sortByName(replicas), "No replicas on this node."),
      ],
    }),
  });
