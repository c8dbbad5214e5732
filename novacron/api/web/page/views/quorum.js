// The cluster's voters, the impact of losing each node, and the VMs of lost nodes.

import { getOptional, user } from "../parts/api.js";
import { paceFor } from "../parts/cluster.js";
import { h } from "../parts/dom.js";
import { describeForecast, recoverButton, replicaState } from "../parts/failover.js";
import { count, dateTime, MAX_NAMED, sortByName } from "../parts/format.js";
import { pagedTable, table } from "../parts/table.js";
import { badge, card, errorBanner, facts, grid, heading, link, note, warning } from "../parts/widgets.js";

const vmLink = (vm) => link(vm.name, "machines", vm.id);

function roleOf(member) {
  if (!member.role) return "no vote";
  return member.leads ? "leader" : member.role === "copy" ? "learner" : "voter";
}

const MEMBERS = [
  { title: "Node", value: (member) => member.name },
  { title: "Role", value: roleOf },
  { title: "State", long: true, cell: (member) => (member.role ? badge(member.state) : member.cannot_vote || "Eligible to vote") },
];

function restartForecast({ vms }) {
  if (!vms.length) return "No VM has fail-over";
  const summary = `${vms.filter((vm) => vm.restarts_on).length} of ${count(vms.length, "VM")} would restart`;
  // List the VMs that would not restart first.
  const sorted = sortByName(vms).sort((a, b) => Boolean(a.restarts_on) - Boolean(b.restarts_on));
  const [shown, more] = [sorted.slice(0, MAX_NAMED), vms.length - MAX_NAMED];
  return [summary, shown.map((vm) => note([vmLink(vm), " · ", describeForecast(vm)])), note(more > 0 && [`and ${more} more; each VM's page under `, link("VMs", "machines"), " has its forecast"])];
}

const LOSSES = [
  { title: "Failed node", cell: (node) => link(node.name, "overview", node.node_id) },
  { title: "Quorum", cell: (node) => badge(node.keeps_quorum ? "quorum retained" : "quorum lost") },
  { title: "VMs with fail-over", long: true, cell: restartForecast },
  { title: "Other VMs", cell: (node) => (node.vms_without_failover ? `${count(node.vms_without_failover, "VM")} would wait` : "None") },
];

const WAITING = [
  { title: "VM", cell: vmLink },
  { title: "Node", value: (vm) => vm.node },
  // The button stands for the advice at its end.
  { title: "Reason", long: true, value: (vm) => vm.why.replace(/; (if \S+ is off|recover the VM): novacron .*/s, "") },
  { end: true, cell: recoverButton },
];

// The end of a lease is its event.
const waitEnd = ({ kind, until, ends }) => [until && dateTime(until), !(until && kind === "lease") && ends].filter(Boolean).join(", or ");

const WAITS = [
  { title: "VM", cell: vmLink },
  { title: "Waits for", long: true, value: (vm) => vm.failover_wait.what },
  { title: "Until", long: true, value: (vm) => waitEnd(vm.failover_wait) },
];

const REPLICATED = [
  { title: "VM", cell: vmLink },
  { title: "Node", value: (vm) => vm.node },
  { title: "Replica", long: true, cell: replicaState },
];

function quorumDetails(state) {
  const voters = state.voters.filter((one) => one.role === "voter");
  const serving = voters.filter((one) => one.state === "serves").length;
  const needed = Math.floor(voters.length / 2) + 1;
  return [
    state.authority?.warning && warning(`CA key: ${state.authority.warning}`),
    grid(
      card(
        "Cluster state",
        facts({
          Voters: voters.length > 0 && `${serving} of ${count(voters.length, "voter")} serving; a quorum needs ${needed}`,
          Leader: state.leader ?? "None",
          Mode: [state.mode, note(state.why)],
          "If a node is lost": state.loss,
          "Next step": state.next,
          "CA key holders": state.authority?.holders.toSorted().join(", "),
        }),
      ),
      table(MEMBERS, sortByName([...state.voters, ...state.others]), "No voters."),
    ),
  ];
}

function quorumBadge({ error, voters }) {
  if (error) return badge("unknown");
  // The sole voter of an embedded store is reported as the leader even while it is down.
  const led = voters.some((one) => one.leads && !["down", "does not answer"].includes(one.state));
  return voters.length > 0 && badge(led ? "has quorum" : "no quorum");
}

const section = (title, content) => h("section", { class: "view", key: title }, h("h2", {}, title), content);

export default () => ({
  title: "Quorum",
  pace: ([, , listed]) => paceFor(listed),
  load: () => Promise.all([getOptional("/cluster"), getOptional("/cluster/forecast"), getOptional("/cluster/vms")]),
  render([state, forecast, { vms = [], elsewhere = [], error }]) {
    const all = sortByName([...vms, ...elsewhere]);
    const waiting = all.filter((vm) => vm.stranded);
    const delayed = all.filter((vm) => vm.failover_wait);
    const replicated = all.filter((vm) => vm.replica);
    return [
      heading(["Quorum", note(`as seen from ${user.node}`), quorumBadge(state)]),
      state.error ? errorBanner(state.error) : quorumDetails(state),
      error && errorBanner(error),
      delayed.length > 0 && section("Fail-overs that wait", pagedTable("waits", WAITS, delayed)),
      waiting.length > 0 && section("VMs of lost nodes", pagedTable("stranded", WAITING, waiting)),
      section("If a node were lost now", forecast.error ? errorBanner(forecast.error) : table(LOSSES, sortByName(forecast.nodes), "No node is up.")),
      replicated.length > 0 && section("Replicated VMs", pagedTable("replicated", REPLICATED, replicated)),
    ];
  },
});
