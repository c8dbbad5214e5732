// Fail-over and replication of a VM: status, settings dialog and recovery dialog.

import { call, get, nodePrefix, path, prepare } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h, update } from "./dom.js";
import { dateTime, duration, exactInterval, parseInterval } from "./format.js";
import { checkbox, confirmChange, field, openForm, openOnce, pair, select } from "./forms.js";
import { clusterButton } from "./network-forms.js";
import { openNotification } from "./notices.js";
import { pageRemedy } from "./plans.js";
import { bestSharedPool } from "./pool-choices.js";
import { qualifiedName } from "./projects.js";
import { badge, button, facts, note, row } from "./widgets.js";

const MIN_NODES = 3;
const USUAL_INTERVAL = "5m";

export const nodeLossField = (vm) =>
  select("On node loss (fail-over)", "on_node_loss", [["wait", "Wait for the node"], ["restart", "Restart elsewhere"]], vm.on_node_loss);

export const replicationField = (vm) =>
  field("Replication interval", "replicate_seconds", {
    value: vm.replicate_seconds ? exactInterval(vm.replicate_seconds) : "",
    placeholder: "Off",
    parse: parseInterval,
    hint: vm.replicate_seconds ? "For example 30s, 5m or 1h. Off deletes the replica" : "For example 30s, 5m or 1h",
  });

/**
 * Judge fail-over by the rules of the node's failover_checks.py. `disks` and `media` are `{what, pool, shared}`: the
 * VM's disks, and its ISOs, kernel and initrd. `refused` says that the node would refuse these settings.
 */
function judge({ restarts, replicates, disks, media, nodeCount, pools }) {
  const place = ({ what, pool }) => `${what} is in pool ${pool}`;
  const [shared, own] = [true, false].map((wanted) => disks.find((one) => one.shared === wanted));
  const medium = media.find((one) => one.shared === false);
  if (replicates && shared) return { text: `Replication is not possible: ${place(shared)}, which is shared and needs none.`, refused: true };
  const tooFew = nodeCount < MIN_NODES && `it needs ${MIN_NODES} nodes, and this cluster has ${nodeCount}`;
  const unshared = !replicates && (own ?? medium);
  if (unshared) {
    const why = [tooFew, `${place(unshared)}, which is not shared${own ? ", and is not replicated" : ""}`].filter(Boolean).join(". Also, ");
    const remedy = own ? "" : " Use one that was uploaded to a shared pool, or none.";
    return { text: `Fail-over is not possible: ${why}.${remedy}`, refused: restarts, needsStorage: Boolean(own) && (restarts || !tooFew), mayReplicate: !shared };
  }
  const unsafe = [...disks, ...media].map((one) => pools.find(({ name }) => name === one.pool)).find((pool) => pool?.no_failover);
  if (unsafe) return { text: `Fail-over is not possible from pool ${unsafe.name}: ${unsafe.no_failover}.`, refused: restarts };
  if (tooFew) return { text: `Fail-over is not possible yet: ${tooFew}.` };
  const source = replicates ? "from its replica, without the writes since the last replication" : "from the shared pool";
  return { text: restarts ? `If its node is lost, the VM restarts ${source}.` : "The storage allows fail-over, but it is off: if its node is lost, the VM stays down.", isPossible: true };
}

/**
 * Build the sentence below a form's fail-over fields. `describe(form)` returns the `project`, and the `disks` and `media` of `judge`.
 * `watch(form)` keeps it current. It refuses nothing: the node also knows the pools of snapshots.
 */
export function failoverVerdict({ pools, nodes }, describe) {
  const element = h("div", { role: "status", class: "verdict" });
  let form;

  function fix(label, name, value) {
    const apply = () => {
      form.elements[name].value = value;
      form.elements[name].focus();
      show();
    };
    return button(label, apply);
  }

  function show() {
    const { on_node_loss, replicate_seconds, pool } = form.elements;
    const { project, ...files } = describe(form);
    const restarts = on_node_loss.value === "restart";
    const replicates = !/^(off|0|)$/i.test(replicate_seconds.value.trim());
    const verdict = judge({ restarts, replicates, nodeCount: nodes.length, pools, ...files });
    const shared = bestSharedPool(pools, project);
    const fixes = verdict.needsStorage && [
      shared && (pool ? fix(`Use pool ${shared}`, "pool", shared) : note(`Under Disks, you can move it to the shared pool ${shared}.`)),
      verdict.mayReplicate && fix("Replicate every 5 minutes", "replicate_seconds", USUAL_INTERVAL),
    ];
    const isAlarming = verdict.refused || (restarts && !verdict.isPossible);
    update(element, h("div", { class: `banner ${isAlarming ? "warn" : "idle"}` }, verdict.text, fixes && row(fixes)));
  }

  return {
    element,
    watch(opened) {
      form = opened;
      for (const kind of ["input", "change"]) form.addEventListener(kind, show);
      show();
    },
  };
}

/** Rethrow a refusal of fail-over or replication, whose remedy names options of the command line. */
export function withPageRemedy(error) {
  const remedy = pageRemedy(error.remedy);
  throw remedy === error.remedy ? error : Object.assign(error, { remedy, key: null });
}

