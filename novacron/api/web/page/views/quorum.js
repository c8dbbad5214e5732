// The voters of the cluster, what the loss of each node would mean, and the VMs that wait for a lost one.

import { getOptional, user } from "../parts/api.js";
import { h } from "../parts/dom.js";
import { fate, recoverButton, replicaState } from "../parts/failover.js";
import { byName, count } from "../parts/format.js";
import { table } from "../parts/table.js";
import { badge, card, facts, grid, heading, link, note, problem, warning } from "../parts/widgets.js";

const vmLink = (vm) => link(vm.name, "machines", vm.id);

function roleOf(member) {
  if (!member.role) return "no vote";
  return member.leads ? "leader" : member.role === "copy" ? "learner" : "voter";
}

const MEMBERS = [
  { title: "Node", value: (member) => member.name },
  { title: "Role", value: roleOf },
  { title: "State", long: true, cell: (member) => (member.role ? badge(member.state) : member.cannot_vote || "Could vote") },
];

function restarts({ vms }) {
  if (!vms.length) return "It has no VM with fail-over";
  const summary = `${vms.filter((vm) => vm.restarts_on).length} of ${count(vms.length, "VM")} would restart`;
  // Those that would wait matter most.
  const sorted = byName(vms).sort((a, b) => Boolean(a.restarts_on) - Boolean(b.restarts_on));
  return [summary, sorted.map((vm) => note([vmLink(vm), " · ", fate(vm)]))];
}

const LOSSES = [
  { title: "Without", cell: (node) => link(node.name, "overview", node.node_id) },
  { title: "Quorum", cell: (node) => badge(node.keeps_quorum ? "quorum kept" : "quorum lost") },
  { title: "VMs with fail-over", long: true, cell: restarts },
  { title: "Other VMs", cell: (node) => `${count(node.vms_without_failover, "VM")} would wait` },
];

const WAITING = [
  { title: "VM", cell: vmLink },
  { title: "Node", value: (vm) => vm.node },
  { title: "Why it waits", long: true, value: (vm) => vm.why },
  { end: true, cell: recoverButton },
];

const REPLICATED = [
  { title: "VM", cell: vmLink },
  { title: "Node", value: (vm) => vm.node },
  { title: "Replica", long: true, cell: replicaState },
];

function quorum(state) {
  const voters = state.voters.filter((one) => one.role === "voter");
  const serving = voters.filter((one) => one.state === "serves").length;
  const needed = Math.floor(voters.length / 2) + 1;
  return [
    state.authority?.warning && warning(`The CA key: ${state.authority.warning}`),
    grid(
      card(
        "Shared state",
        facts({
          Voters: voters.length > 0 && `${serving} of ${count(voters.length, "voter")} serving; a quorum needs ${needed}`,
          Leader: state.leader ?? "None",
          Mode: [state.mode, note(state.why)],
          "If a node is lost": state.loss,
          Next: state.next,
          "CA key on": state.authority?.holders.toSorted().join(", "),
        }),
      ),
      table(MEMBERS, byName([...state.voters, ...state.others]), "No node votes."),
    ),
  ];
}

function verdict({ error, voters }) {
  if (error) return badge("unknown");
  // The only voter of an embedded state counts as its leader even while it is down.
  const led = voters.some((one) => one.leads && !["down", "does not answer"].includes(one.state));
  return voters.length > 0 && badge(led ? "has quorum" : "no quorum");
}

const section = (title, content) => h("section", { class: "view", key: title }, h("h2", {}, title), content);

export default () => ({
  title: "Quorum",
  load: () => Promise.all(["/cluster", "/cluster/forecast", "/cluster/vms"].map(getOptional)),
  render([state, forecast, { vms = [], elsewhere = [], error }]) {
    const all = byName([...vms, ...elsewhere]);
    const waiting = all.filter((vm) => vm.stranded);
    const replicated = all.filter((vm) => vm.replica);
    return [
      heading(["Quorum", note(`as ${user.node} sees it`), verdict(state)]),
      state.error ? problem(state.error) : quorum(state),
      error && problem(error),
      waiting.length > 0 && section("VMs of lost nodes", table(WAITING, waiting)),
      section("If a node were lost now", forecast.error ? problem(forecast.error) : table(LOSSES, byName(forecast.nodes), "No node is up.")),
      replicated.length > 0 && section("Replicated VMs", table(REPLICATED, replicated)),
    ];
  },
});
