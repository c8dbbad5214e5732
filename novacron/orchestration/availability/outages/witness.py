"""Checks a resource for another host, which may kill its VMs because of the result."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from novacron.orchestration.availability.outages.core import CHECK_SECONDS, Finding, Resource
from novacron.orchestration.availability.outages.watch import SILENT, Checks, OutageWatch


class _Check:
    def __init__(self) -> None:
        self.deadline = trio.current_time() + CHECK_SECONDS
        self.ended = trio.Event()
        self.finding = Finding("unknown", "the node is stopping")


class Witness:
    """Runs one check of a resource at a time, however many hosts ask, and however long it hangs."""

    def __init__(self, checks: Checks, watch: OutageWatch) -> None:
        self._checks = checks
        self._watch = watch
        self._running: dict[Resource, _Check] = {}
        self._nursery: trio.Nursery | None = None

    @property
    def is_running(self) -> bool:
        return self._nursery is not None

    async def run(self) -> None:
        try:
            async with trio.open_nursery() as self._nursery:
                await trio.sleep_forever()
        finally:
            self._nursery = None

    async def testify(self, resources: Sequence[Resource]) -> list[Finding]:
        """Return the results of checks that begin after this call."""
        findings: dict[Resource, Finding] = {}

        async def find(resource: Resource) -> None:
            finding = await self._check_afresh(resource)
            findings[resource] = finding._replace(has_recovered=self._watch.has_recovered(resource))

        async with trio.open_nursery() as nursery:
            for resource in set(resources):
                nursery.start_soon(find, resource)
        return [findings[resource] for resource in resources]

    async def _check_afresh(self, resource: Resource) -> Finding:
        if (outage := self._watch.outages.get(resource)) is not None and outage.has_lasted:
            return outage.finding
        with trio.move_on_after(CHECK_SECONDS) as waiting:
            if (earlier := self._running.get(resource)) is not None:
                waiting.deadline = earlier.deadline
                await earlier.ended.wait()
            if self._nursery is None:
                return Finding("unknown", "the node is starting")
            if (check := self._running.get(resource)) is None:
                check = self._running[resource] = _Check()
                self._nursery.start_soon(self._run_check, resource, check)
            waiting.deadline = check.deadline
            await check.ended.wait()
            return check.finding
        return SILENT

    async def _run_check(self, resource: Resource, check: _Check) -> None:
        try:
            check.finding = await self._checks.check(resource, writes=True)
        finally:
            del self._running[resource]
            check.ended.set()
