// The VMs of all nodes.

import { get, getOptional, user } from "../parts/api.js";
import { byNode, clusterHeading, paceFor, silentNodeWarning } from "../parts/cluster.js";
import { h, redraw } from "../parts/dom.js";
import { bytes, duration, MAX_NAMED, sortByName } from "../parts/format.js";
import { openOnce } from "../parts/forms.js";
import { shortName } from "../parts/projects.js";
import { bulkActions } from "../parts/vm-bulk.js";
import { VmChecks } from "../parts/vm-checks.js";
import { createVm, powerButton, stateBadge } from "../parts/vm-forms.js";
import { importVm } from "../parts/vm-import.js";
import { USAGE_COLUMNS, withUsage } from "../parts/vm-usage.js";
import { Listing } from "../parts/table.js";
import { isDense } from "../parts/table-controls.js";
import { actionButton, link, list, note, warning } from "../parts/widgets.js";

const ACTION_BY_STATE = { stopped: "Start", running: "Stop", paused: "Resume" };

const USAGE_INTERVAL_MS = 15000;
const DENSE_TAGS = 3;

// A node that does not respond last reported an uptime which may have ended since.
const uptime = (vm) => (vm.state === "unknown" ? null : vm.uptime_seconds);

function addressCell({ addresses, networks }) {
  const most = isDense() ? 1 : 2;
  return [list(addresses.slice(0, most)), addresses.length > most && ", …", note(networks?.map(shortName).join(", "))];
}

function tagCell({ tags = [] }, filterLink) {
  const most = isDense() ? DENSE_TAGS : MAX_NAMED;
  return [list(tags.slice(0, most).map((tag) => filterLink("tag", tag))), tags.length > most && ", …"];
}

const FILTERS = [
  { key: "tag", title: "Tag", of: (vm) => vm.tags },
  byNode(),
  { key: "state", title: "State", of: (vm) => vm.state },
  { key: "project", title: "Project", of: (vm) => vm.project, hiddenIfAlike: true },
  { key: "promise", title: "Promises", all: "Any promises", of: (vm) => vm.broken && "broken", choices: () => [["broken", "Does not hold"]] },
];

const columns = (filterLink) => [
  { title: "Name", value: (vm) => vm.name, cell: (vm) => link(vm.name, "machines", vm.id) },
  { title: "Tags", minor: true, wraps: true, value: (vm) => vm.tags?.join(" "), cell: (vm) => tagCell(vm, filterLink) },
  { title: "State", wraps: true, value: (vm) => vm.state, cell: (vm) => [stateBadge(vm), note(vm.why), vm.broken?.map(({ text, why }) => note(`Does not hold: ${text}. Why: ${why}`))] },
  { title: "Node", value: (vm) => vm.node, cell: (vm) => filterLink("node", vm.node) },
  ...USAGE_COLUMNS,
  { title: "Addresses", minor: true, wraps: true, value: (vm) => vm.addresses.join(" "), cell: addressCell },
  { title: "Uptime", minor: true, value: uptime, cell: (vm) => duration(uptime(vm)) },
  { title: "vCPUs", unlisted: true, value: (vm) => vm.cpus },
  { title: "Memory size", unlisted: true, value: (vm) => vm.memory_bytes, cell: (vm) => bytes(vm.memory_bytes) },
  { title: "Image", unlisted: true, value: (vm) => shortName(vm.image) },
  { title: "Networks", unlisted: true, value: (vm) => vm.networks?.map(shortName).join(" ") },
  { title: "Start at boot", unlisted: true, value: (vm) => vm.autostart },
  { title: "Protection", unlisted: true, value: (vm) => (vm.protect ? "protected" : "") },
  { end: true, cell: (vm) => ACTION_BY_STATE[vm.state] && powerButton(vm, ACTION_BY_STATE[vm.state]) },
];

export default () => {
  const selected = new Set();
  const checks = new VmChecks();
  let found = [];
  let usage = new Map();
  let usageAt = -Infinity;

  /** The nodes measure no more often. The list does not wait for it, since a node may be slow. */
  async function loadUsage() {
    if (performance.now() - usageAt < USAGE_INTERVAL_MS) return;
    usageAt = performance.now();
    const { vms = [] } = await getOptional("/cluster/usage").catch(() => ({}));
    if (!vms.length && !usage.size) return;
    usage = new Map(vms.map((one) => [one.id, one]));
    redraw();
  }

  let joined = {};

  /** Return the same array for the same data, which the listing then need not sort again. */
  function rows(listed) {
    const { broken } = checks;
    if (joined.listed !== listed || joined.usage !== usage || joined.broken !== broken) {
      const rows = [...listed.vms, ...listed.elsewhere].map((vm) => withUsage(vm, usage));
      if (broken) for (const vm of rows) vm.broken = broken.get(vm.id);
      joined = { listed, usage, broken, rows };
    }
    return joined.rows;
  }

  function box(label, vms) {
    function onchange({ target }) {
      for (const { id } of vms) selected[target.checked ? "add" : "delete"](id);
      redraw();
    }
    const checked = vms.every((vm) => selected.has(vm.id));
    return h("input", { type: "checkbox", class: "changes", "aria-label": label, checked, onchange });
  }

  const boxes = { tight: true, head: () => [h("span", { class: "unseen" }, "Selected"), box("Select all", found)], cell: (vm) => box(`Select ${vm.name}`, [vm]) };
  const listing = new Listing("machines", [boxes, ...columns((key, value) => listing.filterLink(key, value))], "Name", { filters: FILTERS });
  const isListed = (id) => found.some((vm) => vm.id === id);
  return {
    title: "VMs",
    pace: paceFor,
    load() {
      const listed = get("/cluster/vms");
      loadUsage();
      return listed;
    },
    render(listed) {
      checks.follow(listing.query.termsOf("promise").length > 0);
      const all = rows(listed);
      const instead = checks.placeholder();
      found = instead ? [] : listing.found(all);
      // Bulk actions skip VMs that a filter or the search hides.
      const chosen = found.filter((vm) => selected.has(vm.id));
      const none = ["No VMs yet. Add an ", link("image", "images"), ", then create a VM from it."];
      return [
        clusterHeading(
          "VMs",
          user.cluster_role === "admin" && link("Move in from another hypervisor", "sources"),
          actionButton("Import VM", () => openOnce(importVm)),
          actionButton("Create VM", () => openOnce(createVm), "primary"),
        ),
        sortByName(listed.nodes).map((node) => node.status !== "up" && silentNodeWarning(`${node.name} did not report the state of its VMs.`, node.why)),
        checks.warnings(),
        listing.render(all, none, null, all.length > 0 && bulkActions(chosen, isListed), instead),
      ];
    },
  };
};
