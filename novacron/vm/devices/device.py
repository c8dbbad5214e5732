"""The device interface that starting, copying and migrating a VM use."""

from __future__ import annotations

import re
from abc import ABC, abstractmethod
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError
from novacron.vm.passthrough.sysfs import HostDevice
from novacron.vm.qemu.command_line import Option, encode_compact_json
from novacron.vm.qemu.disk_io import DiskIo
from novacron.vm.spec import Image, Vm
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.volumes import directory_of, state_name
from novacron.vm.storage.working_copies import WorkingCopy


class LaunchContext(Record):
    """The host on which a VM is about to start."""

    qemu_version: tuple[int, int]
    accelerator: str  # kvm or tcg
    pools: Pools
    images: Mapping[str, Image]  # by id; at least those that the VM requires
    vhost_slots: Container[int] = ()
    """The PCI slots of the NICs whose taps are followed by vhost-net descriptors."""
    disk_io: DiskIo = DiskIo()
    disks_only: bool = False
    """Whether QEMU only opens the VM's files, and never runs its guest."""
    pci_devices: Sequence[HostDevice] = ()
    """The host's device for each of the VM's PCI device names."""
    descriptors: Iterator[int] = iter(())
    """QEMU's numbers for the descriptors that it inherits; each device takes those of its own."""
    noreserve: bool = False
    """Whether guest RAM is exempt from the kernel's overcommit check."""
    numa_node: int | None = None  # the one that guest RAM prefers
    held_layers: Mapping[str, Sequence[str]] = {}
    """By disk name: its backing files, down to one that a former host's QEMU has locked to write."""
    secret_seed: bytes = b""
    """The seed with the guest's password. QEMU reads it from memory instead of the pool's file."""


class StateFile(Record):
    """A small file in which QEMU keeps a device's state. Every copy of the VM includes it."""

    name: str  # unique in the VM, the same on every host; also its name in an archive
    node: str  # QEMU's block node, through which a live migration mirrors it
    pool: str
    file: str  # relative to the pool
    working_copy: WorkingCopy | None = None
    """Where a companion process keeps the state. A running guest then has no block node for it."""


class Sandbox(Record):
    """The files and directories that QEMU may use for a device."""

    read_only: tuple[Path, ...] = ()
    read_write: tuple[Path, ...] = ()


class Device(ABC):
    """One device of a VM. The defaults describe a device that needs nothing from its host."""

    package: ClassVar[str] = ""
    """What placement demands for it. A host has that if :meth:`check_host_support` passes."""
    note_on_template: ClassVar[str] = ""
    """What the operator must know of the device when its VM becomes an image."""
    note_on_clone: ClassVar[str] = ""  # may name the {original}
    note_on_import: ClassVar[str] = ""
    """What to say when the state has come from another hypervisor."""
    note_on_firmware_change: ClassVar[str] = ""

    def validate_spec(self) -> None:  # noqa: B027
        """Raise VmInvalidError if no host could run this device. Pure."""

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:  # noqa: B027
        """Raise VmError if this host lacks something that the device needs."""

    def occupied_pci_slots(self) -> Sequence[int]:
        """Return the slots that the device occupies on the bus ``pci.0``."""
        return ()

    def qemu_machine_properties(self) -> Sequence[str]:
        """Return the device's additions to QEMU's ``-machine`` option."""
        return ()

    @abstractmethod
    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        """Return the device's QEMU command-line options.

        Saved memory and migration need identical devices, so what the guest sees must never change.
        """

    def sandbox_directories(self, vm: Vm, context: LaunchContext) -> Sandbox:
        """Return the host paths that the sandboxed QEMU needs for this device."""
        return Sandbox()

    def required_image_ids(self) -> Collection[str]:
        """Return the ids of the images that QEMU opens directly, which must migrate with the VM."""
        return ()

    def state_files(self, vm: Vm) -> Sequence[StateFile]:
        """Return the files in which QEMU keeps the device's state; none by default."""
        return ()

    def why_not_migratable(self, known_images: Container[str]) -> str:
        """Return why this device prevents migration, or an empty string."""
        return ""

    def why_state_cannot_be_saved(self) -> str:
        """Return why this device prevents live migration and memory snapshots, or an empty string."""
        return ""

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:  # noqa: B027
        """Create or replace the files derived from the spec alone, except in *skip_pools*."""

    async def prepare_boot(self, vm: Vm, pools: Pools) -> None:  # noqa: B027
        """Update the files that a booting guest reads. No QEMU has them open."""


