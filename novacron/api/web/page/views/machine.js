// One machine, on whichever node it is.

import { call, get, getOptional, path, post, user } from "../parts/api.js";
import "../parts/consoles.js";
import { h } from "../parts/dom.js";
import { exportVm } from "../parts/export.js";
import { editFailover, failoverFacts, recoverButton } from "../parts/failover.js";
import { bytes, duration, exactSize, moment } from "../parts/format.js";
import { ask, check, confirm, nameField, prepare, size } from "../parts/forms.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { edit, move, of, ports, power } from "../parts/machine-forms.js";
import { table } from "../parts/table.js";
import { action, badge, card, empty, facts, grid, heading, note, row, warning } from "../parts/widgets.js";

function actions(vm) {
  if (vm.stranded) return recoverButton(vm);
  const clone = () =>
    ask(`Clone ${vm.name}`, "Clone", [nameField(`${vm.name}-2`), check("Start it now", "start")], (wanted) =>
      post(`${of(vm)}/clone`, wanted),
    );
  const runs = vm.state !== "stopped";
  const loss = `${runs ? "It is switched off at once. " : ""}Its disks and snapshots are lost for good.`;
  async function remove() {
    const answer = await call("DELETE", `${of(vm)}?force=${runs}`);
    location.hash = "/machines";
    return answer;
  }
  return [
    runs ? power(vm, "Stop") : power(vm, "Start", "primary"),
    vm.state === "paused" && power(vm, "Resume", "primary"),
    vm.state === "running" && [power(vm, "Restart"), power(vm, "Pause")],
    action("Move", () => prepare(() => move(vm))),
    action("Edit", () => edit(vm)),
    action("Fail-over", () => editFailover(vm)),
    action("Clone", clone),
    action("Export", () => exportVm(vm)),
    action("Delete", () => confirm(`Delete ${vm.name}`, "Delete", loss, remove)),
  ];
}

const summary = (vm, usage, forecast) => [
  grid(
    card(
      "Machine",
      facts({
        Node: vm.node,
        Image: vm.image,
        "Up for": vm.uptime_seconds && duration(vm.uptime_seconds),
        "Last end": vm.last_exit,
        Created: moment(vm.created_at),
        Id: vm.id,
      }),
    ),
    card(
      "Hardware",
      facts({
        vCPUs: `${vm.cpus}${vm.accelerator === "tcg" ? ", emulated" : ""}`,
        Memory: bytes(vm.memory_bytes),
        Firmware: vm.firmware.toUpperCase(),
        Network: vm.nics.map((nic) => `${nic.bridge ?? "behind the host"} (${nic.mac})`).join(", "),
        Addresses: vm.addresses.join(", "),
        "Published ports": ports(vm),
      }),
    ),
    card("Fail-over and replication", failoverFacts(vm, forecast.nodes)),
  ),
  usageGraphs("Load", usage, { vm }),
];

function look(vm, tag) {
  if (user.role === "viewer") return empty("Consoles need a token with the role operator.");
  if (vm.stranded) return empty(`Its node ${vm.node} is down.`);
  if (tag === "guest-screen" && vm.display === "none") {
    return empty("This machine has no screen. Give it one under Edit, then start it again.");
  }
  return vm.pid ? h(tag, { vm: vm.id }) : empty("The machine does not run.");
}

function snapshots(vm) {
  const take = () =>
    ask(
      `Snapshot of ${vm.name}`,
      "Take snapshot",
      [nameField(`snapshot-${vm.snapshots.length + 1}`), vm.pid && check("With its memory", "memory", true)],
      (wanted) => post(`${of(vm)}/snapshots`, wanted),
    );
  const restore = ({ name }) =>
    confirm(`Restore ${name}`, "Restore", `What ${vm.name} has written since is lost.`, () =>
      post(`${of(vm)}/restore`, { snapshot: name }),
    );
  const remove = ({ name }) =>
    confirm(`Delete ${name}`, "Delete", "The snapshot is lost; the machine stays as it is.", () =>
      call("DELETE", path`/vms/${vm.id}/snapshots/${name}`),
    );
  const columns = [
    { title: "Name", cell: (one) => [one.name, note(one.current && "The disks stand on it")] },
    { title: "Taken", minor: true, cell: (one) => moment(one.created_at) },
    { title: "Holds", minor: true, cell: (one) => (one.memory ? "disks and memory" : "disks") },
    { title: "Size", cell: (one) => bytes(one.size_bytes) },
    { end: true, cell: (one) => [action("Restore", () => restore(one)), action("Delete", () => remove(one))] },
  ];
  return [row(action("Take snapshot", take, "primary")), table(columns, vm.snapshots, "No snapshots yet.")];
}

function disks(vm) {
  const sized = (value) => size("Size", "size_bytes", { value, required: true });
  const send = (method, disk, body) => call(method, path`/vms/${vm.id}/disks/${disk.name}`, body);
  const add = () =>
    ask("Add disk", "Add", [nameField("data"), sized("10 GiB")], (wanted) => post(`${of(vm)}/disks`, wanted));
  const grow = (disk) =>
    ask(`Grow ${disk.name}`, "Grow", sized(exactSize(disk.size_bytes)), (wanted) => send("PATCH", disk, wanted));
  const remove = (disk) =>
    confirm(`Delete ${disk.name}`, "Delete", "All that is on the disk is lost.", () => send("DELETE", disk));
  const columns = [
    { title: "Name", value: (disk) => disk.name },
    { title: "Kind", minor: true, value: (disk) => disk.kind },
    { title: "Pool", minor: true, value: (disk) => disk.pool },
    { title: "Size", cell: (disk) => bytes(disk.size_bytes) },
    { title: "Used in the pool", minor: true, cell: (disk) => bytes(disk.used_bytes) },
    {
      end: true,
      cell: (disk) => disk.kind === "disk" && [action("Grow", () => grow(disk)), action("Delete", () => remove(disk))],
    },
  ];
  return [row(action("Add disk", add, "primary")), table(columns, vm.disks, "No disks.")];
}

const TABS = {
  Summary: summary,
  Console: (vm) => look(vm, "serial-console"),
  Screen: (vm) => look(vm, "guest-screen"),
  Snapshots: snapshots,
  Disks: disks,
};

export default (id, asked) => {
  const tab = Object.keys(TABS).find((name) => name.toLowerCase() === asked) ?? "Summary";
  const tabLink = (name) =>
    h("a", { href: path`#/machines/${id}/${name.toLowerCase()}`, "aria-current": name === tab && "page" }, name);
  return {
    title: "Machine",
    async load() {
      const loaded = await Promise.all([get(of({ id })), tab === "Summary" && loadUsage(of({ id }))]);
      const [vm] = loaded;
      this.title = vm.name;
      const failsOver = tab === "Summary" && vm.on_node_loss === "restart";
      return [...loaded, failsOver ? await getOptional("/cluster/forecast") : {}];
    },
    render: ([vm, usage, forecast]) => [
      heading([vm.name, badge(vm.state), note(`on ${vm.node}`)], actions(vm)),
      [
        vm.why,
        vm.exposed && !vm.stranded && `It would not fail over now: ${vm.exposed}`,
        vm.pending_rollback,
        vm.restart_needed && "Some changes wait for the next start.",
      ].map(
        (text) => text && warning(text),
      ),
      h("nav", { class: "tabs", "aria-label": "Machine" }, Object.keys(TABS).map(tabLink)),
      TABS[tab](vm, usage, forecast),
    ],
  };
};
