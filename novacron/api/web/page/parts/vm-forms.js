// Dialogs that create, edit, migrate, stop and restart a VM.

import { call, get, getOptional, nodePrefix, path, post, user } from "./api.js";
import { nodeChoices } from "./cluster.js";
import { h, update } from "./dom.js";
import { failoverFields } from "./failover.js";
import { bytes, duration, exactSize, isCrash, parseList, sortByName } from "./format.js";
import { checkbox, field, nameField, openForm, pair, readFormValues, select, sizeField, tagsField } from "./forms.js";
import { newHardwareFields, osField } from "./hardware-forms.js";
import { addressField, networkChoices } from "./network-forms.js";
import { openNotification, runRequest } from "./notices.js";
import { allows, defaultPool, imageChoice, loadProjects, projectNames, projectOf, projectRecord, shortName, targetProject } from "./projects.js";
import { quotaLeft } from "./quota.js";
import { mapFields } from "./site-protection-forms.js";
import { actionButton, badge, errorBanner, facts, note, warning } from "./widgets.js";

const TYPING_PAUSE_MS = 800;

export const vmPath = (vm) => path`/vms/${vm.id}`;

/** Return a VM with the name that it has in the chosen project. */
export function shownVm(vm) {
  const crashed = vm.state === "stopped" && isCrash(vm.last_exit);
  return { ...vm, name: shortName(vm.name), project: projectOf(vm.name), crashed, why: vm.why || (crashed && vm.last_exit) };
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

const resourceFields = (vm) =>
  pair(
    field("vCPUs", "cpus", { type: "number", min: 1, value: vm.cpus, parse: Number }),
    sizeField("Memory", "memory_bytes", { value: exactSize(vm.memory_bytes) }),
  );

const behaviourFields = (vm) => [
  (vm.publish.length > 0 || allows(vm.project, "ports")) &&
    field("Published ports", "publish", {
      value: formatPorts(vm),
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

/** Open the dialog that creates a VM, with the image `chosen` preselected if given. */
export async function createVm(chosen) {
  const project = targetProject();
  const [{ images }, { nodes }, { pools }, { networks }] = await Promise.all([
    ...["/cluster/images", "/cluster/nodes", "/pools", "/networks"].map(get),
    loadProjects().catch(() => {}),
  ]);
  // A faulty catalog file must not prevent creating a VM from a stored image.
  const { catalog = [] } = allows(project, "downloads") ? await get("/image-catalog").catch(() => ({})) : {};
  const downloads = catalog
    .filter((entry) => !images.some(({ name }) => shortName(name) === entry.image))
    .map(({ name }) => [name, `${name} (download)`]);
  const named = (things) => things.map(({ name }) => [name, name]);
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
  const fields = [
    ofOwner(() => projectNote(owner)),
    !images.length && warning(`No images are stored yet. ${downloads.length ? "Choose a download, or add" : "Add"} one under Images.`),
    ofOwner(() => !choices().length && warning(`Project ${owner} has no network, so the VM gets no NIC. An administrator can create or share one.`)),
    vmName,
    pair(select("Image", "image", [...ofKind("disk"), ...downloads], first), select("ISO", "iso", ofKind("iso"), first)),
    pair(osField(), select("Second CD-ROM", "extra_isos", ofKind("iso"), "", { parse: (reference) => [reference] })),
    resourceFields({ cpus: 1, memory_bytes: 1024 ** 3 }),
    pair(
      sizeField("Disk size", "disk_bytes", { placeholder: "Same as the image", hint: "Required to install from an ISO" }),
      select("Node", "node", [["", "Automatic"], ...nodeChoices(open)]),
    ),
    ofOwner(() => hasNetworks() && pair(select("Network", "network", choices()), addressField("IP addresses", "ips"))),
    field("SSH public keys", "ssh_keys", { tag: "textarea", parse: lines, hint: "One per line" }),
    h(
      "details",
      {},
      h("summary", {}, "More options"),
      noteFields({}),
      behaviourFields({ project, publish: [] }),
      failoverFields({}),
      newHardwareFields(project),
      ofOwner(() => select("Storage pool", "pool", named(pools), defaultPool(owner))),
      ofOwner(() => hasNetworks() && pair(select("Second network", "network2", [["", "None"], ...choices()]), addressField("Its IP addresses", "ips2"))),
      allows(project, "bridges") && field("Bridge", "bridge", { placeholder: "None", hint: "A host bridge for the first NIC, unfiltered" }),
      allows(project, "loopback") && loopbackCheckbox(false),
      field("Cloud-init user data", "user_data", { tag: "textarea", parse: (text) => `${text}\n` }),
      pair(select("Kernel", "kernel", ofKind("boot")), select("Initrd", "initrd", ofKind("boot"))),
      field("Kernel command line", "append"),
    ),
    checkbox("Start after creation", "start", true),
  ];
  openForm("Create VM", "Create", fields, async (entered) => {
    const isElsewhere = !user.project && projectOf(entered.name).toLowerCase() !== project;
    const { node, network, ips, network2, ips2, ...wanted } = isElsewhere ? withOwners(entered, images) : entered;
    // Without `nics` the node chooses the bridge or else the first choice, as older releases do.
    // In a project without the user network, its choice may be another one.
    const isImplied = entered.network === choices()[0]?.[0] && (wanted.bridge || (!isElsewhere && allows(project, "user-network")));
    if (ips || network2 || (network && !isImplied)) {
      wanted.nics = [{ network, ips }, ...(network2 ? [{ network: network2, ips: ips2 }] : [])];
    }
    // Omit the default: a node of an older release may not know the setting.
    if (wanted.on_node_loss === "wait") delete wanted.on_node_loss;
    const response = await post(`${nodePrefix(node)}/vms`, wanted);
    location.hash = "/machines";
    return response;
  });
}

export function editVm(vm) {
  const hasIso = vm.disks.some((disk) => disk.kind === "cdrom");
  // Undefined without a user NIC, and on a node of an older release.
  const loopback = vm.nics.find((nic) => nic.kind === "user")?.host_loopback;
  const fields = [
    nameField(vm.name),
    resourceFields(vm),
    noteFields(vm),
    behaviourFields(vm),
    loopback !== undefined && (loopback || allows(vm.project, "loopback")) && loopbackCheckbox(loopback),
    hasIso && checkbox("Eject the ISO", "eject"),
  ];
  openForm(`Edit ${vm.name}`, "Save", fields, async (request) => {
    if (request.host_loopback === loopback) delete request.host_loopback;
    const edited = await call("PATCH", vmPath(vm), request);
    if (edited.notes?.length) openNotification(`Move ${vm.name}`)("done", ...edited.notes.map((text) => warning(text)));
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

/** Return the destinations at other sites, as `site/node`. Without a node, that site chooses. */
const siteChoices = (sites) =>
  sites
    .filter((site) => site.state === "paired")
    .flatMap(({ name, reachable, nodes }) => [
      [`${name}/`, `Site ${name}: ${reachable ? "any node" : "unreachable"}`],
      ...(reachable ? sortByName(nodes) : []).filter((node) => node.up).map((node) => [`${name}/${node.id}`, `Site ${name}: ${node.name}`]),
    ]);

/** Return the route and the body of the migration that the dialog's values describe. */
function migrationRequest(vm, { to, pool_map, network_map, offline }) {
  const [, site, node] = /^(.+?)\/(.*)$/s.exec(to) ?? [];
  return site ? [`${vmPath(vm)}/site-migration`, { site, to: node, pool_map, network_map, offline }] : [`${vmPath(vm)}/migrate`, { to, offline }];
}

export async function migrateVm(vm) {
  const [{ nodes }, { sites = [] }] = await Promise.all([get("/cluster/nodes"), user.cluster_role === "admin" ? getOptional("/sites") : {}]);
  // A VM reports only its node's name. If several nodes share it, the dry run tells them apart.
  const nameIsAmbiguous = nodes.filter((node) => node.name === vm.node).length > 1;
  const others = sortByName(nodes).filter((node) => (nameIsAmbiguous || node.name !== vm.node) && node.status === "up");
  const free = (node) => bytes(node.memory_limit_bytes - node.memory_committed_bytes);
  const choices = [...others.map((node) => [node.node_id, `${node.name} (${node.address}), ${free(node)} of memory free`]), ...siteChoices(sites)];
  if (!choices.length) throw new Error(`Cannot migrate ${vm.name}: no other node is up`);
  const siteBox = h("div", { class: "view" });
  const siteFields = [
    warning("The VM leaves this cluster, and its disks here move to the trash. Its snapshots, graphs and console log stay behind."),
    mapFields({}, { placeholder: "As in its protection" }),
  ];
  const planBox = h("div", { role: "status" });
  let latestPlan, pause;

  async function plan() {
    const [route, body] = migrationRequest(vm, readFormValues(form));
    return renderMigrationPlan(await post(`${route}/plan`, body));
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
    const [route, body] = migrationRequest(vm, values);
    const response = await post(route, body);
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

/** Render a Start, Stop, Restart, Pause or Resume button. */
export function powerButton(vm, verb, className) {
  const title = `${verb} ${vm.name}`;
  const send = (body) => post(`${vmPath(vm)}/${verb.toLowerCase()}`, body);
  const ends = verb === "Stop" || verb === "Restart";
  return actionButton(verb, () => (ends ? openForm(title, verb, forceCheckbox(), send) : runRequest(send, title)), className);
}
