// Fail-over and replication of a VM: status, settings dialog and recovery dialog.

import { call, get, nodePrefix, path, post } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h } from "./dom.js";
import { dateTime, duration, exactInterval, parseInterval } from "./format.js";
import { checkbox, field, openForm, openOnce, select } from "./forms.js";
import { clusterButton } from "./network-forms.js";
import { badge, facts, note } from "./widgets.js";

export const failoverFields = (vm) => [
  select("On node loss", "on_node_loss", [["wait", "Wait for the node"], ["restart", "Restart on another node"]], vm.on_node_loss, {
    hint: "Restarting requires a quorum, and disks that are replicated or in a shared pool",
  }),
  field("Replication interval", "replicate_seconds", {
    value: vm.replicate_seconds ? exactInterval(vm.replicate_seconds) : "",
    placeholder: "Off",
    parse: parseInterval,
    hint: "For example 30s, 5m or 1h. A fail-over loses writes since the last replication. Off deletes the replica",
  }),
];

export function editFailover(vm) {
  const shutdown = [["stay", "Stay on the host"], ["migrate", "Migrate to another node"]];
  const fields = [failoverFields(vm), select("On host shutdown", "on_host_shutdown", shutdown, vm.on_host_shutdown)];
  // Send only changes: a node of an older release rejects unknown settings.
  const before = { on_node_loss: "wait", on_host_shutdown: "stay", ...vm, replicate_seconds: vm.replicate_seconds ?? 0 };
  const changes = (request) => Object.entries({ replicate_seconds: 0, ...request }).filter(([name, value]) => value !== before[name]);
  openForm(`Fail-over settings of ${vm.name}`, "Save", fields, (request) =>
    call("PATCH", path`/vms/${vm.id}`, Object.fromEntries(changes(request))),
  );
}

async function openRecoverDialog(vm) {
  const up = (await get("/cluster/nodes")).nodes.filter((node) => node.status === "up");
  const holder = up.find((node) => node.name === vm.replica?.node);
  const fields = [
    h("p", {}, `Starts ${vm.name} from a shared pool or from its replica. If the VM is still running on ${vm.node}, data will be lost.`),
    select("Destination node", "node", nodeChoices(up), holder?.node_id),
    checkbox(`The host of ${vm.node} is powered off`, "node_is_off"),
  ];
  openForm(`Recover ${vm.name}`, "Recover", fields, ({ node, ...wanted }) =>
    post(nodePrefix(node) + path`/cluster/vms/${vm.id}/recover`, wanted),
  );
}

export const recoverButton = (vm) => clusterButton("Recover", () => openOnce(() => openRecoverDialog(vm)));

export function replicaState({ replica }) {
  if (!replica) return "None";
  const copy = replica.node ? `On ${replica.node}` : "No complete replica yet";
  return [copy, replica.copied_at && `, as of ${dateTime(replica.copied_at)}`, note(replica.why)];
}

/** Describe what would happen to a VM listed by /cluster/forecast. */
export const describeForecast = ({ restarts_on, why }) => (restarts_on ? `Restarts on ${restarts_on}` : `Waits: ${why}`);

/** Render a VM's fail-over status. `losses` are the nodes from /cluster/forecast. */
export function failoverFacts(vm, losses = []) {
  const forecast = losses.flatMap((node) => node.vms).find((one) => one.id === vm.id);
  const enabled = vm.on_node_loss === "restart";
  return facts({
    "Fail-over": badge(enabled ? "enabled" : "off"),
    [`If ${vm.node} fails`]: !vm.stranded && (enabled ? forecast && describeForecast(forecast) : "Waits for the node"),
    Replication: vm.replicate_seconds ? `Every ${exactInterval(vm.replicate_seconds)}` : "Off",
    Replica: vm.replica && replicaState(vm),
    "Possible data loss": vm.possible_loss_seconds != null && `Writes of the last ${duration(vm.possible_loss_seconds)}`,
    "On host shutdown": vm.on_host_shutdown === "migrate" ? "Migrates to another node" : "Stays on the host",
    "Last fail-over": vm.taken_from && `From ${vm.taken_from}, ${dateTime(vm.taken_at)}${vm.taken_why ? `, because ${vm.taken_why}` : ""}`,
  });
}
