"""Receipts of the migrations in which this node took a VM over.

A source that missed the response asks again later, and resumes its own copy if there is no receipt.
The VM's record is no substitute: the VM may since have migrated, failed over or been deleted.
"""

from __future__ import annotations

from typing import Final

from novacron.database.host_records import Change, HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.pacing import clock
from novacron.tasks.stored_records import load_records

KIND: Final = "migration_receipt"
MAX_RECEIPTS: Final = 2000


class _Receipt(Stored):
    move: str
    at: float


class MigrationReceipts:
    def __init__(self, records: HostRecords) -> None:
        self._records = records

    async def has_receipt(self, move: str) -> bool:
        # Check only the key: ignoring a corrupt receipt would let the VM run twice.
        return move in await self._records.ids(KIND)

    async def store(self, move: str, *changes: Change) -> None:
        """Store the receipt in one transaction with *changes*."""
        receipt = _Receipt(move=move, at=clock.wall())
        await self._records.apply(*changes, Put(KIND, move, None, receipt.model_dump_json()))

    async def delete_oldest(self) -> None:
        """Delete the oldest records of past migrations, beyond ``MAX_RECEIPTS``."""
        receipts, _ = await load_records(self._records, KIND, _Receipt, "migration")
        surplus = sorted(receipts, key=lambda receipt: receipt.at)[:-MAX_RECEIPTS]
        if surplus:
            await self._records.apply(*(Remove(KIND, receipt.move) for receipt in surplus))
