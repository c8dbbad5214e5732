// What the page's search can find. Beside what finder-matching.js compares, a thing has a `kind`, an `href` and `describe()`.

import { listAddress } from "./address.js";
import { call, path } from "./api.js";
import { nodeStateBadge } from "./capacity.js";
import { count, dateTime, ORDER, sortByName } from "./format.js";
import { isMember, shortName } from "./projects.js";
import { outcomeBadge } from "./task-reports.js";
import { taskTitle } from "./task-table.js";
import { badge } from "./widgets.js";

/** A member searches the chosen project, and everybody else the whole cluster. */
const scope = () => (isMember() ? undefined : {});
const shownName = (name) => (isMember() ? shortName(name) : name);

const vmThing = (vm) => ({
  kind: "VMs",
  name: shownName(vm.name),
  id: vm.id,
  tags: vm.tags,
  addresses: vm.addresses,
  macs: vm.mac_addresses,
  words: isMember() ? [vm.name] : undefined,
  href: path`#/machines/${vm.id}`,
  describe: () => [badge(vm.state), ` on ${vm.node}`],
});

function tagThings(vms) {
  const tagged = Map.groupBy(vms.flatMap((vm) => vm.tags ?? []), (tag) => tag);
  return [...tagged.keys()].sort(ORDER.compare).map((tag) => ({
    kind: "Tags",
    name: tag,
    tags: [tag],
    href: listAddress("machines", { tag }),
    isOfAllProjects: !isMember(),
    describe: () => `List ${count(tagged.get(tag).length, "VM")}`,
  }));
}

async function loadVms() {
  const { vms, elsewhere, nodes } = await call("GET", "/cluster/vms", undefined, scope());
  const all = sortByName([...vms, ...elsewhere]);
  // The VMs of a node that has answered before are listed as it last reported them.
  const missing = nodes.filter((node) => node.status !== "up" && !elsewhere.some((vm) => vm.node === node.name));
  return { things: [...all.map(vmThing), ...tagThings(all)], missing };
}

async function loadHosts() {
  const { nodes } = await call("GET", "/cluster/nodes", undefined, {});
  const things = sortByName(nodes).map((node) => ({
    kind: "Hosts",
    name: node.name,
    id: node.node_id,
    addresses: [node.address],
    href: path`#/overview/${node.node_id}`,
    describe: () => nodeStateBadge(node),
  }));
  return { things, missing: [] };
}

async function loadTasks() {
  const { tasks, elsewhere, missing_nodes: missing } = await call("GET", "/cluster/tasks", undefined, scope());
  const all = [...tasks, ...elsewhere].sort((a, b) => Boolean(a.routine) - Boolean(b.routine) || b.created_at - a.created_at);
  const things = all.map((task) => ({
    kind: "Tasks",
    name: isMember() ? taskTitle(task) : task.title,
    id: task.id,
    words: [task.kind, task.subject, task.started_by, task.outcome],
    href: path`#/tasks/${task.id}`,
    describe: () => [outcomeBadge(task), ` on ${task.node}, ${dateTime(task.created_at)}`, task.started_by && `, by ${task.started_by}`],
  }));
  return { things, missing };
}

/** Return the user's sources, by what they list. Each returns its `things`, and the nodes whose things are `missing`. */
export const sources = () => ({ VMs: loadVms, ...(!isMember() && { hosts: loadHosts }), tasks: loadTasks });
