"""Decides whether a VM that no responding node has reported does not exist.

A node creates VMs without a quorum, and publishes them later. So while a node is silent, no record
proves that an id is unused: only that of its deletion does. A name is different,
because its reservation precedes the VM wherever there is a quorum, and because nobody could create
a VM during an outage if no name were known to be free.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.state.errors import StateError
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.project_names import in_project, short_name
from novacron.tasks.references import ID_LENGTH, as_name, is_name, is_within, may_be_id
from novacron.units import VmId
from novacron.vm.errors import VmUnresponsiveError

if TYPE_CHECKING:
    from novacron.cluster.collections.collection import Collection
    from novacron.orchestration.frame.cluster_records import ClusterRecords
    from novacron.orchestration.nodes.name_records import VmName
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.past_vms import PastVms

QUORUM_SECONDS: Final = hang_timeout(3.0)
SETTLE_SECONDS: Final = 1.0
"""For the catalog to follow a deletion whose task has just ended."""
POLL_SECONDS: Final = 0.05


class VmAbsence:
    """The *silent* nodes did not respond to a search."""

    def __init__(
        self,
        cluster: ClusterRecords,
        names: Collection[VmName],
        deleted: PastVms,
        silent: Iterable[Neighbour],
    ) -> None:
        self._cluster = cluster
        self._names = names
        self._deleted = deleted
        # The first release responds, but never reports a VM.
        self._silent = {one.node.id: one for one in silent if one.state != "older"}

    async def check(self, reference: str) -> None:
        """Raise VmUnresponsiveError unless the VM *reference* is known not to exist."""
        if not self._silent:
            # The catalog also has the VMs of removed nodes; the API looks there again.
            await self._cluster.load(QUORUM_SECONDS)
            return
        text = short_name(reference).lower()
        if len(text) == ID_LENGTH and may_be_id(text):
            is_absent = await self._was_deleted(reference, VmId(text))
        else:
            try:
                is_absent = await self._is_free(as_name(reference))
            except StateError as exc:
                raise self._doubt(reference, "there is no quorum") from exc
        if not is_absent:
            raise self._doubt(reference, "one of those may have it")

    async def _was_deleted(self, reference: str, id: VmId) -> bool:
        """The VM of another project takes the same way as one that never existed."""
        await self._leaves_catalog(id, partial(is_within, reference))
        project = self._deleted.project_of(id)
        return project is not None and is_within(reference, in_project(project, id))

    async def _is_free(self, name: str) -> bool:
        if any(one.host and not one.host.reserves_names for one in self._silent.values()):
            return False
        collections = await self._cluster.loaded(QUORUM_SECONDS)
        entry, _ = await collections.read(self._names, name.lower(), within=QUORUM_SECONDS)
        for id, holder in entry.vms.items() if entry else ():
            # The entry follows a migration late, so the catalog may name another node.
            record, _ = await collections.read(VMS, id, within=QUORUM_SECONDS)
            if record is None:
                if holder.node in self._silent and id not in self._deleted:
                    return False
            elif not await self._leaves_catalog(id, partial(is_name, name)):
                return False
        # A VM keeps its record when its name is released.
        records = self._cluster.view(VMS).values()
        return not any(one.node in self._silent and is_name(name, one.name) for one in records)

    async def _leaves_catalog(self, id: VmId, is_meant: Callable[[str], bool]) -> bool:
        """Wait briefly until the catalog lacks the VM *id*, or has it under a name not meant."""
        with trio.move_on_after(SETTLE_SECONDS):
            while True:
                record = self._cluster.view(VMS).get(id)
                if record is None or not is_meant(record.name):
                    return True
                await trio.sleep(POLL_SECONDS)
        return False

    def _doubt(self, reference: str, cause: str) -> VmUnresponsiveError:
        nodes = ", ".join(one.node.name for one in self._silent.values())
        return VmUnresponsiveError(
            f"cannot tell whether VM {as_name(reference)} exists",
            why=f"no reachable node has the VM; unreachable: {nodes}; {cause}",
            remedy="try again when `novacron nodes` shows them up, or remove a lost one with `novacron node remove`",
        )
