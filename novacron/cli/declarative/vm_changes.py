"""Compares an existing VM with its declaration."""

from __future__ import annotations

import difflib
from itertools import zip_longest
from typing import Any

from novacron.cli.declarative import keys
from novacron.cli.declarative.changes import Call, Change, Comparison, inline
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.values import write_rule
from novacron.cli.declarative.vm_firmware import take_firmware
from novacron.cli.declarative.vm_state import ROOT_DISK, read_state
from novacron.orchestration.networks.requests import EditNic
from novacron.orchestration.requests import EditVm
from novacron.orchestration.storage.requests import AddDisk
from novacron.vm.devices.cdrom import DRIVE_SLOTS
from novacron.vm.settings import SETTINGS

IMAGE_KINDS = {"image": "disk", "kernel": "boot", "initrd": "boot"}
_NEEDS_STOP = "needs the VM stopped; stop it and apply again"
_LIMITS = ("limit_iops", "limit_bytes_per_second")


def compare_vm(cluster: Cluster, vm_id: str, wanted: View) -> tuple[Change, View]:
    """Return what would make the VM match *wanted*, and its current state."""
    vm = cluster.get(f"vms/{vm_id}")
    current = read_state(cluster, vm, wanted)
    resolved = {name: cluster.image_name(wanted[name]) for name in IMAGE_KINDS if name in wanted}
    # The name may have been deleted since, or given to a newer image.
    if vm["image"] and vm["image"].lower() == (resolved.get("image") or "").lower():
        del resolved["image"]
    fields = {name: one for name, one in wanted.items() if name not in IMAGE_KINDS} | resolved
    if "isos" in wanted:
        fields["isos"] = [*map(cluster.image_name, wanted["isos"])]
    change = Change("VM", vm["name"])
    _VmComparison(change, fields, current).run()
    if vm["restart_needed"] and not change.calls:
        change.notes.append(restart_hint(vm["name"]))
    return change, current


def restart_hint(name: str) -> str:
    return f"some changes wait for `novacron vm restart {name}`"


def attachment(nic: View) -> str:
    return nic.get("network") or f"bridge {nic['bridge']}"


