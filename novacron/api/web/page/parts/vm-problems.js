// What is wrong with the VMs of the user's project. The node leaves out all other projects.

import { getOptional } from "./api.js";
import { h } from "./dom.js";
import { count, sortByName } from "./format.js";
import { headlineBanners, shortTime } from "./headlines.js";
import { withManualLinks } from "./manual.js";
import { shortName } from "./projects.js";
import { pagedTable } from "./table.js";
import { badge, errorBanner, link, note } from "./widgets.js";

const FAILOVER_NEWS_SECONDS = 86400;
/** What these say is read from the VM itself, which is more recent. */
const ALERTS_OF_THE_STATE = ["NovaCronVmDown", "NovaCronVmDiskFailing", "NovaCronVmTakenOver", "NovaCronVmExposed", "NovaCronVmUnfenced"];
const hasFailedOver = (vm) => vm.taken_at > Date.now() / 1000 - FAILOVER_NEWS_SECONDS;

export async function loadProblems() {
  const [listed, alerts] = await Promise.all([getOptional("/cluster/vms"), getOptional("/cluster/alerts")]);
  const vms = listed.error ? [] : [...listed.vms, ...listed.elsewhere];
  // That request asks every node, so it is made only if a node's loss concerns a VM.
  const { headlines } = vms.some((vm) => vm.state === "unknown" || hasFailedOver(vm)) ? await getOptional("/cluster/nodes") : {};
  return { listed, vms, alerts, headlines };
}

function faultsOf(vm) {
  const { state, why, wanted, last_exit, exposed, fence_risk, taken_from, taken_at, taken_replica_at } = vm;
  const at = (seconds) => shortTime(new Date(1000 * seconds));
  const lost = taken_replica_at ? `, with its disks as of ${at(taken_replica_at)}` : "";
  return [
    // What follows is advice for those who operate the hosts.
    state === "unknown" && ["critical", `Unreachable: ${why.replace(/; (if \S+ is off|recover the VM|bring \S+ back|import a backup).*/s, "")}`],
    state === "unresponsive" && ["critical", `Unresponsive: ${why}`],
    // A pause by a person has no reason.
    state === "paused" && why && why !== "the guest suspended itself" && ["critical", `Paused: ${why}`],
    state === "running" && why?.startsWith("I/O error on ") && ["warning", why],
    state === "stopped" && wanted === "running" && ["critical", `Not running: ${why || last_exit || "it has not started yet"}`],
    hasFailedOver(vm) && ["warning", `Failed over from ${taken_from} at ${at(taken_at)}${lost}`],
    exposed && state !== "unknown" && ["warning", `Cannot fail over: ${exposed}`],
    fence_risk && ["warning", `A fail-over is not safe: ${fence_risk}`],
  ]
    .filter(Boolean)
    .map(([severity, text]) => ({ severity, text }));
}

function problemRows(vms, alerts) {
  const firing = alerts.filter((one) => one.state === "firing" && one.labels.vm && !ALERTS_OF_THE_STATE.includes(one.name));
  const rows = [
    ...vms.flatMap((vm) => faultsOf(vm).map((fault) => ({ ...fault, name: vm.name }))),
    ...firing.map(({ name, severity, summary, labels }) => ({
      name: labels.vm,
      severity,
      text: summary.replace(/^the /, "The "),
      isBackup: name.startsWith("NovaCronBackup"),
    })),
  ];
  const sorted = sortByName(rows).sort((a, b) => (b.severity === "critical") - (a.severity === "critical"));
  return sorted.map((row, n) => ({ ...row, id: n }));
}

const COLUMNS = [
  { title: "VM", cell: ({ name }) => link(shortName(name), "machines", name) },
  { title: "Severity", cell: ({ severity }) => badge(severity) },
  { title: "Problem", long: true, cell: ({ name, text, isBackup }) => [withManualLinks(text, { vm: name }), note(isBackup && link("Open its backups", "machines", name, "backups"))] },
];

export function vmProblems({ listed, vms, alerts, headlines }) {
  const rows = problemRows(vms, alerts.alerts ?? []);
  const isComplete = !listed.error && !alerts.error;
  const running = vms.filter((vm) => vm.state === "running").length;
  return [
    headlineBanners(headlines),
    listed.error && errorBanner(listed.error, "The VMs could not be checked."),
    alerts.error && errorBanner(alerts.error, "The alerts could not be checked."),
    rows.length > 0
      ? h("section", { class: "view", key: "problems" }, h("h2", {}, "Problems"), pagedTable("problems", COLUMNS, rows))
      : isComplete && vms.length > 0 && h("p", { class: "banner good", key: "well" }, link(`${running} of ${count(vms.length, "VM")} running`, "machines"), ", and no problem is known."),
  ];
}
