"""The machines and images of this node: in memory to be asked, in the host's records to be kept."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any

import trio

from novacron.database.host_records import Change, HostRecords, Put, Remove
from novacron.database.store import DatabaseConflictError
from novacron.orchestration.references import find
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import Image, Vm

_KINDS = {
    "disk": ("a disk image", "--image"),
    "iso": ("an installation medium", "--iso"),
    "boot": ("a kernel or an initrd", "--kernel or --initrd"),
}

Store = Callable[..., Awaitable[None]]
"""Takes changes to the host's records, and makes all or none."""


class Inventory:
    """Every description there is. What changes one goes through here.

    Args:
      on_change: called with the kind (vm, image) and the id of what was changed or removed.
    """

    def __init__(self, records: HostRecords, on_change: Callable[[str, str, str], None]) -> None:
        self._records = records
        self._on_change = on_change
        self._machines: dict[str, Vm] = {}
        self._images: dict[str, Image] = {}
        self._writing = trio.Lock()

    async def open(self) -> None:
        for body in await self._records.load("machine"):
            machine = Vm.model_validate_json(body)
            self._machines[machine.id] = machine
        for body in await self._records.load("image"):
            image = Image.model_validate_json(body)
            self._images[image.id] = image

    # --- Machines --------------------------------------------------------------------------------

    @property
    def machines(self) -> Mapping[str, Vm]:
        return self._machines

    def machine(self, reference: str) -> Vm:
        """Raises VmNotFoundError, VmInvalidError."""
        return find(
            reference, self._machines, lambda one: one.name, "virtual machine", "novacron vm list"
        )

    def check_name(self, name: str, but: str = "") -> None:
        """Raises VmConflictError: another machine than *but* has it."""
        for machine in self._machines.values():
            if machine.name.lower() == name.lower() and machine.id != but:
                raise VmConflictError(
                    f"there is a virtual machine {machine.name} already",
                    remedy=f"choose another name; `novacron vm show {machine.name}` shows that one",
                )

    def to_record(self, machine: Vm) -> Put:
        """The change that keeps *machine*, for :meth:`cache` to follow once it is made."""
        return Put("machine", machine.id, machine.name, machine.model_dump_json())

    def cache(self, machine: Vm) -> None:
        self._machines[machine.id] = machine
        self._on_change("vm", machine.id, machine.name)

    async def save(self, vm: Vm) -> Vm:
        """Replace the whole record. For a VM that exists, :meth:`update` loses no concurrent change.

        Raises VmConflictError: its name was taken meanwhile.
        """
        async with self._writing:
            return await self._write(vm, self._records.apply)

    async def update(self, id: str, /, **changes: Any) -> Vm:
        """Set some fields of the VM as it is now. Raises as :meth:`modify`."""
        if unknown := changes.keys() - Vm.model_fields.keys():
            raise TypeError(f"a VM has no field {', '.join(sorted(unknown))}")
        return await self.modify(id, lambda vm: vm.model_copy(update=changes))

    async def modify(self, id: str, change: Callable[[Vm], Vm], store: Store | None = None) -> Vm:
        """Save what *change* makes of the VM as it is now. No other write comes in between.

        Args:
          change: May raise; nothing is saved then.
          store: Writes the record in one transaction with something else, as ``task.commit`` does. It must
            not write through the inventory.

        Raises:
          VmNotFoundError: the VM was deleted.
          VmConflictError: its new name is taken.
        """
        async with self._writing:
            return await self._write(change(self.machine(id)), store or self._records.apply)

    async def _write(self, vm: Vm, store: Store) -> Vm:
        # Cancelled between the two, the file and the cache would differ.
        with trio.CancelScope(shield=True):
            try:
                await store(self.to_record(vm))
            except DatabaseConflictError:
                self.check_name(vm.name, vm.id)
                raise
            self.cache(vm)
        return vm

    async def drop(self, id: str) -> None:
        """Harmless when there is none."""
        async with self._writing:
            await self._records.apply(Remove("machine", id))
            self.dropped(id)

    def dropped(self, id: str) -> None:
        machine = self._machines.pop(id, None)
        if machine is not None:
            self._on_change("vm", id, machine.name)

    # --- Images ----------------------------------------------------------------------------------

    @property
    def images(self) -> Mapping[str, Image]:
        return self._images

    def image(self, reference: str, kinds: Collection[str] = ()) -> Image:
        """By name, id or hash, which is the same on all nodes. Raises VmNotFoundError, VmInvalidError."""
        known = {id: one for id, one in self._images.items() if not kinds or one.kind in kinds}
        for one in known.values():
            if one.sha256 == reference.lower():
                return one
        for one in self._images.values():
            if one.id not in known and reference.lower() in (one.id, one.name.lower()):
                what, option = _KINDS[one.kind]
                raise VmInvalidError(f"{one.name} is {what}", remedy=f"name it with {option}")
        return find(reference, known, lambda one: one.name, "image", "novacron image list")

    def users(self, image: str) -> list[str]:
        """Names of the machines that need the image with this id: as what a disk is a clone of, as a
        medium, as a kernel."""
        return sorted(
            machine.name for machine in self._machines.values() if image in images_of(machine)
        )

    def image_changes(self, image: Image) -> Change:
        return Put("image", image.id, image.name, image.model_dump_json())

    def image_kept(self, image: Image) -> None:
        self._images[image.id] = image
        self._on_change("image", image.id, image.name)

    async def drop_image(self, id: str) -> None:
        """Harmless when there is none."""
        await self._records.apply(Remove("image", id))
        image = self._images.pop(id, None)
        if image is not None:
            self._on_change("image", id, image.name)


def images_of(machine: Vm) -> set[str | None]:
    """Ids of those that it needs, also for its snapshots, which may know other disks."""
    found: set[str | None] = set()
    for one in (machine, *(snapshot.hardware for snapshot in machine.snapshots)):
        if one is not None:
            found |= {disk.image for disk in one.disks} | {one.kernel, one.initrd}
    return found
