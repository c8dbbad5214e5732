// Dialogs that create, edit, clone, migrate, stop and restart a VM.

import { call, get, getOptional, nodePrefix, path, post, prepare, user } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { passwordFields, windowsPasswordField, withPasswordInUserData } from "./console-password.js";
import { h, update } from "./dom.js";
import { failoverVerdict, nodeLossField, replicationField, withPageRemedy } from "./failover.js";
import { bytes, duration, exactSize, isCrash, parseList, sortByName } from "./format.js";
import { checkbox, confirmChange, field, nameField, openForm, openOnce, pair, readFormValues, select, sizeField, tagsField } from "./forms.js";
import { cloneName } from "./free-names.js";
import { describeSize, newHardwareFields, osField } from "./hardware-forms.js";
import { withCommands } from "./manual.js";
import { addressField, networkChoices } from "./network-forms.js";
import { openNotification, runRequest } from "./notices.js";
import { poolChoices } from "./pool-choices.js";
import { allows, defaultPool, imageChoice, loadProjects, projectNames, projectOf, projectRecord, qualifiedName, shortName, targetProject } from "./projects.js";
import { quotaLeft } from "./quota.js";
import { mapFields } from "./site-protection-forms.js";
import { spaceWarning } from "./space-costs.js";
import { chosenDefaults, describeDefaults, followImage } from "./templates.js";
import { defaultNetwork, installerDiskBytes, parseDiskSize } from "./vm-defaults.js";
import { autostartField, placementFields, protectCheckbox, withoutUnchanged } from "./vm-policies.js";
import { actionButton, badge, button, errorBanner, facts, note, row, warning } from "./widgets.js";

const TYPING_PAUSE_MS = 800;
const MAX_SUGGESTED_LANS = 3;

/** Return a VM with the name that it has in the chosen project. */
export function shownVm(vm) {
  const crashed = vm.state === "stopped" && isCrash(vm.last_exit);
  return { ...vm, name: shortName(vm.name), full_name: vm.name, project: projectOf(vm.name), crashed, why: vm.why || (crashed && vm.last_exit) };
}

export const stateBadge = (vm) => badge(vm.state, vm.crashed ? "failed" : vm.state);

function parsePorts(text) {
  return parseList(text).map((word) => {
    const found = /^(?:\[?(.+?)\]?:)?(\d+):(\d+)(?:\/(tcp|udp))?$/.exec(word.toLowerCase());
    if (!found) throw new Error(`invalid port mapping ${word}: expected 8080:80 or 0.0.0.0:5353:53/udp`);
    const [, host_address, host, guest, protocol] = found;
    return { host_address, host_port: Number(host), guest_port: Number(guest), protocol };
  });
}

export const formatPorts = (vm) =>
  vm.publish.map((one) => `${one.host_address}:${one.host_port}:${one.guest_port}/${one.protocol}`).join(", ");

const resourceFields = (vm, ...more) =>
  pair(
    field("vCPUs", "cpus", { type: "number", min: 1, value: vm.cpus, parse: Number }),
    sizeField("Memory", "memory_bytes", { value: exactSize(vm.memory_bytes) }),
    more,
  );

// An empty field is sent only to clear a maximum: a node of an older release has neither setting.
const maximaFields = ({ max_cpus, max_memory_bytes }) => {
  const common = (value) => ({ placeholder: "None", hint: "The VM can grow to this without a restart", blank: value ? 0 : undefined });
  return pair(
    field("Maximum vCPUs", "max_cpus", { type: "number", min: 0, value: max_cpus || "", parse: Number, ...common(max_cpus) }),
    sizeField("Maximum memory", "max_memory_bytes", { value: max_memory_bytes ? exactSize(max_memory_bytes) : "", ...common(max_memory_bytes) }),
  );
};

