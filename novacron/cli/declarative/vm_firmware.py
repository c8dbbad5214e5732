"""Compares the firmware of an existing VM with its declaration."""

from __future__ import annotations

from typing import Any

from novacron.cli.declarative.changes import Comparison
from novacron.cli.declarative.cluster import View
from novacron.cli.declarative.vm_creation import check_hardware
from novacron.cli.declarative.vm_state import ROOT_DISK
from novacron.vm.errors import VmInvalidError

_FIELDS = ("firmware", "secure_boot", "chipset")


def take_firmware(
    name: str, settings: Comparison, wanted: View, current: View, *, runs: bool
) -> View:
    """Return the body of the request that changes the firmware, or an empty one."""
    if settings.differing.keys().isdisjoint(_FIELDS):
        return {}
    if runs:
        settings.refuse("needs the VM stopped; stop it and apply again", *_FIELDS)
        return {}
    after: dict[str, Any] = {**current, **wanted}
    body = {field: after[field] for field in _FIELDS}
    root = {**current["disks"].get(ROOT_DISK, {}), **wanted.get("disks", {}).get(ROOT_DISK, {})}
    boots = {"disk_bus": root.get("bus", "virtio"), "boot_order": after.get("boot_order", ())}
    try:
        check_hardware({"name": name, "kernel": current.get("kernel"), **boots, **body})
    except VmInvalidError as exc:
        settings.refuse(exc.what, *_FIELDS)
        return {}
    settings.take(*_FIELDS)
    return body
