// Detail view of a VM on any node.

import { listLink } from "../parts/address.js";
import { call, get, getOptional, path, post, prepare, user } from "../parts/api.js";
import { BackupStatus, backupsTab } from "../parts/backup-status.js";
import "../parts/consoles.js";
import { addDisk, formatLimits, limitDisk, moveDisk } from "../parts/disk-forms.js";
import { h } from "../parts/dom.js";
import { exportVm } from "../parts/export.js";
import { editFailover, failoverFacts, recoverButton, releaseNameButton } from "../parts/failover.js";
import { bytes, dateTime, duration, exactSize } from "../parts/format.js";
import { checkbox, confirmChange, nameField, openForm, openOnce, showResult, sizeField } from "../parts/forms.js";
import { nextSnapshotName } from "../parts/free-names.js";
import { loadUsage, usageGraphs } from "../parts/graph.js";
import { changeFirmware, changeIso, describeSize, editHardware, freeDrive, hardwareFacts, insertIso } from "../parts/hardware-forms.js";
import { runRequest } from "../parts/notices.js";
import { chooseProject, DEFAULT_PROJECT, isMember, qualifiedName, shortName } from "../parts/projects.js";
import { VmCopies } from "../parts/site-status.js";
import { importProgress } from "../parts/source-import.js";
import { spaceText, spaceWarning } from "../parts/space-costs.js";
import { deleteButton } from "../parts/vm-deletion.js";
import { canCreateImage, createImage } from "../parts/templates.js";
import { cloneVm, editVm, formatPorts, migrateVm, powerButton, shownVm, stateBadge } from "../parts/vm-forms.js";
import { hasFirewall, networkTab, nicNetwork } from "../parts/vm-network.js";
import { freezingFacts, hasFreezeSettings } from "../parts/vm-freezing.js";
import { placementFacts } from "../parts/vm-policies.js";
import { brokenPromiseWarnings, promisesCard } from "../parts/vm-promises.js";
import { canRebuild, rebuildVm } from "../parts/vm-rebuild.js";
import { table } from "../parts/table.js";
import { loadVmTasks, vmTasks } from "../parts/task-table.js";
import { actionButton, card, empty, errorBanner, facts, filesLink, grid, heading, link, list, note, row, warning } from "../parts/widgets.js";

function vmActions(vm) {
  if (vm.stranded) return [recoverButton(vm), releaseNameButton(vm)];
  const runs = vm.state !== "stopped";
  return [
    runs ? powerButton(vm, "Stop") : powerButton(vm, "Start", "primary"),
    vm.state === "paused" && powerButton(vm, "Resume", "primary"),
    vm.state === "running" && [powerButton(vm, "Restart"), powerButton(vm, "Pause")],
    actionButton("Migrate", () => openOnce(() => migrateVm(vm))),
    actionButton("Edit", () => editVm(vm)),
    actionButton("Devices", () => editHardware(vm)),
    !runs && actionButton("Firmware", () => changeFirmware(vm)),
    actionButton("Fail-over", () => openOnce(() => editFailover(vm))),
    actionButton("Clone", () => cloneVm(vm)),
    canCreateImage(vm) && actionButton("Create image", () => openOnce(() => createImage(vm))),
    canRebuild(vm) && actionButton("Rebuild", () => openOnce(() => rebuildVm(vm))),
    actionButton("Export", () => exportVm(vm)),
    deleteButton(vm),
  ];
}

const ejectButton = (vm, drive) => actionButton("Eject", () => runRequest(() => changeIso(vm, drive.name, {}), `Eject ${drive.name}`));
const isoName = (vm, drive) => shortName(vm.images?.find((one) => one.id === drive.image)?.name);

function storageFacts(vm) {
  const disks = vm.disks.filter((disk) => disk.kind === "disk");
  const loaded = vm.disks.filter((disk) => disk.kind === "cdrom" && disk.image);
  return {
    Disks: disks.map((disk) => `${disk.name} (${bytes(disk.size_bytes)} in ${disk.pool})`).join(", ") || (!vm.stranded && "None"),
    ISO: loaded.length > 0 && loaded.map((drive) => row(isoName(vm, drive) ?? drive.name, !vm.stranded && ejectButton(vm, drive))),
  };
}

