"""Publishes whether this host's locks and watchdog can fence its shared directories."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

import trio

from novacron.orchestration.frame.controller import WHOLE, Controller
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.write_fences import (
    HOST_REPORTS,
    HostReport,
    MountReport,
    mount_source,
)
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.storage.drivers import pool_driver
from novacron.vm.storage.pool import Pool, PoolUnavailableError

if TYPE_CHECKING:
    from novacron.orchestration.storage.pool_locks import PoolLocks

POLL_SECONDS: Final = 5.0
"""Neither a remount nor a change of the kernel's parameters raises an event."""
RETEST_SECONDS: Final = 60.0
"""After a failed test, whose cause may be on the server."""
TEST_PEERS: Final = 4
"""Every node tests at once after ``pool add``, so none asks all others."""
REPORTS_SECONDS: Final = hang_timeout(3.0)
REPORTS_POLL_SECONDS: Final = 0.1


class FenceReports:
    """*asked_at* returns when ``pool add`` has last asked for a test of a pool."""

    def __init__(
        self,
        host: Host,
        context: NodeContext,
        locks: Callable[[], PoolLocks],
        asked_at: Callable[[str], float],
    ) -> None:
        self._pools = host.pools
        self._hypervisor = host.hypervisor
        self._own = context.own
        self._peers = context.peers
        self._cluster = context.cluster
        self._locks = locks
        self._asked_at = asked_at
        self._mounts: dict[str, MountReport] = {}
        self._tested_at: dict[str, float] = {}
        self.controller = Controller(
            "report the fences of shared directories",
            self._report,
            watches=[context.cluster.watch(HOST_REPORTS, self._keys_after_report)],
            resync=POLL_SECONDS,
            after=context.cluster.wait_started,
        )

    def _keys_after_report(self, node: str) -> list[str]:
        """VMs have no fence until the test, and a node that reports may be one to test with."""
        is_due = any(not one.problem and one.locks == "untested" for one in self._mounts.values())
        return [WHOLE] if node != self._own.id and (is_due or not self._mounts) else []

    def refresh(self) -> None:
        self.controller.enqueue(WHOLE)

    async def wait_reported(self, pool: str, nodes: Collection[Node]) -> None:
        """Give *nodes* a moment to answer the latest ``pool add``."""

        def has_answered(node: Node) -> bool:
            report = self._cluster.view(HOST_REPORTS).get(node.id)
            mount = report.pools.get(pool) if report else None
            return mount is not None and mount.asked_at == self._asked_at(pool)

        # A caller with a deadline of its own must still get its response.
        latest = trio.current_effective_deadline() - 1.0
        with trio.move_on_at(min(trio.current_time() + REPORTS_SECONDS, latest)):
            while not all(map(has_answered, nodes)):  # noqa: ASYNC110 - several records
                await trio.sleep(REPORTS_POLL_SECONDS)

    async def _report(self, key: str) -> None:
        pools = [pool for pool in self._pools.all() if pool.is_shared_directory]
        published = self._cluster.view(HOST_REPORTS).get(self._own.id)
        known = (published.pools if published else {}) | self._mounts
        self._mounts = {pool.name: known[pool.name] for pool in pools if pool.name in known}
        self._publish()  # First, because a pool can hang.
        async with trio.open_nursery() as nursery:
            for pool in pools:
                nursery.start_soon(self._examine, pool)

    def _publish(self) -> None:
        seconds = self._hypervisor.host_watchdog.seconds
        report = HostReport(pools=self._mounts, watchdog_seconds=seconds) if self._mounts else None
        if report != self._cluster.view(HOST_REPORTS).get(self._own.id):
            self._cluster.publish(HOST_REPORTS, self._own.id, lambda _: report)

    async def _examine(self, pool: Pool) -> None:
        """An absent pool keeps its report: its mount point says nothing about the mount."""
        if self._pools.status(pool).state == "absent":
            return
        asked_at = self._asked_at(pool.name)
        try:
            mount = await pool_driver(self._pools, pool).host_fence().read_mount()
        except PoolUnavailableError:
            return
        before = self._mounts.get(pool.name, MountReport())
        source = mount_source(self._pools, pool, mount)
        locks = before.locks if before.source == source else "untested"
        waited_seconds = trio.current_time() - self._tested_at.get(pool.name, -math.inf)
        is_due = locks == "untested" or (locks != "passed" and waited_seconds >= RETEST_SECONDS)
        if not mount.problem and (is_due or before.asked_at != asked_at):
            self._tested_at[pool.name] = trio.current_time()
            # A test that could not be made disproves nothing.
            locks = found if (found := await self._test_locks(pool)) != "untested" else locks
        self._mounts = self._mounts | {
            pool.name: MountReport(
                source=source,
                asked_at=asked_at,
                problem=mount.problem,
                locks=locks,
                lease_seconds=mount.lease_seconds,
            )
        }
        self._publish()

    async def _test_locks(self, pool: Pool) -> str:
        reports, connected = self._cluster.view(HOST_REPORTS), self._peers.round_trips()

        def rank(node: Node) -> tuple[bool, bool, bool]:
            mount = reports[node.id].pools.get(pool.name) if node.id in reports else None
            return node.id not in connected, mount is None, bool(mount and mount.why_no_locks)

        others = sorted(self._peers.all_nodes(), key=rank)[:TEST_PEERS]
        if not others:
            return "untested"
        report = await self._locks().probe(pool.name, only=others)
        return next(one["result"] for one in report.results if one["node"] == self._own.name)
