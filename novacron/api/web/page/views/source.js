// A source: its VMs with what each would lose or needs, and the imports that are under way.

import { get, path } from "../parts/api.js";
import { h, redraw, refresh } from "../parts/dom.js";
import { bytes, count, dateTime } from "../parts/format.js";
import { showResult } from "../parts/forms.js";
import { qualifiedName, shortName } from "../parts/projects.js";
import { copyableText } from "../parts/secrets.js";
import { editSource, KINDS, removeSource, sourceAddress } from "../parts/source-forms.js";
import { cancelButton, importVms, tryVm } from "../parts/source-import.js";
import { Listing, table } from "../parts/table.js";
import { actionButton, badge, button, card, empty, errorBanner, heading, link, list, note, row } from "../parts/widgets.js";

const IMPORT_STATES = {
  preparing: "Checking, or shutting the original down",
  copying: "The VM still reads from the source",
  releasing: "The copy has ended, and the original cannot start yet",
  returning: "The original is being put back as it was",
};

const isHere = (one) => one.state === "copying" || one.state === "trial";

const IMPORT_COLUMNS = [
  { title: "Original", value: (one) => one.source_vm },
  { title: "VM", cell: (one) => [isHere(one) || one.state === "releasing" ? link(shortName(one.vm), "machines", one.vm_id) : shortName(one.vm), note(`on ${one.node}`)] },
  {
    title: "State",
    long: true,
    cell: (one) => [badge(one.state, one.problem ? "warning" : "working"), note(one.problem || IMPORT_STATES[one.state]), note(one.expires_at && `Until ${dateTime(one.expires_at)}`)],
  },
  { end: true, cell: (one) => isHere(one) && cancelButton(one.vm_id, one.state === "trial") },
];

const remarks = (title, texts) => texts.length > 0 && [h("div", {}, title), texts.map((text) => note(text))];

// The dialog asks for each network, so the command line's remedy would only mislead.
const withoutOption = (need) => need.replace(/\. Add --map-network .*/, ": choose one under Import");

function readiness(vm) {
  if (vm.imported_as) return ["Here as ", link(shortName(vm.imported_as), "machines", qualifiedName(vm.imported_as))];
  return [remarks("Not carried over:", vm.not_carried_over), remarks("Needs:", vm.needs.map(withoutOption)), !vm.needs.length && !vm.not_carried_over.length && "Nothing"];
}

const VM_COLUMNS = [
  { title: "Name", value: (vm) => vm.name, cell: (vm) => [vm.name, note(vm.tags.join(", "))] },
  { title: "State", value: (vm) => vm.state, cell: (vm) => [badge(vm.state), note(vm.start_order != null && `Order ${vm.start_order}`)] },
  { title: "Disks", minor: true, value: (vm) => vm.disk_bytes, cell: (vm) => bytes(vm.disk_bytes || null) },
  { title: "Memory", minor: true, value: (vm) => vm.memory_bytes, cell: (vm) => [bytes(vm.memory_bytes || null), note(vm.cpus > 0 && count(vm.cpus, "vCPU"))] },
  { title: "Networks", minor: true, wraps: true, value: (vm) => vm.networks.join(" "), cell: (vm) => list([...new Set(vm.networks)]) },
  { title: "Loses or needs", long: true, value: (vm) => [...vm.not_carried_over, ...vm.needs].join("; "), cell: readiness },
  { title: "Tags", unlisted: true, value: (vm) => vm.tags.join(" ") },
];

const FILTERS = [
  { key: "tag", title: "Tag", of: (vm) => vm.tags },
  { key: "state", title: "State", of: (vm) => vm.state },
];

const authorization = (source) => [
  h("p", {}, "Append this line to ", h("code", {}, source.authorized_keys_file), ` on ${source.host}.`),
  copyableText("Public key", source.public_key),
];

export default (name) => {
  const selected = new Set();
  let found = [];
  let listed = null;
  let listedFor = null;
  let requests = 0;

  /** Each listing logs in to the source, so it is repeated only on request or when an import has changed. */
  async function loadVms() {
    const request = ++requests;
    const response = await get(path`/sources/${name}/vms`).catch((error) => ({ error }));
    if (request === requests) listed = response;
    redraw();
  }

  function listAgain() {
    listed = listedFor = null;
    redraw();
    refresh();
  }

  function box(label, vms) {
    function onchange({ target }) {
      for (const { id } of vms) selected[target.checked ? "add" : "delete"](id);
      redraw();
    }
    return vms.length > 0 && h("input", { type: "checkbox", "aria-label": label, checked: vms.every((vm) => selected.has(vm.id)), onchange });
  }

  const importable = (vms) => vms.filter((vm) => !vm.imported_as);
  const boxes = { tight: true, head: () => [h("span", { class: "unseen" }, "Selected"), box("Select all", importable(found))], cell: (vm) => box(`Select ${vm.name}`, importable([vm])) };
  const buttons = { end: true, cell: (vm) => !vm.imported_as && [actionButton("Try", () => tryVm(name, vm)), actionButton("Import", () => importVms(name, [vm]))] };
  const listing = new Listing(`${name}-vms`, [boxes, ...VM_COLUMNS, buttons], "Name", { filters: FILTERS });

  function vmList(source) {
    if (!listed) return h("div", { role: "status" }, empty(`Asking ${source.host} for its VMs…`));
    if (listed.error) return [errorBanner(listed.error), source.public_key && card("Authorize the cluster's key", authorization(source)), row(button("Try again", listAgain, { class: "primary" }))];
    found = listing.found(listed.vms);
    // A filter or the search hides VMs from the import too.
    const chosen = importable(found).filter((vm) => selected.has(vm.id));
    const action = chosen.length ? actionButton(`Import ${count(chosen.length, "VM")}`, () => importVms(name, chosen), "primary") : note("Select VMs to import them in their start order.");
    return listing.render(listed.vms, "It has no VMs.", button("Refresh", listAgain), listed.vms.length > 0 && h("div", { class: "row selection" }, action));
  }

  return {
    title: name,
    async load() {
      const source = await get(path`/sources/${name}`);
      const imports = JSON.stringify(source.imports.map((one) => [one.vm_id, one.state]));
      if (imports !== listedFor) loadVms();
      listedFor = imports;
      return source;
    },
    render: (source) => [
      heading(
        [source.name, note(`${KINDS[source.kind] ?? source.kind} at ${sourceAddress(source)}`)],
        button("Keys", () => showResult(`Keys of ${source.name}`, [h("p", {}, "Its host key is ", h("code", {}, source.fingerprint), "."), source.public_key && authorization(source)])),
        actionButton("Edit", () => editSource(source, listAgain)),
        actionButton("Remove", () => removeSource(source)),
      ),
      source.imports.length > 0 && card("Imports under way", table(IMPORT_COLUMNS, source.imports.map((one) => ({ ...one, id: one.vm_id })))),
      vmList(source),
    ],
  };
};