const behaviourFields = (vm) => [
  (vm.publish.length > 0 || allows(vm.project, "ports")) &&
    field("Published ports", "publish", {
      value: formatPorts(vm),
      parse: parsePorts,
      blank: [],
      hint: "Host port:guest port, for example 2222:22, 0.0.0.0:8080:80",
    }),
  pair(
    select("Display", "display", [...(vm.display ? [] : [["", "Automatic: VNC with an ISO"]]), ["vnc", "VNC"], ["none", "Serial console only"]], vm.display),
    select(
      "Restart policy",
      "restart",
      [["on-failure", "On failure"], ["always", "Always"], ["no", "Never"]],
      vm.restart,
    ),
  ),
];

// An empty field is sent only to clear a value: a node of an older release has neither setting.
const noteFields = ({ tags, description }) => [
  tagsField(tags, { blank: tags?.length ? [] : undefined, hint: "For example prod, web" }),
  field("Description", "description", { tag: "textarea", rows: 2, blank: description ? "" : undefined }, description),
];

const loopbackCheckbox = (checked) => checkbox("Let the guest reach the host's loopback (user network)", "host_loopback", checked);

function projectNote(project) {
  const left = projectRecord(project) && quotaLeft(projectRecord(project));
  const where = (user.project || projectNames().length > 1) && `In project ${project}.`;
  return note([where, left && `Left of the quota: ${left}.`].filter(Boolean).join(" "));
}

/** Name the project of each selected image and network. After `shop_web`, a bare name would be one of shop. */
function withOwners(entered, images) {
  const owned = (text, name) => (text.includes("_") ? text : `${projectOf(name)}_${text}`);
  const ofImage = (text) => {
    const image = images.find((one) => imageChoice(one)[0] === text);
    return image ? owned(text, image.name) : text;
  };
  const ofNetwork = (text) => (text === "user" ? text : owned(text, text));
  const rules = { image: ofImage, iso: ofImage, kernel: ofImage, initrd: ofImage, network: ofNetwork, network2: ofNetwork };
  rules.extra_isos = (texts) => texts.map(ofImage);
  return Object.fromEntries(Object.entries(entered).map(([key, value]) => [key, value && rules[key] ? rules[key](value) : value]));
}

/** The fields of a new VM that decide on its fail-over. The others, such as its password, stay in the browser until it is created. */
const FAILOVER_FIELDS = ["name", "image", "iso", "extra_isos", "kernel", "initrd", "disk_bytes", "pool", "cpus", "memory_bytes", "on_node_loss", "replicate_seconds", "start"];

/** Warn that the network chosen in `form` hides the VM behind NAT, although `choices` has a lan. */
function natWarning(form, networks, choices) {
  const { network, bridge } = form.elements;
  const lans = networks.filter((one) => one.kind === "lan" && choices.some(([value]) => value === qualifiedName(one.name)));
  if (network?.value !== "user" || bridge?.value.trim() || !lans.length) return [];
  const use = ({ name }) => () => {
    network.value = qualifiedName(name);
    network.focus();
    network.dispatchEvent(new Event("change", { bubbles: true }));
  };
  const buttons = lans.slice(0, MAX_SUGGESTED_LANS).map((lan) => button(`Use network ${shortName(lan.name)}`, use(lan)));
  return h("div", { class: "banner warn" }, "The VM will be behind NAT: your LAN can reach only its published ports.", row(buttons));
}

/** An image and an ISO are rarely meant together, so choosing one clears the other, if that was only preselected. */
function clearPreselection({ elements: { image, iso } }) {
  let preselected = [image, iso].find((one) => one.value);
  for (const one of [image, iso]) {
    one.addEventListener("change", () => {
      if (preselected && preselected !== one) preselected.value = "";
      preselected = null;
    });
  }
}

