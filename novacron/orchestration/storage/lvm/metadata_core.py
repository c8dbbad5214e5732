"""Which version of a group's metadata is the latest, and whether that is certain. Pure.

docs/internals/lvm-metadata.md has the argument.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from novacron.files.stored import Stored
from novacron.record import Record


class LastChange(Stored):
    """The version with which a turn has ended. It is the latest until the next turn begins."""

    sequence: int
    turn: int
    epoch: int


class HostVersions(Record):
    last_read: int
    """0 if the host has never read the group, or has lost its copies."""
    saved: Collection[int]


class Evidence(Record):
    """What is known of a group whose first area cannot be read."""

    on_device: int
    """The newest version that an area has committed; 0 if none is left."""
    hosts: Mapping[str, HostVersions]
    """By name, the hosts that use the pool and have responded."""
    silent: Collection[str]
    """The names of the others that may have used it."""
    noted: int = 0
    """The version of the :class:`LastChange`, if there is one."""
    is_note_current: bool = False


class Latest(Record):
    sequence: int
    """The highest that anybody knows of; 0 if none."""
    doubt: str
    """Why another one may be the latest."""


def find_latest(evidence: Evidence) -> Latest:
    hosts, on_device, noted = evidence.hosts, evidence.on_device, evidence.noted
    latest = max(on_device, noted, *(one.last_read for one in hosts.values()))
    if not latest:
        return Latest(0, "no host that responds has saved a version, and the LUN has none")
    for name, one in sorted(hosts.items()):
        if one.last_read < latest and latest in one.saved:
            why = f"{name} has read version {one.last_read} after {latest}, so the LUN went back"
            return Latest(latest, why)
    # LVM commits to the first area, and then to the second.
    if on_device and latest > on_device + 1:
        return Latest(latest, f"the LUN has version {on_device}, and not {latest}")
    if evidence.is_note_current and latest != noted:
        return Latest(latest, f"the cluster's last change has left version {noted}, not {latest}")
    unknown = sorted({*evidence.silent, *(name for name in hosts if not hosts[name].last_read)})
    if on_device or evidence.is_note_current or not unknown:
        return Latest(latest, "")
    return Latest(latest, f"{', '.join(unknown)} may have made a later one, and cannot tell")
