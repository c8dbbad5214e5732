"""The cordon, with which a node accepts no new VMs."""

from __future__ import annotations

import time

import trio

from novacron.cluster.maintenance import CLAIM_PREFIX, is_foreign_claim
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.pacing import clock
from novacron.tasks.stored_records import load_records
from novacron.vm.errors import VmConflictError


class Cordon(Stored):
    reason: str = ""
    until: float | None = None
    """Expiry time, in seconds since the epoch."""


class NodeCordon:
    def __init__(self, records: HostRecords) -> None:
        self._records = records
        self._stored: Cordon | None = None
        self._lock = trio.Lock()

    async def load(self) -> None:
        """Load the node's cordon from the database."""
        cordons, unreadable = await load_records(self._records, "cordon", Cordon, "cordon")
        if unreadable:
            # Only a cordoned node has this record.
            cordons = [Cordon(reason="the stored cordon record is unreadable")]
        self._stored = cordons[0] if cordons else None

    @property
    def active(self) -> Cordon | None:
        """The node's cordon, or None if there is none or it has expired."""
        stored = self._stored
        expired = stored is not None and stored.until is not None and stored.until <= clock.wall()
        return None if expired else stored

    async def set(self, reason: str, until: float | None = None) -> None:
        """Cordon the node. Raises VmConflictError if two maintenance runs claim it."""
        async with self._lock:
            old = self.active
            if old and reason.startswith(CLAIM_PREFIX) and is_foreign_claim(old.reason, reason):
                raise VmConflictError(
                    "this node is already being maintained",
                    why=f"it is cordoned for {old.reason}",
                    remedy="let that run finish, or abandon it with `novacron node undrain`",
                )
            cordon = Cordon(reason=reason, until=until)
            await self._records.apply(Put("cordon", "node", None, cordon.model_dump_json()))
            self._stored = cordon

    async def lift(self) -> None:
        await self._records.apply(Remove("cordon", "node"))
        self._stored = None

    def check(self, name: str) -> None:
        """Raise VmConflictError if this node is cordoned and so accepts no new VMs."""
        if (cordon := self.active) is not None:
            why = "the node is cordoned"
            if cordon.until is not None:
                why += time.strftime(" until %Y-%m-%d %H:%M %Z", time.localtime(cordon.until))
            raise VmConflictError(
                f"cannot place {name} on this node",
                why=f"{why}: {cordon.reason}" if cordon.reason else why,
                remedy="choose another node, or run `novacron node uncordon`",
            )
