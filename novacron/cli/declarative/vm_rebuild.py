"""Rebuilds an existing VM whose image or cloud-init data differ, if its declaration allows that."""

from __future__ import annotations

from typing import Any, Final

from novacron.cli.declarative.changes import Change, Comparison
from novacron.cli.declarative.cluster import View
from novacron.cli.declarative.vm_creation import declared_password
from novacron.cli.declarative.vm_state import ROOT_DISK

REBUILT_FIELDS: Final = ("image", "kernel", "initrd", "ssh_keys", "user_data")


def take_rebuild(
    change: Change, settings: Comparison, declared: View, current: View
) -> dict[str, Any]:
    """Return the body of the request that rebuilds the VM, or an empty one.

    *declared* names the images as the file does, so that one from the catalog is downloaded.
    """
    for unstored in ("rebuild", "password_file"):
        settings.differing.pop(unstored, None)
    if not declared.get("rebuild") or settings.differing.keys().isdisjoint(REBUILT_FIELDS):
        return {}
    if current["protect"]:
        # Even if the file ends the protection: one slip must not cost both.
        settings.refuse("the VM is protected; end that first, and apply again", *REBUILT_FIELDS)
        return {}
    body = {field: declared[field] for field in settings.take(*REBUILT_FIELDS, "append")}
    if "image" in declared:  # A disk that was moved or restored no longer knows it.
        body["image"] = declared["image"]
    if size_bytes := declared.get("disks", {}).get(ROOT_DISK, {}).get("size_bytes"):
        body["disk_bytes"] = size_bytes
    change.differences.append("rebuild, with a new root disk")
    change.deletions.append(f"the root disk of {change.name}")
    return body | declared_password(declared) | {"force": True}
