"""Says for each shared pool what keeps a lost host's writes from the disks of a VM that has left it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.orchestration.host.hooks import FenceVerdict
from novacron.vm.storage.pool import Pool
from novacron.vm.versions import FENCE_SPEC_VERSION

if TYPE_CHECKING:
    from novacron.orchestration.host.context import NodeContext
    from novacron.vm.storage.host_fence import LockMount
    from novacron.vm.storage.pools import Pools

CACHE_SECONDS: Final = 1.0
"""A list of VMs asks once for each of them, and the answer depends on every node."""
REMEDY: Final = (
    "use NFS 4 with working locks, or set vm.watchdog on the hosts; "
    "see docs/guide/shared-storage.md"
)


class MountReport(SharedRecord):
    """What one host has found out about its mount of a shared directory."""

    source: str = ""
    asked_at: float = 0.0
    """The ``pool add`` that it answers."""
    problem: str = ""
    """Why its locks are no fence, whatever their test says."""
    locks: str = "untested"
    lease_seconds: float = 0.0

    @property
    def why_no_locks(self) -> str:
        if self.problem or self.locks == "passed":
            return self.problem
        if self.locks == "untested":
            return "its file locks have not been tested with another host yet"
        return "its file locks do not stop the other hosts"


class HostReport(SharedRecord):
    pools: dict[str, MountReport] = {}  # noqa: RUF012
    watchdog_seconds: float = 0.0


HOST_REPORTS: Final = Collection("host-fences", HostReport, BOOKKEEPING)
"""By node id. A node without a shared directory has none."""


def mount_source(pools: Pools, pool: Pool, mount: LockMount) -> str:
    """Return what a test of the locks holds for."""
    return f"{pools.status(pool).id} {mount.source}"


def reset_wait_seconds(timeout_seconds: float) -> float:
    """Return how long to wait for a watchdog: it is no precise clock, and requests are under way."""
    return math.ceil(1.1 * timeout_seconds + 2.0) if timeout_seconds else 0.0


def unfenced(pool: str, why: str, remedy: str = REMEDY) -> FenceVerdict:
    harm = (
        "After a fail-over, a late write of the former host can corrupt a disk, and a VM whose "
        "host loses only the pool is down until its disks are copied"
    )
    return FenceVerdict("none", 0.0, f"pool {pool} has no fence: {why}. {harm}", remedy)


class WriteFences:
    """Judges by the reports in this node's copy of the cluster state."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._cache: dict[str, FenceVerdict] = {}
        self._cached_at = -math.inf

    def forget(self) -> None:
        self._cache.clear()

    def older_node(self) -> str:
        """Return the name of a node that would take a VM over without waiting for its fence."""
        releases = self._context.hooks.peer_releases.loaded
        peers = releases() if releases else ()
        return min((one.name for one in peers if one.spec_version < FENCE_SPEC_VERSION), default="")

    def why_no_own_locks(self, pool: str) -> str:
        """Return why this host's view of the locks in *pool* proves nothing, if so."""
        return self._own_report(pool).why_no_locks

    def why_mount_untrusted(self, pool: Pool, source: str) -> str:
        """Like :meth:`why_no_own_locks`, for a mount that may be newer than this host's report."""
        if not (pool.shared and self._context.peers.all_nodes()):
            return ""  # The operator has withdrawn the other hosts, so no test will ever follow.
        report = self._own_report(pool.name)
        return (report if report.source == source else MountReport()).why_no_locks

    def _own_report(self, pool: str) -> MountReport:
        own = self._context.cluster.view(HOST_REPORTS).get(self._context.own.id)
        return own.pools.get(pool, MountReport()) if own else MountReport()

    def of_pool(self, pool: Pool) -> FenceVerdict:
        """Return the fence that a shared *pool* gives the VMs of all hosts."""
        if not pool.is_shared_directory:
            return FenceVerdict("storage")
        if not self._context.cluster.view(HOST_REPORTS):
            # The state has not loaded. If this verdict were kept, specs would promise no fence.
            return self._judge(pool.name)
        if abs(trio.current_time() - self._cached_at) >= CACHE_SECONDS:
            self._cache, self._cached_at = {}, trio.current_time()
        if pool.name not in self._cache:
            self._cache[pool.name] = self._judge(pool.name)
        return self._cache[pool.name]

    def _judge(self, pool: str) -> FenceVerdict:
        if older := self.older_node():
            return unfenced(pool, f"{older} runs an older release", f"upgrade {older}")
        own, view = self._context.own, self._context.cluster.view(HOST_REPORTS)
        reports = {own.name: view.get(own.id, HostReport())} | {
            node.name: view[node.id]
            for node in self._context.peers.all_nodes()
            if node.id in view and pool in view[node.id].pools
        }
        # An untested host takes over no VM that relies on locks, so it does not count while a
        # tested one can. Otherwise each node that joins would end the fence of all VMs.
        tested = {
            name: one
            for name, one in reports.items()
            if name == own.name or one.pools[pool].problem or one.pools[pool].locks != "untested"
        }
        if len(tested) > 1 and (fence := judge(pool, tested)).kind == "locks":
            return fence
        return judge(pool, reports)


def judge(pool: str, reports: Mapping[str, HostReport]) -> FenceVerdict:
    """Return the fence of *pool*, given the reports of the nodes that have it, by name. Pure."""
    mounts = {name: one.pools.get(pool, MountReport()) for name, one in sorted(reports.items())}
    failed = {name: one.why_no_locks for name, one in mounts.items() if one.why_no_locks}
    reset_seconds = reset_wait_seconds(max(one.watchdog_seconds for one in reports.values()))
    if not failed:
        return FenceVerdict(
            "locks", max(reset_seconds, *(one.lease_seconds for one in mounts.values()))
        )
    lacking = [name for name in mounts if not reports[name].watchdog_seconds]
    if not lacking:
        return FenceVerdict("watchdog", reset_seconds)
    # A fault of a mount explains why the others have found nobody to test their locks with.
    first = min(failed, key=lambda name: (not mounts[name].problem, name))
    why = f"on {first}, {failed[first]}"
    if len(lacking) < len(mounts):
        why += f", and {lacking[0]} has no watchdog"
    return unfenced(pool, why)