/** Open the dialog that creates a VM, with the image `chosen` preselected if given. */
export async function createVm(chosen) {
  const project = targetProject();
  const [{ images }, { nodes }, { pools }, { networks }] = await Promise.all([
    get("/cluster/images"),
    get("/cluster/nodes"),
    get("/pools"),
    get("/networks"),
    loadProjects().catch(() => {}),
  ]);
  // A faulty catalog file must not prevent creating a VM from a stored image.
  const { catalog = [] } = allows(project, "downloads") ? await get("/image-catalog").catch(() => ({})) : {};
  const downloads = catalog
    .filter((entry) => !images.some(({ name }) => shortName(name) === entry.image))
    .map(({ name }) => [name, `${name} (download)`]);
  const ofKind = (kind) => [["", "None"], ...images.filter((image) => image.kind === kind).map(imageChoice)];
  // The list of all projects also has images that are not meant for this one.
  const isMeant = (image) => image.kind !== "boot" && (user.project || projectOf(image.name) === project);
  const [first] = [chosen ?? images.find(isMeant)].filter(Boolean).flatMap(imageChoice);
  const open = nodes.filter((node) => node.status === "up" && !node.cordoned);
  // Under "All projects", a name such as `shop_web` chooses the project, and so its networks and pool.
  let owner = project;
  const choices = () => networkChoices(networks, owner);
  const hasNetworks = () => choices().some(([name]) => name !== "user");
  const redraws = [];
  function ofOwner(render) {
    let shown = render() || new Text();
    // While a name is retyped, its project changes and returns. The choices must outlast that.
    const drawn = new Map([[owner, shown]]);
    redraws.push(() => {
      if (!drawn.has(owner)) drawn.set(owner, render() || new Text());
      shown.replaceWith(drawn.get(owner));
      shown = drawn.get(owner);
    });
    return shown;
  }
  const vmName = nameField();
  vmName.addEventListener("input", ({ target }) => {
    const typed = projectOf(target.value.trim()).toLowerCase();
    const meant = !user.project && projectRecord(typed) ? typed : project;
    if (meant === owner) return;
    owner = meant;
    for (const redraw of redraws) redraw();
  });
  const lines = (text) => text.split(/\s*\n\s*/);
  const usualNetwork = () => defaultNetwork(networks, choices(), owner);
  const hardwareBox = h("div", { role: "status", class: "verdict" });
  const natBox = h("div", { role: "status", class: "verdict" });
  const withNamedOwners = (entered) => (!user.project && projectOf(entered.name).toLowerCase() !== project ? withOwners(entered, images) : entered);
  const verdict = failoverVerdict(pools, (form) => {
    const entered = readFormValues(form);
    if (!entered.name) throw new Error("The VM has no name yet.");
    const given = withNamedOwners(entered);
    const fields = Object.entries(given).filter(([name]) => FAILOVER_FIELDS.includes(name));
    const wanted = { disk_bytes: installerDiskBytes(given), ...Object.fromEntries(fields) };
    return { project: owner, change: prepare("POST", `${nodePrefix(given.node)}/vms`, wanted) };
  });
  const fields = [
    ofOwner(() => projectNote(owner)),
    !images.length && warning(`No images are stored yet. ${downloads.length ? "Choose a download, or add" : "Add"} one under `, h("a", { href: "#/images", onclick: () => form.parentElement.close() }, "Images"), "."),
    ofOwner(() => !choices().length && warning(`Project ${owner} has no network, so the VM gets no NIC. An administrator can create or share one.`)),
    pair(vmName, select("Image", "image", [...ofKind("disk"), ...downloads], first), select("ISO", "iso", ofKind("iso"), first)),
    hardwareBox,
    resourceFields({ cpus: 1, memory_bytes: 1024 ** 3 }, field("Disk size", "disk_bytes", { parse: parseDiskSize }), osField()),
    ofOwner(() => hasNetworks() && pair(select("Network", "network", choices(), usualNetwork()), addressField("IP addresses", "ips"))),
    natBox,
    pair(ofOwner(() => select("Storage pool", "pool", poolChoices(pools, owner), defaultPool(owner))), nodeLossField({}), replicationField({})),
    verdict.element,
    pair(select("Node", "node", [["", "Automatic"], ...nodeChoices(open)]), autostartField({})),
    field("SSH public keys", "ssh_keys", { tag: "textarea", parse: lines, hint: "One per line" }),
    passwordFields(),
    h(
      "details",
      {},
      h("summary", {}, "More options"),
      noteFields({}),
      protectCheckbox({}),
      behaviourFields({ project, publish: [] }),
      placementFields({}),
      select("Second CD-ROM", "extra_isos", ofKind("iso"), "", { parse: (reference) => [reference] }),
      maximaFields({}),
      newHardwareFields(project),
      ofOwner(() => hasNetworks() && pair(select("Second network", "network2", [["", "None"], ...choices()]), addressField("Its IP addresses", "ips2"))),
      allows(project, "bridges") && field("Bridge", "bridge", { placeholder: "None", hint: "A host bridge for the first NIC, unfiltered" }),
      allows(project, "loopback") && loopbackCheckbox(false),
      field("Cloud-init user data", "user_data", { tag: "textarea", parse: (text) => `${text}\n` }),
      pair(select("Kernel", "kernel", ofKind("boot")), select("Initrd", "initrd", ofKind("boot"))),
      field("Kernel command line", "append"),
    ),
    checkbox("Start after creation", "start", true),
  ];
  const { form } = openForm("Create VM", "Create", fields, async (entered) => {
    const { node, network, ips, network2, ips2, ...given } = withNamedOwners(entered);
    if (!(given.image || given.iso || given.extra_isos || given.kernel || given.disk_bytes)) throw new Error("Choose an image or an ISO to boot from.");
    const wanted = { disk_bytes: installerDiskBytes(given), ...withoutUnchanged(await withPasswordInUserData(given)) };
    // Without `nics` the node takes the bridge, or else the user network if that is the usual one, as older releases do.
    const isImplied = entered.network === usualNetwork() && (wanted.bridge || network === "user");
    if (ips || network2 || (network && !isImplied)) {
      wanted.nics = [{ network, ips }, ...(network2 ? [{ network: network2, ips: ips2 }] : [])];
    }
    if (chosenDefaults(form, images)) wanted.os ??= "linux";
    // Omit the default: a node of an older release may not know the setting.
    if (wanted.on_node_loss === "wait") delete wanted.on_node_loss;
    const response = await post(`${nodePrefix(node)}/vms`, wanted).catch(withPageRemedy);
    location.hash = "/machines";
    return response;
  });

  function showEffects() {
    const { image, iso, extra_isos, os, disk_bytes } = form.elements;
    const size = installerDiskBytes({ image: image.value, iso: iso.value, extra_isos: extra_isos.value, os: os.value });
    disk_bytes.placeholder = size ? bytes(size) : image.value ? "The image's" : "None";
    const defaults = chosenDefaults(form, images);
    update(hardwareBox, defaults ? note(`The image's hardware, unless you choose other: ${describeDefaults(defaults)}.`) : []);
    update(natBox, natWarning(form, networks, choices()));
  }
  form.parentElement.classList.add("wide");
  clearPreselection(form);
  followImage(form, images);
  verdict.watch(form);
  for (const kind of ["input", "change"]) form.addEventListener(kind, showEffects);
  showEffects();
}

