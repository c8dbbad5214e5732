// The dialogs that make, change and move a machine.

import { call, get, on, path, post } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h, update } from "./dom.js";
import { failoverFields } from "./failover.js";
import { byName, bytes, duration, exactSize } from "./format.js";
import { ask, check, field, nameField, select, size } from "./forms.js";
import { attempt } from "./notices.js";
import { action, facts, note, problem, warning } from "./widgets.js";

export const of = (vm) => path`/vms/${vm.id}`;
const pair = (...fields) => h("div", { class: "pair" }, fields);

function parsePorts(text) {
  return text.split(/[\s,;]+/).filter(Boolean).map((word) => {
    const found = /^(?:\[?(.+?)\]?:)?(\d+):(\d+)(?:\/(tcp|udp))?$/.exec(word.toLowerCase());
    if (!found) throw new Error(`${word} is not of the form 8080:80 or 0.0.0.0:5353:53/udp`);
    const [, host_address, host, guest, protocol] = found;
    return { host_address, host_port: Number(host), guest_port: Number(guest), protocol };
  });
}

export const ports = (vm) =>
  vm.publish.map((one) => `${one.host_address}:${one.host_port}:${one.guest_port}/${one.protocol}`).join(", ");

const resources = (vm) =>
  pair(
    field("vCPUs", "cpus", { type: "number", min: 1, value: vm.cpus, parse: Number }),
    size("Memory", "memory_bytes", { value: exactSize(vm.memory_bytes) }),
  );

const behaviour = (vm) => [
  field("Published ports", "publish", {
    value: ports(vm),
    parse: parsePorts,
    blank: [],
    hint: "Port of the host, then of the guest: 2222:22, 0.0.0.0:8080:80",
  }),
  pair(
    select("Screen", "display", [["vnc", "Yes"], ["none", "Serial console only"]], vm.display),
    select(
      "Restart when it ends",
      "restart",
      [["on-failure", "After a failure"], ["always", "Always"], ["no", "Never"]],
      vm.restart,
    ),
  ),
];

/** `chosen` is the image to begin with, if any. */
export async function create(chosen) {
  const [{ images }, { nodes }, { pools }] = await Promise.all(
    ["/cluster/images", "/cluster/nodes", "/pools"].map(get),
  );
  const named = (things) => things.map(({ name }) => [name, name]);
  const ofKind = (kind) => [
    ["", "None"],
    ...images.filter((image) => image.kind === kind).map(({ reference }) => [reference, reference]),
  ];
  const first = (chosen ?? images.find((image) => image.kind !== "boot"))?.reference;
  const open = nodes.filter((node) => node.status === "up" && !node.cordoned);
  const lines = (text) => text.split(/\s*\n\s*/);
  const fields = [
    !images.length && warning("There is no image to start a machine from. Add one under Images."),
    nameField(),
    pair(select("Image", "image", ofKind("disk"), first), select("Installation medium", "iso", ofKind("iso"), first)),
    resources({ cpus: 1, memory_bytes: 1024 ** 3 }),
    pair(
      size("Disk", "disk_bytes", { placeholder: "As the image", hint: "Give a size to install from a medium" }),
      select("Node", "node", [["", "The best one"], ...nodeChoices(open)]),
    ),
    field("SSH public keys", "ssh_keys", { tag: "textarea", parse: lines, hint: "One on each line" }),
    h(
      "details",
      {},
      h("summary", {}, "More options"),
      behaviour({ publish: [] }),
      failoverFields({}),
      pair(
        select("Firmware", "firmware", [["bios", "BIOS"], ["uefi", "UEFI"]]),
        select("Pool", "pool", named(pools), "local"),
      ),
      field("Bridge", "bridge", { placeholder: "None: a network behind the host" }),
      field("User data for cloud-init", "user_data", { tag: "textarea", parse: (text) => `${text}\n` }),
      pair(select("Kernel", "kernel", ofKind("boot")), select("Initial file system", "initrd", ofKind("boot"))),
      field("Kernel command line", "append"),
    ),
    check("Start it now", "start", true),
  ];
  ask("Create machine", "Create", fields, async ({ node, ...wanted }) => {
    // The default; a node of an older release may not know the setting.
    if (wanted.on_node_loss === "wait") delete wanted.on_node_loss;
    const answer = await post(`${on(node)}/vms`, wanted);
    location.hash = "/machines";
    return answer;
  });
}

export function edit(vm) {
  const medium = vm.disks.some((disk) => disk.kind === "cdrom");
  const fields = [nameField(vm.name), resources(vm), behaviour(vm), medium && check("Eject the medium", "eject")];
  ask(`Edit ${vm.name}`, "Save", fields, (wanted) => call("PATCH", of(vm), wanted));
}

function forecast(plan) {
  if (!plan.fits) return plan.checks.filter((one) => !one.fits).map((one) => problem(one));
  return facts({
    "To send, at most": bytes(plan.memory_bytes + plan.disk_bytes + plan.snapshot_bytes + plan.image_bytes),
    "Takes about": plan.seconds == null ? "unknown" : duration(plan.seconds),
    "Stands still for": plan.live && duration(plan.downtime_seconds),
  });
}

export async function move(vm) {
  const { nodes } = await get("/cluster/nodes");
  // A machine tells only the name of its node. Where several have that name, the forecast tells them apart.
  const twins = nodes.filter((node) => node.name === vm.node).length > 1;
  const others = byName(nodes).filter((node) => (twins || node.name !== vm.node) && node.status === "up");
  if (!others.length) throw new Error(`${vm.name} cannot move: no other node is up`);
  const free = (node) => bytes(node.memory_limit_bytes - node.memory_committed_bytes);
  const choices = others.map((node) => [node.node_id, `${node.name} (${node.address}), ${free(node)} of memory free`]);
  const outlook = h("div", { role: "status" });
  let asked;

  async function foresee(to) {
    update(outlook, note("Checking whether it fits there…"));
    const own = (asked = post(`${of(vm)}/migrate/plan`, { to }).then(forecast, problem));
    const found = await own;
    if (own === asked) update(outlook, found);
  }

  const fields = [
    select("To node", "to", choices, null, { onchange: (event) => foresee(event.target.value) }),
    outlook,
    vm.state !== "stopped" && check("Shut it down for the move", "offline"),
  ];
  ask(`Move ${vm.name}`, "Move", fields, (wanted) => asked.then(() => post(`${of(vm)}/migrate`, wanted)));
  foresee(choices[0][0]);
}

export const force = () => check("At once, without asking the guest: what it has not saved is lost", "force");

/** The button for Start, Stop, Restart, Pause or Resume. */
export function power(vm, verb, look) {
  const title = `${verb} ${vm.name}`;
  const send = (body) => post(`${of(vm)}/${verb.toLowerCase()}`, body);
  const ends = verb === "Stop" || verb === "Restart";
  return action(verb, () => (ends ? ask(title, verb, force(), send) : attempt(send, title)), look);
}
