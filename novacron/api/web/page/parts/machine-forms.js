// Dialogs that create, edit, migrate, stop and restart a VM.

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
    if (!found) throw new Error(`invalid port mapping ${word}: expected 8080:80 or 0.0.0.0:5353:53/udp`);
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
    hint: "Host port:guest port, for example 2222:22, 0.0.0.0:8080:80",
  }),
  pair(
    select("Display", "display", [["vnc", "VNC"], ["none", "Serial console only"]], vm.display),
    select(
      "Restart policy",
      "restart",
      [["on-failure", "On failure"], ["always", "Always"], ["no", "Never"]],
      vm.restart,
    ),
  ),
];

/** Open the dialog that creates a VM, with the image `chosen` preselected if given. */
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
    !images.length && warning("No images are available. Add one under Images."),
    nameField(),
    pair(select("Image", "image", ofKind("disk"), first), select("ISO", "iso", ofKind("iso"), first)),
    resources({ cpus: 1, memory_bytes: 1024 ** 3 }),
    pair(
      size("Disk size", "disk_bytes", { placeholder: "Same as the image", hint: "Required to install from an ISO" }),
      select("Node", "node", [["", "Automatic"], ...nodeChoices(open)]),
    ),
    field("SSH public keys", "ssh_keys", { tag: "textarea", parse: lines, hint: "One per line" }),
    h(
      "details",
      {},
      h("summary", {}, "More options"),
      behaviour({ publish: [] }),
      failoverFields({}),
      pair(
        select("Firmware", "firmware", [["bios", "BIOS"], ["uefi", "UEFI"]]),
        select("Storage pool", "pool", named(pools), "local"),
      ),
      field("Bridge", "bridge", { placeholder: "None (NAT)" }),
      field("Cloud-init user data", "user_data", { tag: "textarea", parse: (text) => `${text}\n` }),
      pair(select("Kernel", "kernel", ofKind("boot")), select("Initrd", "initrd", ofKind("boot"))),
      field("Kernel command line", "append"),
    ),
    check("Start after creation", "start", true),
  ];
  ask("Create VM", "Create", fields, async ({ node, ...wanted }) => {
    // Omit the default: a node of an older release may not know the setting.
    if (wanted.on_node_loss === "wait") delete wanted.on_node_loss;
    const answer = await post(`${on(node)}/vms`, wanted);
    location.hash = "/machines";
    return answer;
  });
}

export function edit(vm) {
  const medium = vm.disks.some((disk) => disk.kind === "cdrom");
  const fields = [nameField(vm.name), resources(vm), behaviour(vm), medium && check("Eject the ISO", "eject")];
  ask(`Edit ${vm.name}`, "Save", fields, (wanted) => call("PATCH", of(vm), wanted));
}

function forecast(plan) {
  if (!plan.fits) return plan.checks.filter((one) => !one.fits).map((one) => problem(one));
  return facts({
    "Maximum transfer size": bytes(plan.memory_bytes + plan.disk_bytes + plan.snapshot_bytes + plan.image_bytes),
    "Estimated duration": plan.seconds == null ? "unknown" : duration(plan.seconds),
    "Estimated downtime": plan.live && duration(plan.downtime_seconds),
  });
}

export async function move(vm) {
  const { nodes } = await get("/cluster/nodes");
  // A VM reports only its node's name. If several nodes share it, the dry run tells them apart.
  const twins = nodes.filter((node) => node.name === vm.node).length > 1;
  const others = byName(nodes).filter((node) => (twins || node.name !== vm.node) && node.status === "up");
  if (!others.length) throw new Error(`Cannot migrate ${vm.name}: no other node is up`);
  const free = (node) => bytes(node.memory_limit_bytes - node.memory_committed_bytes);
  const choices = others.map((node) => [node.node_id, `${node.name} (${node.address}), ${free(node)} of memory free`]);
  const outlook = h("div", { role: "status" });
  let asked;

  async function foresee(to) {
    update(outlook, note("Checking the destination…"));
    const own = (asked = post(`${of(vm)}/migrate/plan`, { to }).then(forecast, problem));
    const found = await own;
    if (own === asked) update(outlook, found);
  }

  const fields = [
    select("Destination node", "to", choices, null, { onchange: (event) => foresee(event.target.value) }),
    outlook,
    vm.state !== "stopped" && check("Migrate offline (shuts down the VM)", "offline"),
  ];
  ask(`Migrate ${vm.name}`, "Migrate", fields, (wanted) => asked.then(() => post(`${of(vm)}/migrate`, wanted)));
  foresee(choices[0][0]);
}

export const force = () => check("Force: skip the guest shutdown and lose unsaved data", "force");

/** Render a Start, Stop, Restart, Pause or Resume button. */
export function power(vm, verb, look) {
  const title = `${verb} ${vm.name}`;
  const send = (body) => post(`${of(vm)}/${verb.toLowerCase()}`, body);
  const ends = verb === "Stop" || verb === "Restart";
  return action(verb, () => (ends ? ask(title, verb, force(), send) : attempt(send, title)), look);
}