/** Open the dialog that clones a VM, with the snapshot `chosen` preselected if given. */
export const cloneVm = (vm, chosen) => openOnce(async () => openClone(vm, chosen, await cloneName(vm.name)));

function openClone(vm, chosen, name) {
  const sources = [["", "The current disks"], ...vm.snapshots.map(({ name }) => [name, `Snapshot ${name}`])];
  const fields = [
    nameField(name),
    vm.snapshots.length > 0 && select("Source", "snapshot", sources, chosen),
    vm.config_drive && windowsPasswordField("Without one, Cloudbase-Init gives its user a random password"),
    checkbox("Isolated: without NICs, PCI devices, tags and policies", "isolated"),
    checkbox("Start after cloning", "start"),
    spaceWarning(vm.disks, (amount) => `The clone takes ${amount}.${vm.started_at ? " To clone the running VM, a temporary snapshot takes as much." : ""}`),
  ];
  // A node of an older release does not know `isolated`.
  openForm(`Clone ${vm.name}`, "Clone", fields, ({ isolated, ...request }) => post(path`/vms/${vm.id}/clone`, { ...request, ...(isolated && { isolated }) }));
}

/** Report what an edit of `vm` has hot-plugged, what its guest has brought online, and what waits. */
function notifyOfGrowth(vm, { grown = {}, growth, notes = [] }) {
  const added = describeSize(grown.added_cpus, grown.added_memory_bytes);
  const online = describeSize(grown.online_cpus, grown.online_memory_bytes);
  const problems = [grown.warning, (added || grown.failed?.length) && grown.guest_advice, ...notes, ...growth.pending].filter(Boolean);
  if (!added && !problems.length) return;
  const summary = added && h("p", {}, `Added ${added}.${online ? ` The guest has ${online} online.` : ""}`);
  openNotification(`Resize ${vm.name}`)(grown.failed?.length ? "failed" : "done", summary, ...problems.map((text) => warning(withCommands(text))));
}

