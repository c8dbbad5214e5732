"""Reads and writes which site runs each VM."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import Final

from novacron.cluster.state.errors import StateError, StateUnavailableError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.primaries import PRIMARIES, Primary
from novacron.orchestration.sites.recovery import core
from novacron.units import VmId
from novacron.vm.errors import VmConflictError
from novacron.vm.spec import Vm

BRIEF_SECONDS: Final = 2.0
COMMIT_ATTEMPTS: Final = 8


class Primaries:
    def __init__(self, cluster: ClusterRecords) -> None:
        self.cluster = cluster
        self.unsaved: dict[VmId, Primary] = {}
        """What this node has heard, but cannot save for lack of a quorum. It obeys that at once."""

    def all(self) -> Mapping[VmId, Primary]:
        return self.cluster.view(PRIMARIES)

    def of(self, id: VmId) -> Primary | None:
        """Return a VM's record, which may be stale."""
        return self.unsaved.get(id) or self.all().get(id)

    async def read(self, id: str) -> Primary | None:
        """Return the current record. Raises StateError."""
        return (await (await self.cluster.start()).read(PRIMARIES, id))[0]

    async def refresh(self, id: str) -> None:
        """Bring this node's replica of a record up to date, if there is a quorum."""
        with contextlib.suppress(StateError):
            await (await self.cluster.start()).read(PRIMARIES, id, within=BRIEF_SECONDS)

    async def change(
        self, id: str, change: Callable[[Primary | None], Primary | None]
    ) -> Primary | None:
        return await (await self.cluster.start()).update(PRIMARIES, id, change)

    async def change_all(
        self, ids: list[VmId], change: Callable[[VmId, Primary | None], Primary]
    ) -> None:
        """Change the records of up to 100 VMs, all or none; *change* may raise to refuse."""
        collections = await self.cluster.start()
        for _ in range(COMMIT_ATTEMPTS):
            expected, changes = [], []
            for id in ids:
                old, revision = await collections.read(PRIMARIES, id)
                expected.append(PRIMARIES.expect(id, revision))
                changes.append(PRIMARIES.put(id, change(id, old)))
            if await collections.commit(expected, changes):
                return
        raise StateUnavailableError(
            "cannot record which site runs the VMs",
            why="too many concurrent updates from other nodes",
            remedy="try again",
        )


def site_name(cluster: ClusterRecords, pairing: str) -> str:
    known = cluster.view(PAIRINGS).values()
    return next((one.name for one in known if pairing in (one.id, one.name)), pairing[:8])


def is_migrating(record: Primary, vm: Vm) -> bool:
    """Return whether a migration between the sites decides about *vm*, which *record* follows."""
    move = vm.move
    if move is None or not move.site:
        return False
    return not move.has_arrived or vm.generation > record.generation


def check_may_start(
    cluster: ClusterRecords, record: Primary | None, vm: Vm, verb: str = "start"
) -> None:
    """Raise VmConflictError unless *record* lets this site start *vm*."""
    if (
        record is None
        or core.may_start(record, vm.current_generation())
        or is_migrating(record, vm)
    ):
        return
    what, handover = f"cannot {verb} {vm.name}", record.handover
    if handover is None:
        site = site_name(cluster, record.pairing)
        raise VmConflictError(
            what,
            why=f"site {site} has taken the VM over, and this is its old copy"
            if site
            else "the VM has been at another site since, and this is its old copy",
            remedy="it is about to move to the trash; see `novacron site status`",
        )
    site = site_name(cluster, handover.pairing)
    if not handover.offered:
        raise VmConflictError(
            what,
            why=f"the VM is being switched to site {site}",
            remedy=f"wait for the switch, or cancel it: novacron task cancel {handover.task[:8]}",
        )
    raise VmConflictError(
        what,
        why=f"the VM was offered to site {site}, which has not answered and may run it",
        remedy=doubt_remedy(site, vm.name),
    )


def doubt_remedy(site: str, names: str) -> str:
    return (
        f"restore the link, and the sites settle it by themselves. Or run `novacron site promote {names}` "
        f"at {site}, which has every write; run it here only if {site} is off and stays off"
    )
