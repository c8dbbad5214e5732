"""What a source is, and what its driver reports, alike for every kind of source.

Classes that derive from ``Stored`` may be kept in records. All text in them comes from the source.
Names, tags, losses and blockers have passed :func:`printable`; descriptors, locators and marks
have not, and are not for display.
"""

from __future__ import annotations

import re
from typing import Final, Literal

from pydantic import Field

from novacron.files.stored import Stored
from novacron.record import Record
from novacron.vm.foreign.model import ForeignVm

Kind = Literal["libvirt", "proxmox", "esxi"]
State = Literal["running", "stopped", "paused", "suspended"]
"""suspended: not running, but with saved memory that belongs to the disks' content."""

MAX_VMS: Final = 10_000
MAX_DESCRIPTOR_BYTES: Final = 768 * 1024
MAX_FIRMWARE_STATE_BYTES: Final = 8 * 1024 * 1024


class Address(Stored):
    """How to log in to a source. It holds secrets: store it only sealed."""

    kind: Kind
    host: str
    port: int = 22
    user: str = "root"
    host_key: str
    """The only key that the source may present, as ``ssh-ed25519 AAAA…``."""
    private_key: str = Field("", repr=False)
    password: str = Field("", repr=False)


class Blocker(Record):
    """A reason why a VM cannot be imported now."""

    why: str
    remedy: str


class Startup(Stored):
    """What starts a VM without an operator. The guard turns it off, so record it before."""

    autostart: bool = False
    ha: str = ""
    """The state that the source's HA is asked to keep, in its own word; empty without HA."""
    details: dict[str, str] = Field(default_factory=dict)
    """Whatever else the driver needs to restore it."""


class SourceVm(Record):
    """A VM as a listing shows it, for which no disk is opened."""

    id: str
    """What the driver's methods take: libvirt's UUID, or the number at Proxmox VE and ESXi."""
    name: str
    state: State
    foreign: ForeignVm | None
    """As ``read_descriptor`` gives it; None if that fails, and then a blocker says why."""
    startup: Startup
    tags: tuple[str, ...] = ()
    start_order: int | None = None
    """Lower numbers start first, and VMs without one last."""
    disk_bytes: int = 0
    """The size of all disks, or 0 if only an inspection tells."""
    losses: tuple[str, ...] = ()
    """What is not carried over, besides ``foreign.omitted``."""
    blockers: tuple[Blocker, ...] = ()
    guarded_by: str = ""
    """The holder of the VM's guard, if it has one. That is not among the blockers."""


class SourceDisk(Stored):
    label: str
    """That of its ``ForeignDisk``."""
    size_bytes: int
    """As the guest sees it. The disk is served only while it has this size."""
    locator: str
    """Tells the driver where the disk is, and in which format. It holds no secret."""
    allocated_bytes: int | None = None
    """What it occupies at the source, if known. That is an estimate of the data to copy."""


class Inspection(Record):
    """All that an import needs to know before the VM stops."""

    vm: SourceVm
    """With the blockers and losses of its disks too, and with their sizes in ``foreign``."""
    descriptor: str
    """For ``read_descriptor``; without the guard."""
    disks: tuple[SourceDisk, ...]
    """One for each of ``vm.foreign.disks``, in that order, unless there are blockers."""
    has_uefi_variables: bool = False
    has_tpm_state: bool = False
    """Whether ``read_firmware`` will give these. ``foreign.omitted`` lists both as lost anyway."""

    @property
    def has_firmware_state(self) -> bool:
        return self.has_uefi_variables or self.has_tpm_state


class Firmware(Record):
    """A stopped VM's state outside its disks. Untrusted; empty where the source has none."""

    uefi_variables: bytes = b""
    """OVMF's variable store, as a raw flash image."""
    tpm_state: bytes = b""
    """Of a TPM 2.0, as swtpm keeps it in ``tpm2-00.permall``."""

    @property
    def device_states(self) -> dict[str, bytes]:
        """By the settings of the devices."""
        return {"tpm": self.tpm_state}


class Guard(Record):
    """What keeps a VM from starting at the source, as read back from there."""

    holder: str
    """Who set the guard; empty if there is none."""
    prevents_start: bool
    """Whether the source refuses an ordinary start."""
    startup: Startup
    not_enforced: tuple[str, ...] = ()
    """The ways in which the VM can still start, as sentences for the operator. Without a holder,
    those that a guard would leave."""
    undo_by_hand: str = ""
    """How the source's operator lifts the guard without NovaCron."""


class Mark(Stored):
    """A stopped VM and its disks at one moment, in the driver's own terms."""

    facts: dict[str, str]


def check_holder(holder: str) -> None:
    """Raise ValueError unless *holder* can name a guard's holder, which needs no quoting."""
    if not re.fullmatch("[A-Za-z0-9-]{1,64}", holder):
        raise ValueError(f"{holder!r} cannot hold a guard")


def printable(text: str, limit: int = 200) -> str:
    """Return a source's text as one short line that a terminal shows as it is."""
    line = " ".join(text[: limit * 4].split())
    shown = "".join(one if one.isprintable() else "?" for one in line)
    return shown if len(shown) <= limit else f"{shown[: limit - 1]}…"