export function editVm(vm) {
  const hasIso = vm.disks.some((disk) => disk.kind === "cdrom");
  // Undefined without a user NIC, and on a node of an older release.
  const loopback = vm.nics.find((nic) => nic.kind === "user")?.host_loopback;
  const fields = [
    nameField(vm.name),
    resourceFields(vm),
    maximaFields(vm),
    noteFields(vm),
    behaviourFields(vm),
    autostartField(vm),
    protectCheckbox(vm),
    loopback !== undefined && (loopback || allows(vm.project, "loopback")) && loopbackCheckbox(loopback),
    hasIso && checkbox("Eject the ISO", "eject"),
  ];
  const { form } = openForm(`Edit ${vm.name}`, "Save", fields, async (request) => {
    // The same ports, sent again, may move to another NIC.
    if (form.elements.publish?.value === formatPorts(vm)) delete request.publish;
    if (request.host_loopback === loopback) delete request.host_loopback;
    // A size may exceed a maximum that stays as it is.
    for (const name of ["max_cpus", "max_memory_bytes"]) if (request[name] === vm[name]) delete request[name];
    // A size, even the same one, queues a task for a VM that can grow.
    for (const name of ["cpus", "memory_bytes"]) if (request[name] === vm[name] && !vm.growth?.pending.length) delete request[name];
    const edited = await call("PATCH", path`/vms/${vm.id}`, withoutUnchanged(request, vm));
    const isMoved = projectOf(edited.name) !== vm.project;
    if (!isMoved && edited.growth_task) runRequest(async () => ({ task: await get(path`/tasks/${edited.growth_task}`) }), `Resize ${vm.name}`);
    else if (!isMoved && edited.growth) notifyOfGrowth(vm, edited);
    else if (edited.notes?.length) openNotification(`Move ${vm.name}`)("done", ...edited.notes.map((text) => warning(text)));
    return edited;
  });
}

function renderMigrationPlan(plan) {
  if (!plan.fits) return plan.checks.filter((one) => !one.fits).map((one) => errorBanner(one));
  return facts({
    "Maximum transfer size": bytes(plan.memory_bytes + plan.disk_bytes + plan.snapshot_bytes + plan.image_bytes),
    "Estimated duration": plan.seconds == null ? "unknown" : duration(plan.seconds),
    "Estimated downtime": plan.live && duration(plan.downtime_seconds),
    ...(plan.warning && { Warning: plan.warning }),
  });
}

export function destinationChoice(node) {
  const free = bytes(Math.max(0, node.memory_limit_bytes - node.memory_committed_bytes));
  return [node.node_id, `${node.name} (${node.address}), ${free} of memory free`];
}

/** Return the destinations at other sites, as `site/node`. Without a node, that site chooses. */
const siteChoices = (sites) =>
  sites
    .filter((site) => site.state === "paired")
    .flatMap(({ name, reachable, nodes }) => [
      [`${name}/`, `Site ${name}: ${reachable ? "any node" : "unreachable"}`],
      ...(reachable ? sortByName(nodes) : []).filter((node) => node.up).map((node) => [`${name}/${node.id}`, `Site ${name}: ${node.name}`]),
    ]);