/** Render the size that the guest has, and any other that waits for a restart. */
function sizeFact({ cpus, memory_bytes, running_cpus, running_memory_bytes, accelerator }) {
  const pending = describeSize(running_cpus && cpus, running_memory_bytes && memory_bytes);
  return [describeSize(running_cpus ?? cpus, running_memory_bytes ?? memory_bytes), accelerator === "tcg" && ", emulated", note(pending && `${pending} at the next start`)];
}

const hostLink = ({ node }) => (isMember() ? node : link(node, "overview", node));

const stateCard = (vm) =>
  card(
    "State",
    facts({
      Now: [stateBadge(vm), vm.state !== "unknown" && vm.uptime_seconds > 0 && ` for ${duration(vm.uptime_seconds)}`, " on ", hostLink(vm)],
      "Last exit": vm.last_exit,
      Size: sizeFact(vm),
      Addresses: vm.addresses.length > 0 && list(vm.addresses),
      "Published ports": formatPorts(vm),
      Tags: vm.tags?.length > 0 && list(vm.tags.map((tag) => listLink(tag, "machines", { tag }))),
      Project: vm.project !== DEFAULT_PROJECT && vm.project,
    }),
  );

const summaryTab = (vm, { usage, copies }) => [
  grid(stateCard(vm), promisesCard(vm)),
  usageGraphs("Resource usage", usage, { vm }),
  h(
    "div",
    { class: "grid", key: "details" },
    card("Fail-over and replication", failoverFacts(vm)),
    card("Start and placement", placementFacts(vm)),
    card(
      "VM",
      facts({
        Description: vm.description && h("span", { class: "lines" }, vm.description),
        Protection: vm.protect && !vm.promises && "The VM and its disks cannot be deleted",
        "Created by apply file": vm.managed_by,
        Image: shortName(vm.image),
        Created: dateTime(vm.created_at),
        ID: vm.id,
      }),
    ),
    card(
      "Hardware",
      facts({
        ...storageFacts(vm),
        Network: vm.nics.map((nic) => `${nicNetwork(nic)} (${nic.mac})`).join(", "),
        ...hardwareFacts(vm),
      }),
    ),
    hasFreezeSettings(vm) && card("Freezing file systems", freezingFacts(vm)),
    copies.render(vm),
  ),
];

function consoleTab(vm, tag) {
  if (user.role === "viewer") return empty("Consoles require the operator role.");
  if (vm.stranded) return empty(`The VM's node ${vm.node} is down.`);
  if (tag === "guest-screen" && vm.display === "none") {
    return empty("This VM has no display. Enable one under Edit, then restart the VM.");
  }
  return vm.started_at ? h(tag, { vm: vm.id }) : empty("The VM is not running.");
}

// Colours, cursor movements and window titles, then the other control characters but tabs and newlines.
const TERMINAL_CODES = /\x1b(\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(\x07|\x1b\\)|[ -/]*[0-~])|[\0-\x08\x0b-\x1f\x7f]/g;

function logTab(vm, { log }) {
  if (!log) return empty(user.role === "viewer" ? "The console log requires the operator role." : `The VM's node ${vm.node} is down.`);
  if (log.error) return errorBanner(log.error);
  const text = log.text.replace(TERMINAL_CODES, "");
  if (!text.trim()) return empty("The guest has written nothing to its serial console.");
  return [note("The last 64 KiB of the serial console, also from earlier boots"), h("div", { class: "console-log", tabindex: 0, role: "region", "aria-label": "Console log" }, h("pre", {}, text))];
}

async function showCloudInit(vm) {
  const { ssh_keys, user_data } = await get(path`/vms/${vm.id}/cloud-init`);
  const section = (title, text) => [h("strong", {}, title), text ? h("pre", {}, text) : note("None")];
  showResult(`Cloud-init of ${vm.name}`, [section("SSH public keys", ssh_keys.join("\n")), section("User data", user_data)]);
}