class OptionalDevice(Device):
    """A device that a bool *setting*, which is not editable, gives to a new VM."""

    setting: ClassVar[str]
    title: ClassVar[str]  # in messages, with its article


class CompanionDevice(OptionalDevice):
    """A device that a process beside QEMU emulates. :mod:`novacron.vm.companions` runs that."""

    companion_memory_bytes: ClassVar[int] = 128 * MIB

    @abstractmethod
    def companion_command(self) -> Sequence[str]:
        """Return a command that serves descriptor 4 until QEMU closes it. Raises VmUnavailableError."""

    @abstractmethod
    def connected_options(self, descriptor: int) -> Sequence[Option]:
        """Return the options for a QEMU whose *descriptor* is connected to the companion."""

    @abstractmethod
    def working_copy(self, vm: Vm) -> WorkingCopy:
        """Describe the file in which the companion keeps the device's state."""

    @abstractmethod
    def check_state(self, vm: Vm, content: bytes) -> None:
        """Raise VmError if the state file is damaged, so that the companion does not replace it."""

    def imported_state(self, vm: Vm, content: bytes) -> bytes:
        """Return the state file for the *content* that another hypervisor had; empty if it is lost."""
        return b""

    def check_host_support(self, allowed_bridges: tuple[str, ...]) -> None:
        self.companion_command()

    def state_file(self, vm: Vm) -> StateFile:
        name = state_name(self.setting)
        node = f"{self.setting}.state"  # also names an NBD export, so no disk may be called so
        file = f"{directory_of(vm.id)}/{name}"
        return StateFile(name, node, vm.pool, file, self.working_copy(vm))

    def state_files(self, vm: Vm) -> Sequence[StateFile]:
        return [self.state_file(vm)]

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        if not context.disks_only:
            return self.connected_options(next(context.descriptors))
        # For an offline migration to mirror. A live one sends the state with the memory.
        return [state_file_option(vm, context.pools, self.state_file(vm))]

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:
        await pools.working_copies.discard(copy := self.working_copy(vm))
        if vm.pool not in skip_pools:
            blank = bytes(copy.size_bytes)
            await driver_for(pools, vm.pool).write_file(self.state_file(vm).file, blank)


def check_pattern(what: str, value: str, pattern: str) -> None:
    """Raise VmInvalidError unless *value* matches; a comma would inject a QEMU option."""
    if not re.fullmatch(pattern, value):
        raise VmInvalidError(f"{value[:60]!r} is not a valid {what}", remedy=f"correct the {what}")


def state_file_protocol(pools: Pools, file: StateFile) -> dict[str, Any]:
    """Return the options of the block node below a state file's raw node."""
    volume = driver_for(pools, file.pool).vm_blockdev(file.file, "raw")
    node: dict[str, Any] = volume["file"]
    del node["discard"]
    if "size" in volume:
        return volume  # A part of a device. As a node of its own, a move can swap it like a file.
    # QEMU never flushes a flash device, and librbd's cache would die with it.
    return node if node["driver"] == "file" else node | {"cache": {"direct": True}}


def state_file_option(vm: Vm, pools: Pools, file: StateFile) -> Option:
    """Return the option with which QEMU opens a state file for writing."""
    node = {"driver": "raw", "node-name": file.node, "read-only": False}
    node = with_failover_options(vm, node | {"file": state_file_protocol(pools, file)})
    return "blockdev", encode_compact_json(node)


def with_failover_options(vm: Vm, node: dict[str, Any]) -> dict[str, Any]:
    """Add the cache and locking options that fail-over needs to a writable block node."""
    if vm.on_node_loss == "restart":
        # A fenced host would still write out its page cache.
        node["cache"] = {"direct": True}
    if vm.taken is not None and not vm.taken.locks and node["file"]["driver"] == "file":
        # The previous QEMU has stopped, but keeps its locks while its host is unavailable.
        node["file"]["locking"] = "off"
    return node
