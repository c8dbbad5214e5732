// Fail-over and replication of a VM: status, settings dialog and recovery dialog.

import { call, get, nodePrefix, path, prepare } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h, update } from "./dom.js";
import { dateTime, duration, exactInterval, parseInterval } from "./format.js";
import { checkbox, confirmChange, field, openForm, openOnce, pair, readFormValues, select } from "./forms.js";
import { clusterButton } from "./network-forms.js";
import { openNotification } from "./notices.js";
import { pageRemedy, planOf } from "./plans.js";
import { bestSharedPool } from "./pool-choices.js";
import { qualifiedName } from "./projects.js";
import { badge, button, facts, note, row } from "./widgets.js";

const TYPING_PAUSE_MS = 300;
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

const isAboutFailover = ({ kind }) => kind === "failover" || kind === "replica";

/** Return the `lines` that a `plan` has for the fail-over of its own VM, and its `refusal`. */
function verdictOf({ effects, refusals: [refusal], unknown }, isOwn) {
  if (refusal) return { lines: [[refusal.what, refusal.why].filter(Boolean).join(": ")], refusal };
  const lines = effects.filter((one) => isAboutFailover(one) && isOwn(one)).map(({ vm, text }) => `The VM${text.slice(vm.length)}`);
  return { lines: [...lines, ...unknown.map((why) => `Could not be checked: ${why}`)] };
}

/**
 * Build the box below a form's fail-over fields, which shows the node's plan. `describe(form)` returns the `project`, and
 * the prepared `change`: null if it would change nothing. `vm` is the one that is edited, if any. `watch(form)` keeps the box current.
 */
export function failoverVerdict(pools, describe, vm) {
  const element = h("div", { role: "status", class: "verdict" });
  let form;
  let asked;
  let timer;

  function fix(label, name, value) {
    const apply = () => {
      form.elements[name].value = value;
      form.elements[name].focus();
      form.elements[name].dispatchEvent(new Event("input", { bubbles: true }));
    };
    return button(label, apply);
  }

  const render = (tone, lines, fixes) =>
    update(element, h("div", { class: `banner ${tone}` }, h("div", {}, lines.map((line) => h("div", {}, line))), fixes && row(fixes)));

  function fixesFor(project, replicates) {
    const { pool } = form.elements;
    const shared = bestSharedPool(pools, project);
    const isInShared = pools.some((one) => one.shared && one.name === (pool?.value ?? vm.pool));
    if (replicates || isInShared) return null;
    return [
      shared && (pool ? fix(`Use pool ${shared}`, "pool", shared) : note(`Under Disks, you can move it to the shared pool ${shared}.`)),
      fix("Replicate every 5 minutes", "replicate_seconds", USUAL_INTERVAL),
    ];
  }

  async function show() {
    const restarts = form.elements.on_node_loss.value === "restart";
    const replicates = !/^(off|0|)$/i.test(form.elements.replicate_seconds.value.trim());
    const off = restarts ? [] : ["Fail-over is off: if its node is lost, the VM stays down."];
    let project;
    let change = null;
    try {
      if (restarts || replicates) ({ project, change } = describe(form));
    } catch {
      // Submitting reports the invalid field.
      asked = null;
      return render("idle", ["Fail-over is checked once the form is complete."]);
    }
    const question = JSON.stringify([restarts, replicates, change]);
    if (question === asked) return;
    asked = question;
    if (!change) {
      const promises = restarts || replicates ? (vm.promises ?? []).filter(isAboutFailover) : [];
      const lines = promises.map(({ holds, text, why }) => (holds ? `Holds: ${text}` : `Does not hold: ${text}. Why: ${why}`));
      return render(promises.every((one) => one.holds) ? "idle" : "warn", [...lines, ...off]);
    }
    const plan = await planOf([change]);
    if (question !== asked) return;
    const { lines, refusal } = verdictOf(plan, (effect) => (vm ? effect.vm_id === vm.id : effect.outcome === "begins"));
    const needsStorage = refusal && pageRemedy(refusal.remedy) !== refusal.remedy;
    const all = [...lines, ...off];
    render(refusal ? "warn" : "idle", all.length ? all : ["Fail-over stays as it is."], needsStorage && fixesFor(project, replicates));
  }

  function showSoon() {
    clearTimeout(timer);
    timer = setTimeout(() => form.isConnected && show(), TYPING_PAUSE_MS);
  }

  return {
    element,
    watch(opened) {
      form = opened;
      for (const kind of ["input", "change"]) form.addEventListener(kind, showSoon);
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
  const { pools } = await get("/pools");
  // Send only changes: a node of an older release rejects unknown settings.
  const before = { on_node_loss: "wait", on_host_shutdown: "stay", ...vm, replicate_seconds: vm.replicate_seconds ?? 0 };
  const changes = (request) => Object.entries({ replicate_seconds: 0, ...request }).filter(([name, value]) => value !== before[name]);
  function describe(form) {
    const changed = changes(readFormValues(form)).filter(([name]) => name !== "on_host_shutdown");
    return { project: vm.project, change: changed.length ? prepare("PATCH", path`/vms/${vm.id}`, Object.fromEntries(changed)) : null };
  }
  const verdict = failoverVerdict(pools, describe, vm);
  const shutdown = [["stay", "Stay on the host"], ["migrate", "Migrate to another node"]];
  const fields = [pair(nodeLossField(vm), replicationField(vm)), verdict.element, select("On host shutdown", "on_host_shutdown", shutdown, vm.on_host_shutdown)];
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