function snapshotsTab(vm) {
  const take = () =>
    openForm(
      `Snapshot of ${vm.name}`,
      "Take snapshot",
      [
        nameField(nextSnapshotName(vm.snapshots)),
        vm.started_at && checkbox("Include memory", "memory", true),
        spaceWarning(vm.disks, (amount) => `The snapshot takes ${amount}, the full size of its disks, until it is deleted.`),
      ],
      (request) => post(path`/vms/${vm.id}/snapshots`, request),
    );
  const kept = spaceText(vm.disks, (amount) => ` Until then, they keep ${amount}.`);
  function restore({ name }) {
    const trashed = `${vm.name} returns to this snapshot. Its present disks move to the trash, and are lost when the entry expires.${kept}`;
    const discarded = `${vm.name} returns to this snapshot. Its present state is lost at once, with any disks that were added since. This cannot be undone.`;
    const effect = h("p", { role: "status" }, trashed);
    const discard = checkbox("Discard the present state, without the trash", "discard");
    discard.onchange = ({ target }) => (effect.textContent = target.checked ? discarded : trashed);
    const changeOf = (choice) => prepare("POST", choice.discard ? path`/vms/${vm.id}/revert` : path`/vms/${vm.id}/restore`, { snapshot: name });
    confirmChange(`Restore ${name}`, "Restore", [effect, discard], changeOf);
  }
  const remove = ({ name }) =>
    confirmChange(`Delete ${name}`, "Delete", "The snapshot will be permanently deleted. The VM is not affected.", () =>
      prepare("DELETE", path`/vms/${vm.id}/snapshots/${name}`),
    );
  const columns = [
    { title: "Name", cell: (one) => [one.name, note(one.current && "Current snapshot")] },
    { title: "Created", minor: true, cell: (one) => dateTime(one.created_at) },
    { title: "Contents", minor: true, cell: (one) => (one.memory ? "disks and memory" : "disks") },
    { title: "Size", cell: (one) => bytes(one.size_bytes) },
    {
      end: true,
      cell: (one) => [filesLink("snapshot", vm.id, one.name), actionButton("Restore", () => restore(one)), actionButton("Clone", () => cloneVm(vm, one.name)), canCreateImage(vm) && actionButton("Create image", () => openOnce(() => createImage(vm, one.name))), actionButton("Delete", () => remove(one))],
    },
  ];
  return [row(actionButton("Take snapshot", take, "primary")), table(columns, vm.snapshots, "No snapshots yet.")];
}

function disksTab(vm) {
  const sized = (value) => sizeField("Size", "size_bytes", { value, required: true });
  const add = () => openOnce(() => addDisk(vm));
  const insert = (drive) => openOnce(() => insertIso(vm, drive));
  const otherButtons = (disk) =>
    disk.kind === "seed"
      ? actionButton("Show", () => openOnce(() => showCloudInit(vm)))
      : [actionButton("Insert ISO", () => insert(disk.name)), disk.image && ejectButton(vm, disk)];
  const addDrive = !vm.started_at && freeDrive(vm) && actionButton("Add CD-ROM", () => insert(freeDrive(vm)));
  const grow = (disk) =>
    openForm(`Grow ${disk.name}`, "Grow", sized(exactSize(disk.size_bytes)), (request) => call("PATCH", path`/vms/${vm.id}/disks/${disk.name}`, request));
  const remove = (disk) =>
    confirmChange(`Delete ${disk.name}`, "Delete", `The disk moves to the trash, and its data is lost when the entry expires.${spaceText([disk], (amount) => ` Until then, it keeps ${amount}.`)}`, () =>
      prepare("DELETE", path`/vms/${vm.id}/disks/${disk.name}`),
    );
  const columns = [
    { title: "Name", cell: (disk) => [disk.name, note(disk.serial && `Serial number: ${disk.serial}`), note(formatLimits(disk) && `Limit: ${formatLimits(disk)}`)] },
    { title: "Kind", minor: true, cell: (disk) => [disk.kind, note(disk.kind === "cdrom" ? (disk.image ? isoName(vm, disk) : "empty") : disk.kind === "seed" ? "cloud-init" : disk.bus)] },
    { title: "Pool", minor: true, value: (disk) => disk.pool },
    { title: "Size", cell: (disk) => bytes(disk.size_bytes) },
    { title: "Pool space used", minor: true, cell: (disk) => (vm.stranded ? "–" : bytes(disk.used_bytes)) },
    {
      end: true,
      cell: (disk) =>
        disk.kind !== "disk" ? otherButtons(disk) : [
          actionButton("Grow", () => grow(disk)),
          actionButton("Move", () => openOnce(() => moveDisk(vm, disk))),
          actionButton("Limit", () => limitDisk(vm, disk)),
          !vm.protect && actionButton("Delete", () => remove(disk)),
        ],
    },
  ];
  return [row(actionButton("Add disk", add, "primary"), addDrive), table(columns, vm.disks, "No disks.")];
}

