"""Checks what this host's VMs need, and asks other hosts about whatever fails here."""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Protocol

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.availability.outages.core import (
    CHECK_SECONDS,
    RECOVERY_SECONDS,
    Finding,
    Outage,
    Resource,
)
from novacron.orchestration.frame.controller import loop_pass
from novacron.pacing import stalls
from novacron.pacing.retry import seconds_to_tick

log = logging.getLogger("novacron.failover")

START_SECONDS: Final = 30.0
"""An outage that is found this soon after the node's start may be older than that."""
READS_SECONDS: Final = 120.0
"""For how long the guests' reads excuse a failing check. QEMU completes some without the pool: those
of unallocated clusters, and of an image in another pool."""
SLOW_REFUSAL_SECONDS: Final = 14.0
"""A check that finds a pool unusable may take this long, as with a timeout of Ceph's monitors."""
SILENT: Final = Finding("lost", "it does not respond")


class Checks(Protocol):
    """Documented in :class:`novacron.orchestration.availability.outages.checks.HostChecks`."""

    async def check(self, resource: Resource, *, writes: bool) -> Finding: ...

    async def exists(self, resource: Resource) -> bool: ...

    async def count_requests(self, resource: Resource, *, reads: bool) -> Mapping[object, int]: ...


class OutageWatch:
    """This host's present :attr:`outages`.

    Args:
      needs: Returns the resources in use, each with whether its user could leave this host.
      nodes: Returns the ids of the other nodes that are reachable.
      ask: Has a node check some resources. Raises NovaCronError, also after a timeout.
    """

    def __init__(
        self,
        checks: Checks,
        needs: Callable[[], Mapping[Resource, bool]],
        nodes: Callable[[], Sequence[str]],
        ask: Callable[[str, Sequence[Resource]], Awaitable[Sequence[Finding]]],
    ) -> None:
        self._checks = checks
        self._list_needs = needs
        self._nodes = nodes
        self._ask = ask
        self.outages: dict[Resource, Outage] = {}
        self._needs: Mapping[Resource, bool] = {}
        self._watched: set[Resource] = set()
        self._recovered_at: dict[Resource, float] = {}
        self._lost_since: dict[Resource, float] = {}
        """Since when every check has failed, whatever the guests have completed."""
        self._started_at = -math.inf

    async def run(self) -> None:
        self._started_at = trio.current_time()
        try:
            async with trio.open_nursery() as nursery:
                while True:
                    with loop_pass():
                        self._needs = self._list_needs()
                    for resource in self._needs.keys() - self._watched:
                        self._watched.add(resource)
                        nursery.start_soon(self._watch, resource)
                    await trio.sleep(seconds_to_tick(trio.current_time(), CHECK_SECONDS))
        finally:
            self._watched.clear()
            self.outages.clear()
            self._lost_since.clear()

    def has_recovered(self, resource: Resource) -> bool:
        """Return whether an outage of the resource has lasted here, and ended only recently."""
        since = trio.current_time() - self._recovered_at.get(resource, -math.inf)
        return since < RECOVERY_SECONDS

    async def _is_worth_watching(self, resource: Resource) -> bool:
        """The alert persists after the VMs have left."""
        if resource in self._needs:
            return True
        outage = self.outages.get(resource)
        is_lost = outage is not None and outage.finding.state == "lost"
        return is_lost and await self._checks.exists(resource)

    async def _watch(self, resource: Resource) -> None:
        async with trio.open_nursery() as nursery:
            while await self._is_worth_watching(resource):
                async with trio.open_nursery() as checking:
                    checking.start_soon(self._count_silence, resource, nursery)
                    # No timeout: a late response shows that the storage is slow, not lost.
                    finding = await self._checks.check(resource, writes=False)
                    checking.cancel_scope.cancel()
                self._note(resource, finding, nursery)
                await trio.sleep(CHECK_SECONDS)
            nursery.cancel_scope.cancel()
        self.outages.pop(resource, None)
        self._lost_since.pop(resource, None)
        self._watched.discard(resource)

    async def _count_silence(self, resource: Resource, nursery: trio.Nursery) -> None:
        began = trio.current_time()
        while True:
            with stalls.move_on_after(CHECK_SECONDS):
                await trio.sleep_forever()
            last = outage.finding if (outage := self.outages.get(resource)) else SILENT
            is_hung = trio.current_time() - began > SLOW_REFUSAL_SECONDS
            self._note(resource, SILENT if is_hung or last.state == "lost" else last, nursery)
            if not await self._is_worth_watching(resource):
                nursery.cancel_scope.cancel()

    def _note(self, resource: Resource, finding: Finding, nursery: trio.Nursery) -> None:
        now, outage = trio.current_time(), self.outages.get(resource)
        if finding.state == "lost":
            self._lost_since.setdefault(resource, now)
        else:
            self._lost_since.pop(resource, None)
        if outage is not None and outage.finding.state == finding.state:
            outage.note_failure(finding, now)
            return
        self._end(resource)
        if finding.is_fault:
            began_unseen = outage is not None or now - self._started_at < START_SECONDS
            outage = self.outages[resource] = Outage(finding, now, began_unseen=began_unseen)
            nursery.start_soon(self._gather_evidence, resource, outage)
            nursery.start_soon(self._end_on_progress, resource, outage)

    def _end(self, resource: Resource) -> None:
        if (outage := self.outages.pop(resource, None)) is not None and outage.has_lasted:
            self._recovered_at[resource] = trio.current_time()

    async def _end_on_progress(self, resource: Resource, outage: Outage) -> None:
        """A check may only be queued behind the guests' own requests."""
        before: Mapping[object, int] = {}
        reads = trio.current_time() - self._lost_since.get(resource, math.inf) < READS_SECONDS
        while self.outages.get(resource) is outage and outage.finding.state == "lost":
            counts = await self._checks.count_requests(resource, reads=reads)
            has_progress = any(count > before.get(one, count) for one, count in counts.items())
            if has_progress and self.outages.get(resource) is outage:
                self._end(resource)
            before = {one: count for one, count in before.items() if one not in counts}
            before |= counts
            await trio.sleep(CHECK_SECONDS)

    async def _gather_evidence(self, resource: Resource, outage: Outage) -> None:
        is_wanted = False
        while self.outages.get(resource) is outage:
            began = trio.current_time()
            # VMs can arrive on a host without a link, so that evidence stays in use.
            is_wanted = self._needs.get(resource, False) or (is_wanted and resource.kind != "pool")
            nodes = self._nodes() if is_wanted else ()
            async with trio.open_nursery() as nursery:
                for node in outage.choose_witnesses(random.sample(nodes, len(nodes))):
                    nursery.start_soon(self.consult, node, [resource])
            await trio.sleep_until(began + CHECK_SECONDS)

    async def consult(self, node: str, resources: Sequence[Resource]) -> dict[Resource, Finding]:
        """Have *node* check the resources now. A node that does not say has no findings."""
        asked_at, outages = trio.current_time(), dict(self.outages)
        try:
            findings = dict(zip(resources, await self._ask(node, resources), strict=False))
        except NovaCronError as exc:
            log.debug("cannot ask another node about its storage and links: %s", exc)
            return {}
        # An outage that has begun meanwhile is later than these checks.
        for resource in findings.keys() & outages.keys():
            outages[resource].note_evidence(node, findings[resource], asked_at, trio.current_time())
        return findings
