// Dialogs that import or try VMs of a source, the progress of an import, and its cancellation.

import { get, path, post, prepare } from "./api.js";
import { openCheckedForm } from "./checked-form.js";
import { sendWithConsent } from "./consent.js";
import { h } from "./dom.js";
import { bitRate, bytes, count, parseBitRate, parseInterval, rate, sortByName } from "./format.js";
import { checkbox, field, openForm, openOnce, openPlannedForm, pair, select, showResult, sizeField } from "./forms.js";
import { withCommands } from "./manual.js";
import { networkChoices } from "./network-forms.js";
import { waitForTask } from "./notices.js";
import { poolChoices } from "./pool-choices.js";
import { defaultPool, shortName, targetProject } from "./projects.js";
import { trialNetwork } from "./trial-network.js";
import { plannedFacts } from "./vm-import.js";
import { bulletBanner, omissions } from "./task-reports.js";
import { actionButton, card, errorBanner, facts, note, row, warning } from "./widgets.js";

// No network has this name.
const OMITTED = "-";

const subject = (vms) => (vms.length === 1 ? vms[0].name : count(vms.length, "VM"));

/** Render a choice for each of the source's `networks`. One of the same name is preselected unless two would share it; nothing else is guessed. */
function networkFields(networks, choices) {
  const offered = [["", "Choose a network"], ...choices, [OMITTED, "None: omit these NICs"]];
  const isUnique = (name) => !/^(net|ethernet)\d+$/.test(name) && networks.filter((one) => one.toLowerCase() === name.toLowerCase()).length === 1;
  const namesake = (name) => choices.find(([value]) => value !== "user" && isUnique(name) && shortName(value) === name.toLowerCase())?.[0];
  const fields = networks.map((name, n) => select(`Network for ${name}`, `network${n}`, offered, namesake(name) ?? "", { required: true }));
  return fields.length > 0 && h("fieldset", {}, h("legend", { class: "unseen" }, "Networks"), fields);
}

const nameField = () => field("Name", "name", { placeholder: "From the original", hint: "Letters, digits, hyphens and dots" });

const sizeFields = () =>
  pair(field("vCPUs", "cpus", { type: "number", min: 1, parse: Number, placeholder: "Unchanged" }), sizeField("Memory", "memory_bytes", { placeholder: "Unchanged" }));

const placeFields = () =>
  pair(
    field("Node", "node", { placeholder: "The best for each VM" }),
    field("Staging pool", "staging_pool", { placeholder: "local", hint: "Has the disks during the copy, if the pool is in Ceph" }),
  );

const rateField = (more) =>
  field("Rate limit", "limit_bytes_per_second", { parse: (text) => Math.ceil(parseBitRate(text) / 8), placeholder: "None", hint: "For each VM, such as 500 Mbit/s", ...more });

const copyFields = (vms) => [
  pair(
    rateField(),
    vms.length > 1 && field("VMs at a time", "parallel", { type: "number", min: 1, max: 16, parse: Number, placeholder: "2" }),
    field("Shutdown timeout", "shutdown_seconds", { parse: parseInterval, placeholder: "3m" }),
  ),
  checkbox("Power a guest off after the timeout, instead of giving up", "power_off"),
];

function describeVm(vm, { live }, isOnly) {
  const hardware = vm.plan && facts(plannedFacts(vm.plan, (disk) => `${bytes(disk.size_bytes)}, from ${disk.source}`));
  return h(
    "div",
    { class: "view" },
    h("strong", {}, vm.node && !isOnly ? `${vm.name}, on ${vm.node}` : vm.name),
    bulletBanner("bad", "Needs first:", vm.needs),
    omissions(vm.plan ?? {}),
    bulletBanner("warn", "Warnings:", vm.warnings),
    note(live && vm.state !== "stopped" && !vm.needs.length && "It will be shut down at the source."),
    hardware && (isOnly ? hardware : h("details", {}, h("summary", {}, `Hardware of ${vm.name}`), hardware)),
  );
}

/** Open a form that shows the node's plan for `toRequest(values)`, and then starts it. */
function openImportForm(title, verb, fields, source, toRequest) {
  openCheckedForm(title, verb, fields, {
    async check(values) {
      const request = toRequest(values);
      const { node, possible, vms } = await post(path`/sources/${source}/imports/plan`, request);
      const ready = vms.filter((vm) => vm.plan && !vm.needs.length);
      const left = vms.filter((vm) => vm.needs.length).map((vm) => vm.name);
      const verdict = possible
        ? `Nothing stands in the way. ${vms.length > 1 ? "The VMs arrive in this order" : `The VM arrives on ${node}`}.`
        : ready.length
          ? `${count(ready.length, "VM")} can be imported now. Left at the source: ${left.join(", ")}.`
          : "Fix what is needed, and check again.";
      return { content: [h("p", {}, verdict), vms.map((vm) => describeVm(vm, request, vms.length === 1))], isReady: possible || ready.length > 0 };
    },
    submit: (values) => post(path`/sources/${source}/imports`, toRequest(values)),
  });
}

const poolField = (pools) => select("Pool", "pool", poolChoices(pools, targetProject()), defaultPool());

