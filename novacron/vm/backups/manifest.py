"""A backup's manifest: all that an empty cluster needs beside the disks and images."""

from __future__ import annotations

from typing import Any, Final

from novacron.files.stored import Stored
from novacron.units import VmId
from novacron.vm.archive.members import ImageOrigin
from novacron.vm.spec import Vm

FORMAT: Final = 1


class MediaFile(ImageOrigin):
    file: str
    sha256: str


class Lineage(Stored):
    """What tells a VM from others of its name."""

    id: VmId
    name: str
    ancestors: dict[str, float] = {}  # noqa: RUF012 - as in a VM's record


class VmAtSite(Lineage):
    site: str


class ClusterOutline(Stored):
    """The rest of the cluster at the time of a backup. The newest says what had been deleted."""

    vms: list[Lineage]
    networks: list[dict[str, Any]]
    """The requests that create all guest networks."""
    schedules: list[dict[str, Any]]
    target: str
    """The name under which the schedules know the backup's target."""
    away: tuple[VmAtSite, ...] = ()
    """The VMs that are missing from :attr:`vms` because another site had them."""
    member_schedules: tuple[dict[str, Any], ...] = ()
    """Apart from :attr:`schedules`, which release b6d326f0 restores as the administrators'."""


class Manifest(Stored):
    format: int = FORMAT
    vm: Vm
    disks: dict[str, list[str]]
    """By disk name: the full copy, then its increments."""
    media: dict[str, MediaFile]
    """ISOs, kernel and initrd, by their names in an export."""
    state: dict[str, str]
    """State files such as the UEFI variables, by name, in base64."""
    networks: list[dict[str, Any]]
    """The requests that create the VM's guest networks."""
    cluster: ClusterOutline | None = None
    """None in the backups of earlier releases, and of a node that had no quorum."""
