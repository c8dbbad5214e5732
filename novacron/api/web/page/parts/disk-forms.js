// Forms that add a VM's disk, move it to another pool, and limit its I/O.

import { call, get, getOptional, nodePrefix, path, post } from "./api.js";
import { h } from "./dom.js";
import { withPageRemedy } from "./failover.js";
import { parseSize, rate } from "./format.js";
import { field, nameField, openForm, select, sizeField } from "./forms.js";
import { freeName } from "./free-names.js";
import { automatic, BUSES } from "./hardware-forms.js";
import { poolChoices } from "./pool-choices.js";
import { isMember } from "./projects.js";

export const formatLimits = ({ limit_iops, limit_bytes_per_second }) =>
  [limit_iops && `${limit_iops} IOPS`, limit_bytes_per_second && rate(limit_bytes_per_second)].filter(Boolean).join(", ");

async function poolsForDisks(vm) {
  // Two nodes may have the same name, and then this node's pools are the best guess.
  const pools = (await getOptional(`${nodePrefix(vm.node)}/pools`)).pools ?? (await get("/pools")).pools;
  return poolChoices(pools, vm.project);
}

export async function addDisk(vm) {
  const fields = [
    nameField(freeName(vm.disks.map((disk) => disk.name), "data")),
    sizeField("Size", "size_bytes", { value: "10 GiB", required: true }),
    select("Storage pool", "pool", [["", "The VM's pool"], ...(await poolsForDisks(vm))], ""),
    automatic("Bus", "bus", BUSES, { hint: "Automatic: like the first disk. SATA needs a stopped VM" }),
  ];
  openForm("Add disk", "Add", fields, (request) => post(path`/vms/${vm.id}/disks`, request).catch(withPageRemedy));
}

export async function moveDisk(vm, disk) {
  const others = (await poolsForDisks(vm)).filter(([name]) => name !== disk.pool);
  if (!others.length) throw new Error(`Cannot move ${disk.name}: ${vm.node} has no other storage pool.`);
  const fields = [
    h("p", {}, `The disk is in pool ${disk.pool}. ${vm.started_at ? "The VM keeps running. " : ""}Snapshots stay where they are.`),
    select("Destination pool", "pool", others),
  ];
  openForm(`Move ${disk.name}`, "Move", fields, (request) => post(path`/vms/${vm.id}/disks/${disk.name}/move`, request).catch(withPageRemedy));
}

const NO_LIMIT = /^(none|off|0)$/i;

function parseIops(text) {
  if (NO_LIMIT.test(text)) return 0;
  if (!/^\d+$/.test(text)) throw new Error("enter a whole number, such as 500");
  return Number(text);
}

export function limitDisk(vm, disk) {
  const shown = disk.limit_bytes_per_second && rate(disk.limit_bytes_per_second);
  function parseBandwidth(text) {
    // The shown rate is rounded, and must not replace the exact one.
    if (text === shown) return disk.limit_bytes_per_second;
    return NO_LIMIT.test(text) ? 0 : parseSize(text.replace(/\s*\/s$/i, ""));
  }
  const imposed = isMember() && formatLimits({ limit_iops: disk.imposed_iops, limit_bytes_per_second: disk.imposed_bytes_per_second });
  const fields = [
    h("p", {}, "Limits count reads and writes together, and apply at once.", imposed && ` An administrator allows at most ${imposed}.`),
    field("IOPS", "limit_iops", { value: disk.limit_iops, parse: parseIops, inputmode: "numeric", hint: "Empty: no limit" }),
    field("Bandwidth", "limit_bytes_per_second", { value: shown, parse: parseBandwidth, hint: "Such as 100 MiB/s. Empty: no limit" }),
  ];
  openForm(`Limit ${disk.name}`, "Save", fields, (limits) =>
    call("PATCH", path`/vms/${vm.id}/disks/${disk.name}/limits`, { limit_iops: 0, limit_bytes_per_second: 0, ...limits }),
  );
}