export const importVms = (source, vms) =>
  openOnce(async () => {
    const [{ pools }, { networks }] = await Promise.all([get("/pools"), get("/networks")]);
    const theirs = [...new Set(vms.flatMap((vm) => vm.networks))].sort();
    const methods = [["live", "Live: shut down there, start here at once, copy afterwards"], ["copy", "Copy a stopped VM, and leave it stopped"]];
    const fields = [
      select("Method", "method", methods, "live", { hint: "The source's disks are only read. Autostart and HA of the original are turned off" }),
      vms.length === 1 ? pair(nameField(), poolField(pools)) : poolField(pools),
      networkFields(theirs, networkChoices(sortByName(networks), targetProject())),
      h("details", {}, h("summary", {}, "More options"), sizeFields(), placeFields(), copyFields(vms)),
    ];
    openImportForm(`Import ${subject(vms)}`, "Import", fields, source, ({ method, ...values }) => ({
      ...Object.fromEntries(Object.entries(values).filter(([name]) => !name.startsWith("network"))),
      vms: vms.map((vm) => vm.id),
      live: method === "live",
      network_map: theirs.map((name, n) => ({ source: name, network: values[`network${n}`] === OMITTED ? null : values[`network${n}`] })),
    }));
  });

export const tryVm = (source, vm) =>
  openOnce(async () => {
    const { pools } = await get("/pools");
    const fields = [
      h("p", {}, "Boots the VM here with NICs that reach nothing, and copies nothing. It must be stopped at the source, and stay so. What the guest writes is discarded."),
      pair(poolField(pools), field("Discard after", "trial_seconds", { parse: parseInterval, placeholder: "1h" })),
      h("details", {}, h("summary", {}, "More options"), nameField(), sizeFields()),
    ];
    openImportForm(`Try ${vm.name}`, "Start trial", fields, source, (values) => ({ ...values, vms: [vm.id], trial: true }));
  });

function writes({ has_written, written_bytes }) {
  if (!has_written) return "The guest has written nothing here.";
  return `The guest ${written_bytes == null ? "may have written data" : `has written ${bytes(written_bytes)}`} here, which the original lacks.`;
}

async function cancelImport(id) {
  const preview = await get(path`/vms/${id}/import`);
  const { trial, has_written } = preview;
  const name = shortName(preview.name);
  const fields = [
    h("p", {}, `${name} is deleted here.`, note(preview.going_back)),
    !trial && (has_written ? warning(writes(preview)) : h("p", {}, writes(preview))),
    !trial && has_written && field("Discard what the guest has written", "discard_writes", { type: "checkbox", required: true }),
  ];
  const changeOf = ({ discard_writes = false }) => prepare("DELETE", path`/vms/${id}/import?discard_writes=${discard_writes}`);
  async function submit(values) {
    const { task } = await sendWithConsent(changeOf(values));
    const { state, error, result } = await waitForTask(task);
    if (state !== "done") throw Object.assign(new Error(error?.what ?? "The task was cancelled"), error);
    if (location.hash.startsWith("#/machines/")) location.hash = "/machines";
    showResult(`${name} was deleted`, [!trial && h("p", {}, writes(result)), h("p", {}, withCommands(result.going_back))]);
  }
  openPlannedForm(`${trial ? "End the trial" : "Cancel the import"} of ${preview.source_vm}`, trial ? "Discard" : "Delete and go back", fields, (values) => [changeOf(values)], submit);
}

/** Render the button that cancels the import of the VM `id`, or ends its trial. */
export const cancelButton = (id, isTrial) => actionButton(isTrial ? "End trial" : "Cancel import", () => openOnce(() => cancelImport(id)));

function limitCopy(id, limit) {
  const input = rateField({ value: limit > 0 && bitRate(8 * limit), blank: 0, hint: "Such as 500 Mbit/s. The guest's own reads have no limit" });
  openForm("Limit the copy", "Save", input, (request) => post(path`/vms/${id}/import/limit`, request));
}

/** Render the progress of a VM whose disks still depend on a source. */
export function importProgress({ id, stranded, live_import: copy }) {
  if (!copy) return null;
  const [disk, ...later] = copy.disks;
  const done = `${disk}: ${copy.percent} %, ${bytes(copy.copied_bytes)} copied`;
  return card(
    copy.trial ? "Trial" : "Import",
    copy.halted ? errorBanner({ message: "The import is halted", why: copy.halted, remedy: copy.remedy }) : copy.problem && warning(`Waiting: ${copy.problem}`),
    facts({
      Original: `${copy.vm} at ${copy.source}`,
      Copying: !copy.trial && disk && [done, h("progress", { value: copy.percent, max: 100, "aria-label": done })],
      Afterwards: !copy.trial && later.join(", "),
      "Rate limit": copy.limit_bytes_per_second > 0 && rate(copy.limit_bytes_per_second),
      "Written here": copy.written_bytes != null && bytes(copy.written_bytes),
    }),
    copy.trial_network && trialNetwork(copy.trial_network),
    row(
      note(copy.trial ? "The VM's NICs reach nothing, and it reads its disks from the source." : "Keep the source up until the copy ends. Snapshots, backups and migrations must wait for it."),
      !stranded && !copy.trial && !copy.halted && actionButton("Limit rate", () => limitCopy(id, copy.limit_bytes_per_second)),
      !stranded && cancelButton(id, copy.trial),
    ),
  );
}