/** Return the body of the migration that the dialog's values describe. It has `site` if the VM leaves the cluster. */
function migrationRequest({ to, pool_map, network_map, offline }) {
  const [, site, node] = /^(.+?)\/(.*)$/s.exec(to) ?? [];
  return site ? { site, to: node, pool_map, network_map, offline } : { to, offline };
}

export async function migrateVm(vm) {
  const [{ nodes }, { sites = [] }] = await Promise.all([get("/cluster/nodes"), user.cluster_role === "admin" ? getOptional("/sites") : {}]);
  // A VM reports only its node's name. If several nodes share it, the dry run tells them apart.
  const nameIsAmbiguous = nodes.filter((node) => node.name === vm.node).length > 1;
  const others = sortByName(nodes).filter((node) => (nameIsAmbiguous || node.name !== vm.node) && node.status === "up");
  const choices = [...others.map(destinationChoice), ...siteChoices(sites)];
  if (!choices.length) throw new Error(`Cannot migrate ${vm.name}: no other node is up`);
  const siteBox = h("div", { class: "view" });
  const siteFields = [
    warning("The VM leaves this cluster, and its disks here move to the trash. Its snapshots, graphs and console log stay behind."),
    mapFields({}, { placeholder: "As in its protection" }),
  ];
  const planBox = h("div", { role: "status" });
  let latestPlan, pause;

  async function plan() {
    const body = migrationRequest(readFormValues(form));
    return renderMigrationPlan(await (body.site ? post(path`/vms/${vm.id}/site-migration/plan`, body) : post(path`/vms/${vm.id}/migrate/plan`, body)));
  }

  async function dryRun() {
    const isToSite = form.elements.to.value.includes("/");
    if (isToSite !== siteBox.hasChildNodes()) siteBox.replaceChildren(...(isToSite ? siteFields : []));
    update(planBox, note("Checking the destination…"));
    const own = (latestPlan = plan().catch(errorBanner));
    const found = await own;
    if (own === latestPlan) update(planBox, found);
  }

  const fields = [
    select("Destination node", "to", choices),
    siteBox,
    planBox,
    vm.state !== "stopped" && checkbox("Migrate offline (shuts down the VM)", "offline"),
  ];
  const { form } = openForm(`Migrate ${vm.name}`, "Migrate", fields, async (values) => {
    clearTimeout(pause);
    await latestPlan;
    const body = migrationRequest(values);
    const response = await (body.site ? post(path`/vms/${vm.id}/site-migration`, body) : post(path`/vms/${vm.id}/migrate`, body));
    // The VM's page would soon show a VM that this cluster no longer has.
    if (body.site) location.hash = "/machines";
    return response;
  });
  form.addEventListener("input", ({ target }) => {
    clearTimeout(pause);
    pause = setTimeout(() => form.isConnected && dryRun(), target.type === "text" ? TYPING_PAUSE_MS : 0);
  });
  dryRun();
}

export const forceCheckbox = () => checkbox("Force: skip the guest shutdown and lose unsaved data", "force");

const POWER_REQUESTS = {
  Start: (vm) => post(path`/vms/${vm.id}/start`),
  Pause: (vm) => post(path`/vms/${vm.id}/pause`),
  Resume: (vm) => post(path`/vms/${vm.id}/resume`),
};
const SHUTDOWNS = {
  Stop: (vm, body) => prepare("POST", path`/vms/${vm.id}/stop`, body),
  Restart: (vm, body) => prepare("POST", path`/vms/${vm.id}/restart`, body),
};

/** Render a Start, Stop, Restart, Pause or Resume button. */
export function powerButton(vm, verb, className) {
  const title = `${verb} ${vm.name}`;
  const ask = () => confirmChange(title, verb, forceCheckbox(), (body) => SHUTDOWNS[verb](vm, body), { className: "primary" });
  return actionButton(verb, verb in SHUTDOWNS ? ask : () => runRequest(() => POWER_REQUESTS[verb](vm), title), className);
}