const WHOLE_ID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

const TABS = {
  Summary: summaryTab,
  Console: (vm) => consoleTab(vm, "serial-console"),
  Screen: (vm) => consoleTab(vm, "guest-screen"),
  Log: logTab,
  Snapshots: snapshotsTab,
  Backups: backupsTab,
  Disks: disksTab,
  Network: networkTab,
  History: (vm, { tasks }) => vmTasks(tasks),
};

const OPERATORS_TABS = ["Console", "Screen", "Log"];
const offeredTabs = () => Object.keys(TABS).filter((name) => user.role !== "viewer" || !OPERATORS_TABS.includes(name));

export default (id, requestedTab) => {
  const tab = Object.keys(TABS).find((name) => name.toLowerCase() === requestedTab) ?? "Summary";
  const tabLink = (name) =>
    h("a", { href: path`#/machines/${id}/${name.toLowerCase()}`, "aria-current": name === tab && "page" }, name);
  const reference = WHOLE_ID.test(id) ? id : qualifiedName(id);
  const address = location.hash;
  const copies = new VmCopies();
  let backups;
  return {
    title: "VM",
    async load() {
      const [found, usage] = await Promise.all([get(path`/vms/${reference}`), tab === "Summary" && loadUsage(path`/vms/${reference}`)]);
      const vm = shownVm(found);
      // A link may lead into another project, where the user's role and the meaning of names differ.
      if (user.project && vm.project !== user.project && location.hash === address) chooseProject(vm.project);
      this.title = vm.name;
      const firewall = tab === "Network" && hasFirewall(vm) && (await getOptional(path`/vms/${vm.id}/firewall`));
      const log = tab === "Log" && user.role !== "viewer" && !vm.stranded && (await getOptional(path`/vms/${vm.id}/log`));
      if (tab === "Backups") await (backups ??= new BackupStatus(vm.id)).poll(vm.tags);
      if (tab === "Summary") copies.poll();
      const tasks = tab === "History" && (await loadVmTasks(vm));
      return { vm, tasks, usage, firewall, log, backups, copies };
    },
    render: ({ vm, ...details }) => [
      heading([vm.name, stateBadge(vm), note(`on ${vm.node}`)], vmActions(vm)),
      [
        vm.why,
        // A node of release 290191266 reports no promises.
        vm.exposed && !vm.promises && !vm.stranded && `The VM cannot fail over now: ${vm.exposed}`,
        vm.pending_rollback,
        vm.cpu_warning,
        vm.cpu_shares_warning,
        vm.io_threads_warning,
        vm.ejection_warning,
        vm.password_in_seed && "The seed still has the password. It leaves once the guest has run for an hour without a reboot.",
        vm.secure_boot_warning,
        vm.confinement_warning,
        vm.live_restore && `A live restore is copying the disks. ${vm.live_restore.problem}`,
        vm.restart_needed && "Some changes take effect at the next start.",
      ].map(
        (text) => text && warning(text),
      ),
      tab === "Summary" ? importProgress(vm) : brokenPromiseWarnings(vm),
      h("nav", { class: "tabs", "aria-label": "VM" }, offeredTabs().map(tabLink)),
      // Its backups can be restored elsewhere; all else needs its node.
      vm.stranded && tab !== "Backups" ? h("div", { class: "view unreachable" }, TABS[tab](vm, details)) : TABS[tab](vm, details),
    ],
  };
};
