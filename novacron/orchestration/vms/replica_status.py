"""Where the replicas of this node's VMs are, and how far they lag."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import trio
from pydantic import FiniteFloat

from novacron.database.host_records import HostRecords, Put, Remove
from novacron.files.stored import Stored
from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.tasks.stored_records import load_records
from novacron.vm.spec import Vm

if TYPE_CHECKING:
    from novacron import responses

KIND: Final = "replicated"


class ReplicaState(PeerMessage):
    """The last complete round of a VM's replication."""

    holder: str
    at: FiniteFloat
    sent_bytes: int = 0


class Replicated(Stored):
    """The replicas of one VM on other nodes. The record outlives the VM until they are removed."""

    id: str
    holder: str = ""
    """Id of the node that has the last complete round."""
    holder_name: str = ""
    at: float | None = None
    sent_bytes: int = 0
    nodes: frozenset[str] = frozenset()
    """Ids of all nodes that were sent anything."""


class ReplicationStatus:
    def __init__(self, records: HostRecords) -> None:
        self._records = records
        self.by_vm: dict[str, Replicated] = {}
        self.errors: dict[str, str] = {}
        self.inherited: dict[str, ReplicaState] = {}
        """Replica state from a migrated VM's source, by VM id. Valid only once the holder confirms
        it: until then the source may remove the replica."""

    async def open(self) -> None:
        """Load the replication records. Raises DatabaseError."""
        # The VM's next round replaces an unreadable record.
        records, _ = await load_records(self._records, KIND, Replicated, "replication")
        self.by_vm.update((record.id, record) for record in records)

    def record_of_vm(self, id: str) -> Replicated:
        """Return which nodes hold a VM's replicas, and when it was last replicated."""
        return self.by_vm.get(id) or Replicated(id=id)

    def holder(self, id: str) -> str:
        """Return the id of the node with the VM's current replica, or an empty string."""
        return self.record_of_vm(id).holder

    def last_complete_round(self, id: str) -> ReplicaState | None:
        record = self.record_of_vm(id)
        if not record.holder or record.at is None:
            return None
        return ReplicaState(holder=record.holder, at=record.at, sent_bytes=record.sent_bytes)

    def inherit(self, id: str, state: ReplicaState | None) -> None:
        """Remember the replica state that a migrated VM's source reported; None forgets it."""
        if state is None:
            self.inherited.pop(id, None)
        else:
            self.inherited[id] = state

    def view(self, vm: Vm) -> responses.ReplicaView | None:
        """Return the node, time and last error of the VM's replica as JSON."""
        if not vm.replicate_seconds:
            return None
        record = self.record_of_vm(vm.id)
        first = "" if record.holder else "the initial copy is not complete yet"
        return {
            "node": record.holder_name or None,
            "copied_at": record.at,
            "sent_bytes": record.sent_bytes,
            "why": self.errors.get(vm.id) or first,
        }

    async def save(self, record: Replicated) -> None:
        id = record.id
        if record == self.record_of_vm(id):
            return
        with trio.CancelScope(shield=True):
            if record.nodes:
                await self._records.apply(Put(KIND, id, None, record.model_dump_json()))
                self.by_vm[id] = record
            else:
                await self._records.apply(Remove(KIND, id))
                self.by_vm.pop(id, None)
