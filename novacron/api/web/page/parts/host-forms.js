// Dialogs that cordon, drain and remove a node.

import { get, getOptional, nodePrefix, path, post, prepare, user } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { findNode, nodeChoices } from "./cluster.js";
import { h } from "./dom.js";
import { count, someOf } from "./format.js";
import { checkbox, confirmChange, field, openForm, select, showResult } from "./forms.js";
import { drainPlan } from "./host-plans.js";
import { errorBanner, warning } from "./widgets.js";

const reasonField = () => field("Reason", "reason", { maxlength: 200 });

function parseFutureTime(text) {
  const at = new Date(text).getTime();
  if (!(at > Date.now())) throw new Error("enter a time in the future");
  return at / 1000;
}

export function openCordon(name, id) {
  const fields = [
    h("p", {}, "The node will accept no new VMs. Its VMs keep running."),
    reasonField(),
    field("Until", "until", { type: "datetime-local", parse: parseFutureTime, hint: "Empty: until you uncordon it" }),
  ];
  openForm(`Cordon ${name}`, "Cordon", fields, (request) => post(`${nodePrefix(id)}/node/cordon`, request));
}

export async function openDrain(name, id) {
  const { nodes } = await get("/cluster/nodes");
  const drained = findNode(nodes, id);
  const others = nodes.filter((node) => node !== drained && node.status === "up" && !node.cordoned);
  const fields = [
    h("p", {}, "The node will accept no new VMs, and its VMs will migrate to other nodes. Undrain migrates them back."),
    select("Destination node", "to", [["", "The best node for each VM"], ...nodeChoices(others)], ""),
    reasonField(),
  ];
  openCheckedForm(`Drain ${name}`, "Drain", fields, {
    check: async (request) => ({ content: drainPlan(await post(`${nodePrefix(id)}/node/drain/plan`, request)), isReady: true }),
    submit: (request) => post(`${nodePrefix(id)}/node/drain`, request),
  });
}

const VM_OUTCOMES = { restarts: "fails over", recoverable: "can be recovered under Quorum", lost: "is lost with the node" };

function removalOutcomes({ vms, fates = [], lost_copies = [] }) {
  const known = new Set(fates.map((vm) => vm.name));
  const others = vms.filter((name) => !known.has(name));
  return [
    ...fates.map((vm) => `${vm.name} ${VM_OUTCOMES[vm.fate]}${vm.why && `: ${vm.why}`}`),
    ...(others.length ? [`VMs that have not failed over: ${others.join(", ")}`] : []),
    ...lost_copies.map(({ name, site }) => `It held the copy of ${name} from site ${site}. To begin a new copy, discard that one under Sites.`),
  ];
}

async function finishRemoval({ node_id: id, name }, removal, revoke) {
  const outcomes = removalOutcomes(removal);
  // Only after the removal, which refuses a node that is still up: a revocation cannot be undone.
  const revocation = revoke && (await post("/certificates/revoke", { target: id, reason: "cessation-of-operation" }).catch((error) => ({ error })));
  location.hash = "/quorum";
  // Lost VMs disappear from all lists, so only this response names them.
  showResult(`${name} was removed`, [
    outcomes.length > 0 && h("ul", {}, outcomes.map((text) => h("li", {}, text))),
    revocation?.error && errorBanner(revocation.error),
    h("p", {}, revocation?.revoked ? "Its certificates are revoked, so it cannot rejoin." : "The node rejoins if its host is started again."),
  ]);
}

export async function openRemoveNode(id) {
  const [{ nodes }, { elsewhere = [], error }] = await Promise.all([get("/cluster/nodes"), getOptional("/cluster/vms")]);
  const node = findNode(nodes, id);
  const names = elsewhere.filter((vm) => vm.node === node.name).map((vm) => vm.name);
  const meaning =
    "Use this only for a permanently lost host. The node loses its vote, and its VMs with fail-over restart on other nodes. " +
    "VMs whose disks are only on that host are lost. It is refused while any node can reach it.";
  const fields = [
    h("p", {}, meaning),
    error && errorBanner(error, "The node's VMs cannot be listed."),
    names.length > 0 && warning(`It still has ${count(names.length, "VM")}: ${someOf(names)}.`),
    field(`The host of ${node.name} is permanently off`, "is_off", { type: "checkbox", required: true }),
    user.cluster_role === "admin" && checkbox("Revoke its certificates, so that it cannot rejoin", "revoke"),
  ];
  confirmChange(`Remove ${node.name}`, "Remove", fields, () => prepare("DELETE", path`/cluster/nodes/${node.node_id}`), {
    after: (removal, { revoke }) => finishRemoval(node, removal, revoke),
  });
}
