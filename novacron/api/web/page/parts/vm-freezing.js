// For which copies of its disks the guest agent freezes a VM's file systems.

import { call, path } from "./api.js";
import { h } from "./dom.js";
import { checkbox, openForm } from "./forms.js";
import { actionButton, facts, row } from "./widgets.js";

const USES = { freeze_backups: "Backups, exports, clones and snapshots", freeze_replicas: "Replica", freeze_sites: "Copies to other sites" };

function editFreezing(vm) {
  const fields = [
    h("p", {}, "The guest agent freezes the file systems for the copies that you choose. Other copies look as after a power cut."),
    Object.entries(USES).map(([name, label]) => checkbox(label, name, vm[name])),
    vm.os === "windows" && h("p", {}, "On Windows, each freeze is a VSS backup, which by default breaks SQL Server's own differential backups."),
  ];
  openForm(`Freezing of ${vm.name}`, "Save", fields, (request) =>
    call("PATCH", path`/vms/${vm.id}`, Object.fromEntries(Object.keys(USES).map((name) => [name, Boolean(request[name])]))),
  );
}

/** Whether the release on the VM's node has these settings. */
export const hasFreezeSettings = (vm) => typeof vm.freeze_backups === "boolean";

export const freezingFacts = (vm) => [
  facts(Object.fromEntries(Object.entries(USES).map(([name, label]) => [label, vm[name] ? "On" : "Off"]))),
  !vm.stranded && row(actionButton("Edit freezing", () => editFreezing(vm))),
];
