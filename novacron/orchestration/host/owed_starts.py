"""Remembers across a restart of the node that a fail-over has not started its VM yet."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from novacron.database.host_records import HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.orchestration.frame.containment import contained
from novacron.units import VmId

KIND: Final = "owed_start"


class _OwedStart(Stored):
    id: str


class OwedStarts:
    """Without this, such a VM would look like one that has exited, and follow its own policies."""

    def __init__(self, records: HostRecords) -> None:
        self._records = records
        self.ids: set[VmId] = set()

    async def open(self, is_down: Callable[[VmId], bool]) -> None:
        """Load the ids, and keep those of the VMs that are still here without a QEMU."""
        for id in sorted(map(VmId, await self._records.ids(KIND))):
            self.ids.add(id)
            if not is_down(id):
                await self.settle(id)

    def to_record(self, id: VmId) -> Put:
        """Return the change to apply with the VM's record; then add the id to :attr:`ids`."""
        return Put(KIND, id, None, _OwedStart(id=id).model_dump_json())

    async def settle(self, id: VmId) -> None:
        if id in self.ids:
            self.ids.discard(id)
            with contained("record that a fail-over has started its VM", id):
                await self._records.apply(Remove(KIND, id))
