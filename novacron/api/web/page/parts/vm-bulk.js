// The actions on the selected VMs of the list.

import { get, path, prepare } from "./api.js";
import { bulkTitle, runOnEach, targetList } from "./bulk.js";
import { h } from "./dom.js";
import { parseList, sortByName } from "./format.js";
import { checkbox, field, nameField, openForm, openOnce, select } from "./forms.js";
import { runRequest } from "./notices.js";
import { deleteVms } from "./vm-deletion.js";
import { destinationChoice, forceCheckbox } from "./vm-forms.js";
import { AUTOSTART } from "./vm-policies.js";
import { actionButton, note } from "./widgets.js";

// These copy memory and disks, and would only slow each other down.
const COPIES_AT_ONCE = 2;
const TAG = /^[a-z0-9][a-z0-9._-]{0,62}$/;

const ifStopped = (why) => (vm) => vm.state === "stopped" && why;

function start(vms) {
  const skip = (vm) => vm.state === "running" && "Already running";
  const changeOf = (vm) => (vm.state === "paused" ? prepare("POST", path`/vms/${vm.id}/resume`) : prepare("POST", path`/vms/${vm.id}/start`));
  const title = bulkTitle("Start", vms);
  openForm(title, "Start", targetList(vms), () => runOnEach(title, vms, changeOf, { skip }));
}

function stop(vms) {
  const title = bulkTitle("Stop", vms);
  openForm(title, "Stop", [targetList(vms), forceCheckbox()], (request) =>
    runOnEach(title, vms, (vm) => prepare("POST", path`/vms/${vm.id}/stop`, request), { skip: ifStopped("Already stopped") }),
  );
}

function restart(vms) {
  const title = bulkTitle("Restart", vms);
  openForm(title, "Restart", [targetList(vms), h("p", {}, "Stopped VMs stay stopped."), forceCheckbox()], (request) =>
    runOnEach(title, vms, (vm) => prepare("POST", path`/vms/${vm.id}/restart`, request), { skip: ifStopped("Not running") }),
  );
}

async function migrate(vms) {
  const title = bulkTitle("Migrate", vms);
  const { nodes } = await get("/cluster/nodes");
  // A VM reports only its node's name, which several nodes may share.
  const isOn = (node) => (vm) => vm.node === node.name && nodes.filter((one) => one.name === node.name).length === 1;
  const open = sortByName(nodes).filter((node) => node.status === "up" && !node.cordoned && !vms.every(isOn(node)));
  if (!open.length) throw new Error("Cannot migrate: no other node is up and accepts VMs");
  const fields = [
    select("Destination node", "to", open.map(destinationChoice), null, { hint: `Running VMs migrate live, ${COPIES_AT_ONCE} at a time` }),
    checkbox("Migrate offline (shuts down the VMs)", "offline"),
  ];
  openForm(title, "Migrate", [targetList(vms), fields], (request) => {
    const node = open.find((one) => one.node_id === request.to);
    const skip = (vm) => isOn(node)(vm) && `Already on ${node.name}`;
    return runOnEach(title, vms, (vm) => prepare("POST", path`/vms/${vm.id}/migrate`, request), { atOnce: COPIES_AT_ONCE, skip });
  });
}

/** Return a name with the local time, such as snapshot-20270105-215433. The list does not know the VMs' snapshots. */
function snapshotName() {
  const local = new Date(Date.now() - 60000 * new Date().getTimezoneOffset());
  return `snapshot-${local.toISOString().slice(0, 19).replace(/[-:]/g, "").replace("T", "-")}`;
}

function snapshot(vms) {
  const title = bulkTitle("Snapshot of", vms);
  const fields = [nameField(snapshotName()), checkbox("Include the memory of running VMs", "memory", true)];
  openForm(title, "Take snapshot", [targetList(vms), fields], (request) =>
    runOnEach(title, vms, (vm) => prepare("POST", path`/vms/${vm.id}/snapshots`, request), { atOnce: COPIES_AT_ONCE }),
  );
}

function parseTags(text) {
  const tags = parseList(text.toLowerCase());
  const wrong = tags.find((tag) => !TAG.test(tag));
  if (wrong) throw new Error(`${wrong} is not a tag: use up to 63 letters, digits, dots, hyphens and underscores`);
  return tags;
}

function tag(vms) {
  const title = bulkTitle("Tags of", vms);
  const present = [...new Set(vms.flatMap((vm) => vm.tags ?? []))].toSorted();
  const fields = [
    field("Add tags", "add", { parse: parseTags, blank: [], hint: "For example prod, web. Backup schedules can select VMs by tag" }),
    field("Remove tags", "remove", { parse: parseTags, blank: [], hint: `In use: ${present.slice(0, 50).join(", ") || "none"}` }),
  ];
  openForm(title, "Save", [targetList(vms), fields], ({ add, remove }) => {
    if (!add.length && !remove.length) throw new Error("Enter tags to add or to remove.");
    return runOnEach(title, vms, async (vm) => {
      // The request replaces all tags, and the list may be old.
      const { tags: before = [] } = await get(path`/vms/${vm.id}`);
      const tags = [...new Set([...before.filter((one) => !remove.includes(one)), ...add])];
      return tags.join() !== before.join() && prepare("PATCH", path`/vms/${vm.id}`, { tags });
    });
  });
}

function changeSettings(vms) {
  const title = bulkTitle("Settings of", vms);
  const setting = (label, name, choices, more) => select(label, name, [["", "Unchanged"], ...choices], "", more);
  const fields = [
    setting("Start at boot", "autostart", AUTOSTART),
    setting("Protection against deletion", "protect", [["on", "On"], ["off", "Off"]], { parse: (text) => text === "on" }),
  ];
  openForm(title, "Save", [targetList(vms), fields], (request) => {
    if (!Object.keys(request).length) throw new Error("Choose a setting to change.");
    return runOnEach(title, vms, (vm) => prepare("PATCH", path`/vms/${vm.id}`, request));
  });
}

// The list is opened far more often than these dialogs, so it does not load their modules.
// They call `openOnce` themselves, which would ignore a nested call.
const withFullNames = (vms) => vms.map((vm) => ({ ...vm, name: vm.full_name }));
const backUp = async (vms) => void (await import("./backup-forms.js")).backUpMany(withFullNames(vms));
const schedule = async (vms) => void (await import("./backup-schedule-forms.js")).scheduleBackups(withFullNames(vms));

/**
 * Render the actions on `selected`. `isListed(id)` says whether the list still shows a VM. The line is there
 * without a selection too: the rows must not move under the pointer when the first is ticked.
 */
export function bulkActions(selected, isListed) {
  const action = (text, act) => actionButton(text, () => act(selected.map((vm) => ({ ...vm, isListed: () => isListed(vm.id) }))));
  const attributes = { class: "row selection changes", key: "selection", role: "group", "aria-label": "Selected VMs" };
  if (!selected.length) return h("div", attributes, note("Select VMs to act on several at once."));
  return h(
    "div",
    attributes,
    h("span", {}, `${selected.length} selected`),
    action("Start", start),
    action("Stop", stop),
    action("Restart", restart),
    action("Migrate", (vms) => openOnce(() => migrate(vms))),
    action("Snapshot", snapshot),
    action("Back up", (vms) => runRequest(() => backUp(vms))),
    action("Schedule backups", (vms) => runRequest(() => schedule(vms))),
    action("Tags", tag),
    action("Settings", changeSettings),
    action("Delete", deleteVms),
  );
}
