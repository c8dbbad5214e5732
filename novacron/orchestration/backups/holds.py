"""The backups that VMs are reading from, which no node may delete meanwhile.

A live restore commits its hold and then looks for the backup's manifest. A deletion removes the
manifest and then reads the holds. So either the restore fails at once, or its files stay.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.parsing.project_names import project_of
from novacron.vm.backups.index import Backup
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.spec import BackupChain

Use = Literal["restore", "attach", "browse"]
SPEC_VERSION_WITH_HOLDS: Final = 5


class Hold(SharedRecord):
    """The key is the id of the VM or, to browse, of the reader; a dot; and the use."""

    node: str
    vm_name: str
    use: str
    target: str
    backup: str
    files: tuple[str, ...]


HOLDS = Collection("backup-holds", Hold, BOOKKEEPING)


class BackupHolds:
    def __init__(self, cluster: ClusterRecords, neighbours: Neighbours) -> None:
        self._cluster = cluster
        self._neighbours = neighbours

    def _hold(self, use: Use, vm_name: str, chains: Sequence[BackupChain]) -> Hold:
        return Hold(
            node=self._neighbours.own.id,
            vm_name=vm_name,
            use=use,
            target=chains[0].target,
            backup=chains[0].backup,
            files=tuple(name for chain in chains for name in chain.files),
        )

    async def take(self, use: Use, id: str, vm_name: str, chains: Sequence[BackupChain]) -> None:
        """Commit a hold that every node respects. Raises VmError, or StateError without a quorum."""
        for one in self._neighbours.cached():
            if one.state == "older" or (
                one.host and one.host.spec_version < SPEC_VERSION_WITH_HOLDS
            ):
                raise VmUnavailableError(
                    f"cannot restore {vm_name} live",
                    why=f"the release on {one.node.name} could delete the backup during the copy",
                    remedy=f"upgrade {one.node.name}, or restore without --live",
                )
        hold = self._hold(use, vm_name, chains)
        await (await self._cluster.start()).update(HOLDS, f"{id}.{use}", lambda _: hold)

    def keep(self, use: Use, id: str, vm_name: str, chains: Sequence[BackupChain]) -> None:
        """Make the hold this node's, as soon as there is a quorum."""
        key, hold = f"{id}.{use}", self._hold(use, vm_name, chains)
        if self._cluster.view(HOLDS).get(key) != hold:
            self._cluster.publish(HOLDS, key, lambda _: hold)

    def release(self, use: Use, id: str) -> None:
        """Remove the hold, unless another node has taken over the VM and with it the hold."""
        own = self._neighbours.own.id
        self._cluster.publish(
            HOLDS, f"{id}.{use}", lambda old: None if old is None or old.node == own else old
        )

    def is_attached(self, id: str) -> bool:
        return f"{id}.attach" in self._cluster.view(HOLDS)

    def browsing_node(self, target: str, backup: str) -> str:
        """Return the id of another node that is up and has a reader for *backup*, or ""."""
        holds = (one for one in self._cluster.view(HOLDS).values() if one.use == "browse")
        nodes = {one.node for one in holds if (one.target, one.backup) == (target, backup)}
        return min(nodes & self._others_up(), default="")

    def _others_up(self) -> set[str]:
        return {one.node.id for one in self._neighbours.cached() if one.status == "up"}

    def own_vm_ids(self, use: Use) -> list[str]:
        return [
            key.removesuffix(f".{use}")
            for key, hold in self._cluster.view(HOLDS).items()
            if (hold.node, hold.use) == (self._neighbours.own.id, use)
        ]

    async def _read(self) -> list[Hold]:
        """Return the holds that still count. Raises StateError without a quorum.

        A removed node cannot release its own, but another may yet recover its VM from a shared pool.
        """
        holds = await (await self._cluster.start()).read_all(HOLDS)
        nodes = {self._neighbours.own.id, *(one.node.id for one in self._neighbours.cached())}
        vms = self._cluster.view(VMS)
        return [
            hold
            for key, hold in holds.items()
            if hold.node in nodes or key.partition(".")[0] in vms
            # A reader ends with its node.
            if hold.use != "browse" or not self._neighbours.why_down(hold.node)
        ]

    async def files(self) -> set[str]:
        return {name for hold in await self._read() for name in hold.files}

    async def unheld(self, backups: Sequence[Backup]) -> list[Backup]:
        held = {hold.backup for hold in await self._read()}
        return [one for one in backups if one.id not in held]

    async def check_unheld(
        self, what: str, *, backup: str = "", target: str = "", reader: str = ""
    ) -> None:
        """Raise VmConflictError if a VM reads from the backup with this id, or from the target.

        With a *reader*, a full name, the error names no VM of another project.
        """
        for hold in await self._read():
            if hold.backup != backup and hold.target != target:
                continue
            name = hold.vm_name
            if reader and project_of(reader) != project_of(name):
                why, remedy = "is in use by a VM of another project", "ask an administrator"
            elif hold.use == "browse":
                why = "is open for reading single files"
                remedy = "try again five minutes after the last listing or download"
            elif hold.use == "attach":
                why, remedy = f"is attached to {name}", f"novacron backup detach {name}"
            else:
                why = f"is still being copied by the live restore of {name}"
                remedy = f"wait until it has ended; `novacron vm show {name}` shows its progress"
            raise VmConflictError(what, why=f"backup {hold.backup[:8]} {why}", remedy=remedy)
