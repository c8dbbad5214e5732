"""The disks and NICs that a named file has created, and no longer lists."""

from __future__ import annotations

from typing import Any

from novacron.cli.declarative.changes import Call, Change
from novacron.cli.declarative.cluster import View
from novacron.cli.declarative.site import Site
from novacron.cli.declarative.vm_state import (
    NEEDS_STOP,
    ROOT_DISK,
    attachment,
    keeps_running,
    publishing_nic,
)


def prune_devices(site: Site, change: Change, wanted: View, current: View) -> dict[str, Any]:
    """Add the removals to *change*, and return the *current* state of the VM without them."""
    nics, disks = unlisted_nics(site, wanted, current), []
    for nic in nics:
        change.differences.append(f"- NIC on {attachment(nic)}")
        change.deletions.append(f"the NIC of {change.name} on {attachment(nic)}")
        change.releases.append(Call("DELETE", f"vms/{current['id']}/nics/{nic['mac']}"))
    for name, disk in current["disks"].items():
        if name == ROOT_DISK or name in wanted.get("disks", ()):
            continue
        if not (site.prunes and site.has_created(disk)):
            continue
        if wanted.get("protect", current["protect"]):
            change.notes.append(f"disk {name} is not pruned: the VM is protected")
        elif disk["bus"] == "sata" and keeps_running(wanted, current):
            change.refused.append(f"- disk {name}: a SATA disk {NEEDS_STOP}")
        else:
            disks.append(name)
            change.differences.append(f"- disk {name}, to the trash")
            change.deletions.append(f"disk {name} of {change.name}")
    return {
        **current,
        "nics": [one for one in current["nics"] if one not in nics],
        "disks": {name: one for name, one in current["disks"].items() if name not in disks},
        "publishing_nic": publishing_nic(current),
        "pruned_nics": nics,
        "pruned_disks": disks,
    }


def unlisted_nics(site: Site, wanted: View, current: View) -> list[View]:
    """Return the NICs to prune. Without ``nics``, a file does not say which ones a VM has."""
    if not site.prunes or "nics" not in wanted:
        return []
    listed = [*map(attachment, wanted["nics"])]
    # Ports that the file does not list could not be published again after an interruption.
    needed = None if "publish" in wanted else publishing_nic(current)
    return [
        nic
        for nic in current["nics"]
        if site.has_created(nic) and attachment(nic) not in listed and nic is not needed
    ]
