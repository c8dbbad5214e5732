// A VM's fail-over and replication: their state, and the dialogs that set them and recover a VM.

import { call, get, on, path, post } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h } from "./dom.js";
import { duration, exactInterval, moment, parseInterval } from "./format.js";
import { ask, check, field, prepare, select } from "./forms.js";
import { action, badge, facts, note } from "./widgets.js";

export const failoverFields = (vm) => [
  select("If its node is lost", "on_node_loss", [["wait", "Wait for that node"], ["restart", "Restart on another node"]], vm.on_node_loss, {
    hint: "A restart needs a quorum, and disks that are in a shared pool or replicated",
  }),
  field("Replicate every", "replicate_seconds", {
    value: vm.replicate_seconds ? exactInterval(vm.replicate_seconds) : "",
    placeholder: "Off",
    parse: parseInterval,
    hint: "Such as 30s, 5m or 1h. A fail-over loses what was written since the last copy. Off deletes the replica",
  }),
];

export function editFailover(vm) {
  const shutdown = [["stay", "Stay on it"], ["migrate", "Migrate to another node"]];
  const fields = [failoverFields(vm), select("If its host shuts down", "on_host_shutdown", shutdown, vm.on_host_shutdown)];
  // Only changes are sent: a node of an older release refuses settings that it does not know.
  const before = { on_node_loss: "wait", on_host_shutdown: "stay", ...vm, replicate_seconds: vm.replicate_seconds ?? 0 };
  const changes = (wanted) => Object.entries({ replicate_seconds: 0, ...wanted }).filter(([name, value]) => value !== before[name]);
  ask(`Fail-over of ${vm.name}`, "Save", fields, (wanted) =>
    call("PATCH", path`/vms/${vm.id}`, Object.fromEntries(changes(wanted))),
  );
}

async function recover(vm) {
  const up = (await get("/cluster/nodes")).nodes.filter((node) => node.status === "up");
  const holder = up.find((node) => node.name === vm.replica?.node);
  const fields = [
    h("p", {}, `Runs ${vm.name} from a shared pool or from its replica. If ${vm.node} still runs it, data is lost.`),
    select("On node", "node", nodeChoices(up), holder?.node_id),
    check(`The host of ${vm.node} is powered off`, "node_is_off"),
  ];
  ask(`Recover ${vm.name}`, "Recover", fields, ({ node, ...wanted }) =>
    post(on(node) + path`/cluster/vms/${vm.id}/recover`, wanted),
  );
}

export const recoverButton = (vm) => action("Recover", () => prepare(() => recover(vm)));

export function replicaState({ replica }) {
  if (!replica) return "None";
  const copy = replica.node ? `On ${replica.node}` : "No complete copy yet";
  return [copy, replica.copied_at && `, as of ${moment(replica.copied_at)}`, note(replica.why)];
}

/** For a VM of /cluster/forecast. */
export const fate = ({ restarts_on, why }) => (restarts_on ? `Restarts on ${restarts_on}` : `Waits: ${why}`);

/** `losses` are the nodes of /cluster/forecast. */
export function failoverFacts(vm, losses = []) {
  const forecast = losses.flatMap((node) => node.vms).find((one) => one.id === vm.id);
  const enabled = vm.on_node_loss === "restart";
  return facts({
    "Fail-over": badge(enabled ? "enabled" : "off"),
    [`Without ${vm.node}`]: !vm.stranded && (enabled ? forecast && fate(forecast) : "Waits for that node"),
    Replication: vm.replicate_seconds ? `Every ${exactInterval(vm.replicate_seconds)}` : "Off",
    Replica: vm.replica && replicaState(vm),
    "Possible loss": vm.possible_loss_seconds != null && `What it wrote in the last ${duration(vm.possible_loss_seconds)}`,
    "Host shutdown": vm.on_host_shutdown === "migrate" ? "Migrates to another node" : "Stays on its host",
    "Last fail-over": vm.taken_from && `From ${vm.taken_from}, ${moment(vm.taken_at)}`,
  });
}
