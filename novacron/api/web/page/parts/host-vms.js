// The VMs of a host that responds, with what each uses.

import { listLink } from "./address.js";
import { getOptional, nodePrefix } from "./api.js";
import { h } from "./dom.js";
import { Listing } from "./table.js";
import { stateBadge } from "./vm-forms.js";
import { USAGE_COLUMNS, withUsage } from "./vm-usage.js";
import { errorBanner, link, list, note, row } from "./widgets.js";

const COLUMNS = [
  { title: "VM", value: (vm) => vm.name, cell: (vm) => link(vm.name, "machines", vm.id) },
  { title: "Tags", minor: true, wraps: true, value: (vm) => vm.tags?.join(" "), cell: (vm) => list(vm.tags ?? []) },
  { title: "State", wraps: true, value: (vm) => vm.state, cell: (vm) => [stateBadge(vm), note(vm.why)] },
  ...USAGE_COLUMNS,
];

export class HostVms {
  #listing = new Listing("host-vms", COLUMNS, "VM");

  /** Return `{vms}` or `{error}`. Only that node is asked, so that the cost does not grow with the cluster. */
  async load(node) {
    const [{ vms, error }, used] = await Promise.all([getOptional(`${nodePrefix(node.node_id)}/vms`), getOptional(`${nodePrefix(node.node_id)}/usage`)]);
    const usage = new Map(used.vms?.map((one) => [one.id, one]));
    return error ? { error } : { vms: vms.map((vm) => withUsage(vm, usage)) };
  }

  render = (node, { vms, error }) =>
    h(
      "section",
      { class: "view", key: "vms" },
      row(h("h2", {}, "Its VMs"), vms?.length > 0 && listLink("Select and change them in the list of VMs", "machines", { node: node.name })),
      error ? errorBanner(error, "Its VMs cannot be listed.") : this.#listing.render(vms, `${node.name} has no VMs.`),
    );
}
