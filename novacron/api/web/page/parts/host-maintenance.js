// Takes one host through its maintenance: check, drain, reboot and undrain. The node's cordon holds the step.

import { get, getOptional, nodePrefix, post } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { findNode, paceFor } from "./cluster.js";
import { h } from "./dom.js";
import { count, duration, someOf } from "./format.js";
import { undrainButton } from "./host-actions.js";
import { checkCluster, CLAIM } from "./host-checks.js";
import { drainPlan, leftByDrain } from "./host-plans.js";
import { manualLink } from "./manual.js";
import { progressBar } from "./notices.js";
import { actionButton, badge, card, errorBanner, facts, link, note, row, warning } from "./widgets.js";

const failuresOf = (checks) => checks.filter((check) => check.state === "failed");

async function readCluster(host, nodes) {
  const [cluster, vms] = await Promise.all([getOptional("/cluster"), getOptional("/cluster/vms")]);
  return { cluster, vms, checks: checkCluster({ cluster, nodes, vms, host }) };
}

/** The host's own lists, since a cluster-wide list keeps the last known VMs of a slow node. */
async function readHost({ node_id: id, name }, hasPeers) {
  const prefix = nodePrefix(id);
  const [{ vms }, { tasks }, status, { networks = [], error: networksError }] = await Promise.all([
    get(`${prefix}/vms`),
    get(`${prefix}/tasks?state=active`),
    get(`${prefix}/status`),
    hasPeers ? getOptional(`${prefix}/networks`) : {},
  ]);
  // A drain that fails for a gateway leaves the cordon, and no VM.
  const gateways = networks.filter((one) => one.gateway_node === name).map((one) => one.name);
  return { vms, gateways, networksError, status, task: tasks.find(({ kind }) => kind === "node.drain" || kind === "node.undrain") };
}

function openMaintenanceDrain({ node_id: id, name, cordoned, reason }) {
  async function obstacles() {
    const { nodes } = await get("/cluster/nodes");
    return failuresOf((await readCluster(findNode(nodes, id), nodes)).checks).map((check) => check.text);
  }
  const fields = [
    h("p", {}, `Cordons ${name} and migrates its VMs to other nodes. No other host can be maintained until you undrain it.`),
    cordoned && reason !== CLAIM && warning(`This replaces its present cordon${reason && ` (${reason})`}, which Undrain does not restore.`),
  ];
  openCheckedForm(`Drain ${name} for maintenance`, "Drain", fields, {
    async check() {
      const [found, plan] = await Promise.all([obstacles(), post(`${nodePrefix(id)}/node/drain/plan`, {})]);
      return { content: [found.map((text) => warning(text)), drainPlan(plan)], isReady: !found.length && !leftByDrain(plan).length };
    },
    async submit() {
      // The plan may have been on display for long.
      const [obstacle] = await obstacles();
      if (obstacle) throw new Error(obstacle);
      return post(`${nodePrefix(id)}/node/drain`, { reason: CLAIM });
    },
  });
}

const sentence = (...text) => h("p", {}, text);
const taskProgress = (task) => h("div", {}, link(task.kind === "node.drain" ? "Draining" : "Undraining", "tasks", task.id), progressBar(task));

function drainStep(node, { checks, host }) {
  if (!host.vms) return sentence(`${node.name} does not respond.`);
  if (host.task?.kind === "node.drain") return taskProgress(host.task);
  if (node.reason === CLAIM && !host.vms.length && !host.gateways.length) return sentence(badge("drained", "ok"), ` · ${node.name} has no VMs, and accepts none.`);
  const names = host.vms.map((vm) => vm.name);
  return [
    sentence(`${node.name} has ${count(names.length, "VM")}${names.length ? `: ${someOf(names)}` : ""}.`),
    host.gateways.length > 0 && sentence(`It is the gateway of ${someOf(host.gateways)}.`),
    failuresOf(checks).length ? note("First fix the checks that have failed.") : !host.task && row(actionButton("Drain for maintenance", () => openMaintenanceDrain(node), "primary")),
  ];
}

function whyNotSafe(node, { checks, host }) {
  if (node.reason !== CLAIM) return "It has not been drained for maintenance.";
  if (host.task) return "Its drain or undrain is still running.";
  if (host.vms.length) return `It still has ${count(host.vms.length, "VM")}.`;
  if (host.gateways.length) return `It is still the gateway of ${someOf(host.gateways)}.`;
  return failuresOf(checks)[0]?.text;
}

function rebootStep(node, loaded) {
  const { vms, status, networksError } = loaded.host;
  if (!vms) return sentence(`Waiting for ${node.name} to come back.`);
  const why = whyNotSafe(node, loaded);
  return [
    h("p", { class: `banner ${why ? "warn" : "good"}`, role: "status" }, h("strong", {}, `${node.name} is ${why ? "not " : ""}safe to reboot. `), why || "Upgrade or reboot its host. Once that is done, undrain it."),
    !why && loaded.checks.map(({ state, text }) => state === "warning" && warning(text)),
    !why && networksError && warning(`Cannot check whether it is still a gateway: ${networksError.message}`),
    !why && loaded.servesPage && note(`${node.name} serves this page, which pauses while it is down. Another node's page shows the same steps.`),
    note(status.host_uptime_seconds != null && `The host has been up for ${duration(status.host_uptime_seconds)}, and runs NovaCron ${status.version}.`),
  ];
}

function undrainStep(node, { cluster, vms, host }) {
  if (host.task?.kind === "node.undrain") return taskProgress(host.task);
  if (!host.vms) return sentence(`Once ${node.name} is back, its VMs can return.`);
  const vote = cluster.voters?.find((one) => one.node_id === node.node_id);
  const exposed = [...(vms.vms ?? []), ...(vms.elsewhere ?? [])].filter((vm) => vm.state === "running" && vm.exposed);
  return [
    sentence(node.cordoned ? "When the host is back, Undrain lifts the cordon and migrates its VMs back." : `${node.name} accepts new VMs.`),
    vote && vote.state !== "serves" && warning(`Its etcd does not serve yet (${vote.state}).`),
    host.status.state !== "ready" && warning(`The node is ${host.status.state}: see `, link("Components", "components", node.node_id), "."),
    !node.cordoned && exposed.length > 0 && warning(`Before the next host, wait until these VMs can fail over: ${someOf(exposed.map((vm) => vm.name))}.`),
    node.cordoned && row(undrainButton(node.name, node.node_id)),
  ];
}

export const maintenanceTab = () => ({
  pace: ({ vms }) => paceFor(vms),
  async load(node, nodes) {
    const [found, host] = await Promise.all([readCluster(node, nodes), node.status === "up" ? readHost(node, nodes.length > 1).catch((error) => ({ error })) : {}]);
    return { ...found, host, servesPage: node === nodes[0] };
  },
  render: (node, loaded) => [
    loaded.host.error && errorBanner(loaded.host.error),
    card("1. Check the cluster", facts(Object.fromEntries(loaded.checks.map(({ title, state, text }) => [title, [badge(state), note(text)]])))),
    card("2. Drain", drainStep(node, loaded)),
    card("3. Reboot", rebootStep(node, loaded)),
    card("4. Undrain", undrainStep(node, loaded)),
    note(["The page cannot run commands on a host, so you upgrade and reboot it yourself. To have that done on all hosts in turn, see ", manualLink("guide/hosts-in-the-page.html", "what stays with the command line"), "."]),
  ],
});
