// The plans of a drain, a rebalancing and a shutdown.

import { h } from "./dom.js";
import { bytes, duration, percent, someOf } from "./format.js";
import { table } from "./table.js";
import { badge, note, warning } from "./widgets.js";

const MAX_ROWS = 50;

/** A plan may have thousands of rows, and a dialog cannot turn pages. */
const firstRows = (columns, items, emptyText) => [
  table(columns, items.slice(0, MAX_ROWS), emptyText),
  note(items.length > MAX_ROWS && `and ${items.length - MAX_ROWS} more`),
];

const estimate = ({ seconds_low: low, seconds_high: high }) => (high == null ? "–" : `${duration(low ?? 0)} to ${duration(high)}`);

const DRAIN_COLUMNS = [
  { title: "VM", value: (move) => move.vm },
  { title: "Destination", long: true, cell: (move) => move.node ?? [badge("stays", "failed"), note(move.why)] },
  { title: "Duration", minor: true, cell: estimate },
];

/** Return the names of the VMs and gateways that a drain would leave on the host. */
export const leftByDrain = ({ moves, gateways = [] }) => [
  ...moves.filter((move) => !move.node).map((move) => move.vm),
  ...gateways.filter((one) => !one.node).map((one) => `the gateway of ${one.network}`),
];

const gatewayNote = ({ network, node, why }) => note(`Gateway of ${network}: ${node ?? "stays"}${why && ` (${why})`}`);

const MAX_WARNINGS = 10;

const guestWarnings = (texts = []) => [
  texts.slice(0, MAX_WARNINGS).map((text) => warning(text)),
  note(texts.length > MAX_WARNINGS && `and ${texts.length - MAX_WARNINGS} more warnings, which the command's --dry-run lists`),
];

export function drainPlan(plan) {
  const left = leftByDrain(plan);
  return [
    plan.warning && warning(plan.warning),
    guestWarnings(plan.warnings),
    left.length > 0 && warning(`No other node can take ${someOf(left)}.`),
    firstRows(DRAIN_COLUMNS, plan.moves.toSorted((a, b) => Boolean(a.node) - Boolean(b.node)), "The node has no VMs."),
    plan.gateways?.map(gatewayNote),
  ];
}

const MEASURES = { load: "busy", memory: "of memory" };
const loadChange = (move, side) => note(`${percent(100 * move.before[side])} to ${percent(100 * move.after[side])} ${MEASURES[move.cause] ?? "full"}`);

const REBALANCE_COLUMNS = [
  { title: "VM", value: (move) => move.vm },
  { title: "From", cell: (move) => [move.from_node, loadChange(move, 0)] },
  { title: "To", cell: (move) => [move.to_node, loadChange(move, 1)] },
  { title: "Why", long: true, cell: (move) => move.reason ?? "–" },
  { title: "Sends up to", minor: true, cell: (move) => [bytes(move.bytes), note(!move.live && "while stopped")] },
];

const change = (before, after) => [...new Set([before, after].map((share) => percent(Math.round(100 * share))))].join(" to ");

function describePressure({ load_before: load, pressure }) {
  if (load === null) return "–";
  return pressure === null ? "No PSI" : percent(Math.round(100 * pressure));
}

const LOAD_COLUMNS = [
  { title: "Node", value: (host) => host.node },
  { title: "CPU load", long: true, cell: (host) => (host.load_before === null || host.load_after === null ? ["Unknown", note(host.unknown)] : change(host.load_before, host.load_after)) },
  { title: "Pressure", minor: true, cell: describePressure },
  { title: "Memory used", minor: true, cell: ({ memory_before: before = null, memory_after: after = null }) => (before === null || after === null ? "–" : change(before, after)) },
  { title: "Allocated", minor: true, cell: (host) => change(host.allocated_before, host.allocated_after) },
];

export const rebalancePlan = ({ moves, refused, hosts = [], overloaded = [], warnings }, emptyText) => [
  guestWarnings(warnings),
  firstRows(REBALANCE_COLUMNS, moves, emptyText),
  refused.length > 0 && warning(`Not migrated: ${someOf(refused)}`),
  overloaded.map((text) => warning(text)),
  hosts.length > 0 && firstRows(LOAD_COLUMNS, hosts, ""),
];

export const leftOutWarnings = (nodes) => nodes.map(({ node, why }) => warning(`${node} cannot take part: ${why}`));

const SHUTDOWN_COLUMNS = [
  { title: "Step", value: (vm) => vm.step },
  { title: "VM", value: (vm) => vm.name },
  { title: "Node", value: (vm) => vm.node },
  { title: "Starts at boot", value: (vm) => (vm.autostart === "never" ? "No" : "Yes") },
];

export const shutdownPlan = ({ vms, nodes, unreachable }) => [
  leftOutWarnings(unreachable),
  firstRows(SHUTDOWN_COLUMNS, vms, "No VM is running."),
  h("p", {}, `Then ${nodes.length === 1 ? "this node stops" : "these nodes stop"}: ${someOf(nodes.toSorted())}.`),
];