export async function editFailover(vm) {
  const [{ pools }, { nodes }, { images = [] }] = await Promise.all([get("/pools"), get("/nodes"), vm.kernel ? get("/cluster/images") : {}]);
  const stored = (what, { pool }) => ({ what, pool, shared: pools.find((one) => one.name === pool)?.shared });
  const copies = images.flatMap((image) => image.copies);
  const bootFiles = ["kernel", "initrd"].flatMap((part) => copies.filter((copy) => copy.id === vm[part]).map((copy) => stored(`the ${part}`, copy)));
  const disks = vm.disks.filter((disk) => disk.kind === "disk").map((disk) => stored(`disk ${disk.name}`, disk));
  const media = vm.disks.filter((disk) => disk.kind === "cdrom" && disk.image).map((drive) => stored(`the ISO in ${drive.name}`, drive));
  const verdict = failoverVerdict({ pools, nodes }, () => ({ project: vm.project, disks, media: [...media, ...bootFiles] }));
  const shutdown = [["stay", "Stay on the host"], ["migrate", "Migrate to another node"]];
  const fields = [pair(nodeLossField(vm), replicationField(vm)), verdict.element, select("On host shutdown", "on_host_shutdown", shutdown, vm.on_host_shutdown)];
  // Send only changes: a node of an older release rejects unknown settings.
  const before = { on_node_loss: "wait", on_host_shutdown: "stay", ...vm, replicate_seconds: vm.replicate_seconds ?? 0 };
  const changes = (request) => Object.entries({ replicate_seconds: 0, ...request }).filter(([name, value]) => value !== before[name]);
  const { form } = openForm(`Fail-over settings of ${vm.name}`, "Save", fields, (request) =>
    call("PATCH", path`/vms/${vm.id}`, Object.fromEntries(changes(request))).catch(withPageRemedy),
  );
  verdict.watch(form);
}

async function openRecoverDialog(vm) {
  const up = (await get("/cluster/nodes")).nodes.filter((node) => node.status === "up");
  const holder = up.find((node) => node.name === vm.replica?.node);
  const fields = [
    h("p", {}, `Starts ${vm.name} from a shared pool or from its replica. If the VM is still running on ${vm.node}, data will be lost.`),
    select("Destination node", "node", nodeChoices(up), holder?.node_id),
    checkbox(`The host of ${vm.node} is powered off`, "node_is_off"),
  ];
  const changeOf = ({ node, ...wanted }) => prepare("POST", nodePrefix(node) + path`/cluster/vms/${vm.id}/recover`, wanted);
  confirmChange(`Recover ${vm.name}`, "Recover", fields, changeOf, { className: "primary" });
}

export const recoverButton = (vm) => clusterButton("Recover", () => openOnce(() => openRecoverDialog(vm)));

export function releaseNameButton(vm) {
  const text = `Lets another VM be called ${vm.name}, for example one restored from a backup. Nothing is deleted. If ${vm.node} returns, rename one of the two.`;
  const release = async () => {
    await call("DELETE", path`/cluster/vm-names/${qualifiedName(vm.full_name)}`);
    openNotification(`Release the name ${vm.name}`)("done");
  };
  return clusterButton("Release name", () => openForm(`Release the name ${vm.name}`, "Release", h("p", {}, text), release));
}

export function replicaState({ replica }) {
  if (!replica) return "None";
  const copy = replica.node ? `On ${replica.node}` : "No complete replica yet";
  return [copy, replica.copied_at && `, as of ${dateTime(replica.copied_at)}`, note(replica.why)];
}

/** Describe what would happen to a VM listed by /cluster/forecast. */
export const describeForecast = ({ restarts_on, why }) => (restarts_on ? `Restarts on ${restarts_on}` : `Waits: ${why}`);

function describeFence({ fence, fence_seconds, fence_risk }) {
  if (fence === "none") return `None: ${fence_risk}`;
  if (fence === "storage") return "The storage rejects the former host's writes";
  return `Waits up to ${duration(fence_seconds)} for the former host's ${fence === "locks" ? "NFS locks" : "watchdog"}`;
}

/** Render a VM's fail-over settings. Its promises say where it would go and what it would lose. */
export function failoverFacts(vm) {
  const enabled = vm.on_node_loss === "restart";
  return facts({
    "Fail-over": badge(enabled ? "enabled" : "off"),
    [`If ${vm.node} fails`]: !vm.stranded && !enabled && "Waits for the node",
    Replication: vm.replicate_seconds ? `Every ${exactInterval(vm.replicate_seconds)}` : "Off",
    Replica: vm.replica && replicaState(vm),
    Fence: vm.fence && describeFence(vm),
    "Possible data loss": !vm.promises && vm.possible_loss_seconds != null && `Writes of the last ${duration(vm.possible_loss_seconds)}`,
    "On host shutdown": vm.on_host_shutdown === "migrate" ? "Migrates to another node" : "Stays on the host",
    "Last fail-over": vm.taken_from && `From ${vm.taken_from}, ${dateTime(vm.taken_at)}${vm.taken_why ? `, because ${vm.taken_why}` : ""}`,
  });
}
