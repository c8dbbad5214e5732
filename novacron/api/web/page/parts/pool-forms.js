// Dialogs that add, grow, remove, accept and give up storage pools.

import { nodePrefix, path, post, prepare } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { sendWithConsent } from "./consent.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";
import { checkbox, confirm, confirmChange, field, nameField, openForm, pair, textOrFile } from "./forms.js";
import { openNotification, withTrial } from "./notices.js";
import { note, warning } from "./widgets.js";

const MAX_LOSSES_SHOWN = 200;
const LOSS_KINDS = { vm: "VM", disk: "Disk", iso: "ISO in drive", snapshot: "Snapshot", image: "Image", trash: "Trash entry", copy: "Copy of another site's VM" };

export const isCeph = (pool) => pool.driver === "rbd";
export const isLvm = (pool) => pool.driver === "lvm";

// Added pools belong to the cluster, so these requests go to this node, whichever is selected.
export function addCephPool() {
  const fields = [
    h("p", {}, "Adds a pool of an existing Ceph cluster to all nodes. Adding it again updates its monitors and key."),
    pair(nameField(), field("Pool in Ceph", "rbd_pool", { required: true, hint: "As in: ceph osd pool ls" })),
    textOrFile("Ceph configuration", "ceph_config", "Load ceph.conf from a file", "The output of: ceph config generate-minimal-conf"),
    textOrFile("Keyring", "keyring", "Load the keyring from a file", "Use a key that is limited to this pool"),
    field("Ceph user", "ceph_user", { hint: "Empty: the keyring's only one" }),
  ];
  openForm("Add Ceph pool", "Add", fields, (request) => withTrial("Add Ceph pool", post("/pools", request)));
}

function parseDirectory(text) {
  if (!text.startsWith("/")) throw new Error("enter the absolute path at which the hosts mount the storage, such as /mnt/vms");
  return text;
}

export function addSharedDirectory() {
  const fields = [
    h("p", {}, "Adds a directory that every host already mounts, for example from NFS. VMs in it can fail over, and migrate without copying their disks. The nodes first check that they see the same storage."),
    nameField(),
    field("Directory", "path", { required: true, parse: parseDirectory, hint: "The same on all hosts, and writable by the user novacron" }),
  ];
  openForm("Add shared directory", "Add", fields, async (request) => {
    const { name, nodes = [], notes = [], warnings = [], fence_risk } = await post("/shared-pools", request);
    openNotification(`Add pool ${name}`)("done", note(nodes.length > 0 && `In use on ${nodes.join(", ")}`), [...warnings, fence_risk, ...notes].filter(Boolean).map((text) => warning(text)));
  });
}

function parseDevice(text) {
  if (!text.startsWith("/")) throw new Error("enter the absolute path of a block device, such as /dev/mapper/mpatha");
  return text;
}

/** A device's name means something only on one host: that of *node*, which serves the page. */
export function addLvmPool(node) {
  const fields = [
    h("p", {}, `Makes a volume group on an empty device of ${node.name}, such as an iSCSI or Fibre Channel LUN. The pool is shared if other nodes see the device, and else local. A device that holds anything else is refused. This is a preview.`),
    nameField(),
    field("Device", "device", { required: true, parse: parseDevice, hint: `As in multipath -ll on ${node.name}, such as /dev/mapper/mpatha` }),
  ];
  openForm("Add LVM pool", "Add", fields, async (request) => {
    const pool = await post("/lvm-pools", request);
    const notes = [pool.no_failover && `The pool refuses fail-over: ${pool.no_failover}`, ...pool.notes].filter(Boolean);
    const verdict = note(pool.failover && "SCSI reservations lock a host out, so its VMs can fail over");
    openNotification(`Add pool ${pool.name}`)("done", note(`In use on ${pool.nodes.join(", ")}`), verdict, notes.map((text) => warning(text)));
  });
}

export const growPool = (pool) =>
  confirm(`Grow ${pool.name}`, "Grow", "Every host reads the size of the LUN again, and the pool is extended over it. VMs keep running.", async () => {
    const { added_bytes, notes } = await post(path`/pools/${pool.name}/grow`);
    const text = added_bytes ? `Added ${bytes(added_bytes)}` : "The pool already uses its whole LUN. Grow that on the array first.";
    openNotification(`Grow ${pool.name}`)("done", note(text), notes.map((one) => warning(one)));
  });

export function removePool(pool) {
  const fields = [
    h("p", {}, isCeph(pool) ? "Removes the pool and its key from all nodes. Nothing is deleted in Ceph." : `Removes the pool${pool.shared ? " from all nodes" : ""}. Nothing is deleted in ${pool.path}.`),
    checkbox("Also if it is unreachable or in use: its VMs then cannot start", "force"),
  ];
  confirmChange(`Remove ${pool.name}`, "Remove", fields, ({ force }) => prepare("DELETE", path`/pools/${pool.name}?force=${force}`));
}

export const acceptPool = (node, pool) =>
  confirm(
    `Accept ${pool.name} on ${node.name}`,
    "Accept",
    `The current contents of ${pool.path} become the pool. VMs with missing files will not start. If a disk is missing, mount it instead.`,
    () => post(node.prefix + path`/pools/${pool.name}/accept`),
  );

function renderLosses(reports) {
  const lines = reports.flatMap(({ node, losses }) =>
    losses.map(({ kind, name, vm }) => `${LOSS_KINDS[kind] ?? kind} ${name}${vm && kind !== "vm" ? ` of ${vm}` : ""}, on ${node}`),
  );
  return [
    h("p", {}, `The pool would be given up on ${reports.map((one) => one.node).join(", ")}. ${lines.length ? "This is lost with it:" : "Nothing is recorded in it."}`),
    lines.length > 0 && h("ul", {}, lines.slice(0, MAX_LOSSES_SHOWN).map((line) => h("li", {}, line))),
    note(lines.length > MAX_LOSSES_SHOWN && `And ${lines.length - MAX_LOSSES_SHOWN} more`),
  ];
}

/** A shared pool is given up on all nodes that wait for it. */
export function giveUpPool(node, pool) {
  const route = (prefix) => prefix + path`/pools/${pool.name}/give-up`;
  let changes = [];
  const text = "For a pool that is gone for good. This deletes nothing, but its VMs, disks and images can then be deleted. Accept undoes it.";
  openCheckedForm(`Give up ${pool.name}`, "Give up", h("p", {}, text), {
    className: "danger",
    async check() {
      const reports = [await post(route(node.prefix), { dry_run: true })];
      const others = reports[0].other_nodes.map(nodePrefix);
      for (const prefix of others) reports.push(await post(route(prefix), { dry_run: true }));
      // The selected node last, so that after a failure it still offers this and names the others.
      changes = [...others, node.prefix].map((prefix) => prepare("POST", route(prefix), {}));
      return { content: renderLosses(reports), isReady: true, changes };
    },
    submit: () => sendWithConsent(...changes),
  });
}