class _VmComparison:
    def __init__(self, change: Change, wanted: View, current: View) -> None:
        self._change = change
        self._wanted = wanted
        self._current = current
        self._edit: dict[str, Any] = {}

    def run(self) -> None:
        """List the calls in an order that works: settings may refer to disks and NICs."""
        settings = Comparison(self._change, keys.VM, self._wanted, self._current)
        for compared_below in ("pool", "isos"):
            settings.differing.pop(compared_below, None)
        if settings.differing.pop("node", None):
            self._change.notes.append(
                f"stays on {self._current['node']}: node places only a new VM"
            )
        state = settings.take("state").get("state")
        if state == "stopped":
            self._call("POST", "/stop", {})
        self._compare_disks()
        if "isos" in self._wanted:
            self._compare_isos()
        if "nics" in self._wanted:
            self._compare_nics()
        if "firewall" in self._wanted:
            self._compare_firewall(self._wanted["firewall"], self._current["firewall"])
        edit = settings.take(*EditVm.model_fields)
        firmware = take_firmware(
            self._change.name, settings, self._wanted, self._current, runs=self._keeps_running
        )
        # UEFI cannot boot from every bus: it goes before such a disk comes, and comes after it went.
        if firmware.get("firmware") == "bios":
            self._call("POST", "/firmware", firmware)
        self._patch("", edit | self._edit)
        if firmware.get("firmware") == "uefi":
            self._call("POST", "/firmware", firmware)
        if self._keeps_running and (
            waiting := [
                keys.VM[name].name
                for name in edit
                if name in SETTINGS and SETTINGS[name].needs_restart(edit[name])
            ]
        ):
            self._change.notes.append(f"from the next restart: {', '.join(waiting)}")
        settings.refuse("fixed when the VM is created")
        if state == "running":
            self._call("POST", "/start", {})

    @property
    def _keeps_running(self) -> bool:
        return "stopped" not in (self._current["state"], self._wanted.get("state"))

    def _call(self, method: str, path: str, body: View | None = None) -> None:
        self._change.calls.append(Call(method, f"vms/{self._current['id']}{path}", body))

    def _patch(self, path: str, body: View) -> None:
        if body:
            self._call("PATCH", path, body)

    def _compare_disks(self) -> None:
        declared, existing = self._wanted.get("disks", {}), self._current["disks"]
        pool = {"pool": self._wanted["pool"]} if "pool" in self._wanted else {}
        for name, disk in existing.items():
            if name in declared or name == ROOT_DISK:
                self._compare_disk(pool | declared.get(name, {}), disk)
            elif "disks" in self._wanted:
                self._change.notes.append(f"disk {name} is not in the file, and stays")
        for name, disk in declared.items():
            if name not in existing:
                self._add_disk(disk.name, pool | disk)

    def _add_disk(self, name: str, disk: View) -> None:
        self._change.differences.append(f"+ disk {name}: {inline(keys.written(keys.DISK, disk))}")
        fields = {field: one for field, one in disk.items() if field in AddDisk.model_fields}
        self._call("POST", "/disks", {"name": name, **fields})
        self._patch(f"/disks/{name}/limits", {one: disk[one] for one in _LIMITS if disk.get(one)})

    def _compare_disk(self, wanted: View, current: View) -> None:
        path = f"/disks/{current['name']}"
        disk = Comparison(self._change, keys.DISK, wanted, current, f"disk {current['name']}: ")
        if wanted.get("size_bytes", 0) < current["size_bytes"]:
            disk.refuse("a disk cannot shrink", "size_bytes")
        if move := disk.take("pool"):
            self._call("POST", f"{path}/move", move)
        self._patch(path, disk.take("size_bytes"))
        self._patch(f"{path}/limits", disk.take(*_LIMITS))
        self._replace_device(disk, "bus", "disk_buses", current["name"])
        disk.refuse("fixed when the disk is created")

    def _replace_device(self, device: Comparison, field: str, edit_field: str, name: str) -> None:
        if self._keeps_running:
            device.refuse(_NEEDS_STOP, field)
        elif taken := device.take(field):
            self._edit.setdefault(edit_field, {})[name] = taken[field]

    def _compare_isos(self) -> None:
        drives = self._current["drives"]
        for drive, iso in zip_longest(DRIVE_SLOTS, self._wanted["isos"]):
            if iso == drives.get(drive):
                continue
            difference = f"{drive}: {drives.get(drive) or 'none'} -> {iso or 'none'}"
            if drive not in drives and self._keeps_running:
                self._change.refused.append(f"{difference}: a new drive {_NEEDS_STOP}")
            else:
                self._change.differences.append(difference)
                self._call("POST", f"/cdroms/{drive}", {"iso": iso})

    def _compare_nics(self) -> None:
        unmatched: list[Any] = [*self._current["nics"]]
        for wanted in self._wanted["nics"]:
            place = attachment(wanted)
            current = next((one for one in unmatched if attachment(one) == place), None)
            if current is not None:
                unmatched.remove(current)
                nic = Comparison(self._change, keys.NIC, wanted, current, f"NIC on {place}: ")
                self._patch(f"/nics/{current['mac']}", nic.take(*EditNic.model_fields))
                self._replace_device(nic, "model", "nic_models", current["name"])
                nic.refuse("fixed when the NIC is added")
            elif "bridge" in wanted:
                self._change.refused.append(f"NIC on {place}: only a new VM can get one; use a lan")
            else:
                self._change.differences.append(f"+ NIC: {inline(keys.written(keys.NIC, wanted))}")
                self._call("POST", "/nics", wanted)
        self._change.notes += [
            f"the NIC on {attachment(one)} is not in the file, and stays" for one in unmatched
        ]

    def _compare_firewall(self, wanted: View, current: View) -> None:
        firewall = Comparison(self._change, keys.FIREWALL, wanted, current, "firewall: ")
        # In one call, so that the VM is never without its rules.
        self._patch("/firewall", dict(firewall.differing))
        firewall.take("inbound", "outbound")
        if "rules" in firewall.differing:
            old, new = ([*map(write_rule, one["rules"])] for one in (current, wanted))
            self._change.differences += [
                f"{line[0]} firewall rule: {line[1:]}"
                for line in [*difflib.unified_diff(old, new, n=0)][2:]
                if line[0] in "+-"
            ]
