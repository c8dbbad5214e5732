"""Copies of VM records in their shared pool, a file per node; current without a quorum."""

from __future__ import annotations

import logging
from typing import Final

from pydantic import ValidationError

from novacron.database.host_records import HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.orchestration.nodes.vm_catalog.records import VmRecord
from novacron.tasks.stored_records import load_records
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

log = logging.getLogger("novacron.catalog")

KIND: Final = "pool_record"


class _WriteMarker(Stored):
    """Saved before the pool's file, so a newer file shows that the data directory was restored."""

    id: str
    pool: str
    changed_at: float


async def read_pool_records(pools: Pools, id: str, pool: str) -> list[VmRecord]:
    """Return every node's record of a VM from *pool*, oldest first. Raises VmError."""
    found = []
    for node, body in (await driver_for(pools, pool).read_records(id)).items():
        try:
            found.append(VmRecord.model_validate_json(body))
        except ValidationError:
            log.warning("ignoring the corrupt VM record of node %s in pool %s", node, pool)
    return sorted(found, key=lambda record: record.order)


class VmRecordsInPools:
    def __init__(self, node: str, records: HostRecords, pools: Pools) -> None:
        self._node = node
        self._records = records
        self._pools = pools
        self._written: dict[str, _WriteMarker] = {}

    async def open(self) -> None:
        """Load from the database which VM records this node has written to pools."""
        written, _ = await load_records(self._records, KIND, _WriteMarker, "pool record")
        self._written = {one.id: one for one in written}

    def is_pool_shared(self, pool: str) -> bool:
        return any(one.name == pool and one.shared for one in self._pools.all())

    def written_ids(self) -> list[str]:
        """Return the ids of the VMs for which this node has written a file."""
        return list(self._written)

    def pool_of_vm(self, id: str) -> str:
        return self._written[id].pool if id in self._written else ""

    def written_at(self, id: str) -> float:
        """Return the time in the VM's last record that this node has begun to write, or 0."""
        return self._written[id].changed_at if id in self._written else 0.0

    def has_written(self, id: str, record: VmRecord) -> bool:
        """Return whether this data directory wrote *record*, or a later one."""
        return id in self._written and self._written[id].changed_at >= record.changed_at

    async def read(self, id: str, pool: str) -> list[VmRecord]:
        return await read_pool_records(self._pools, id, pool)

    async def write(self, id: str, pool: str, record: VmRecord) -> None:
        """Write this node's record of a VM to *pool*. Raises VmError, DatabaseError."""
        if id in self._written and record.changed_at <= self._written[id].changed_at:
            # The clock was set back.
            record = record.model_copy(update={"changed_at": self._written[id].changed_at + 0.001})
        written = _WriteMarker(id=id, pool=pool, changed_at=record.changed_at)
        await self._records.apply(Put(KIND, id, None, written.model_dump_json()))
        self._written[id] = written
        body = record.model_dump_json().encode()
        await driver_for(self._pools, pool).write_record(id, self._node, body)

    async def remove(self, id: str, pool: str, *, of_all_nodes: bool) -> None:
        node = None if of_all_nodes else self._node
        await driver_for(self._pools, pool).delete_records(id, node)
        if id in self._written:
            await self._records.apply(Remove(KIND, id))
            self._written.pop(id, None)
