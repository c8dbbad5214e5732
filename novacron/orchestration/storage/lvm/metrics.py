"""Fault metrics for this node's LVM pools, which alert rules read."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.watches import watch_signal
from novacron.orchestration.nodes.own import OwnHost
from novacron.vm.storage.lvm.saved_pools import SavedLvmPools
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron.orchestration.storage.lvm.fencing import SanFencing

POLL_INTERVAL_SECONDS = 10.0

_PATHS: Final = Gauge(
    "novacron_lvm_paths", "Paths from this host to the LUN of an LVM pool.", ("pool",)
)
_FAILED_PATHS: Final = Gauge(
    "novacron_lvm_failed_paths", "Paths to the LUN of an LVM pool that have failed.", ("pool",)
)
_UNREACHABLE: Final = Gauge(
    "novacron_lvm_unreachable", "1 while this host cannot read an LVM pool's LUN.", ("pool",)
)
_LOCKED_OUT: Final = Gauge(
    "novacron_lvm_locked_out",
    "1 while a SCSI reservation keeps this host from writing to an LVM pool.",
    ("pool",),
)
_UNPROTECTED: Final = Gauge(
    "novacron_lvm_reservations_lost",
    "1 while an LVM pool that has passed the test of its reservations cannot lock a host out.",
    ("pool",),
)
_FULL: Final = Gauge(
    "novacron_lvm_full", "1 while an LVM pool has no free space beyond its reserve.", ("pool",)
)
_GAUGES: Final = (_PATHS, _FAILED_PATHS, _UNREACHABLE, _LOCKED_OUT, _UNPROTECTED, _FULL)


class LvmMetrics:
    """What cannot be measured keeps its last value: an alert ends only when its cause has."""

    def __init__(
        self, pools: Pools, saved: SavedLvmPools, fencing: SanFencing, own: OwnHost
    ) -> None:
        self._own = own
        self._pools = pools
        self._saved = saved
        self._fencing = fencing
        self._measured: set[str] = set()
        self.controller = Controller(
            "update the metrics of LVM pools",
            self._measure,
            keys=lambda: {*saved.groups, *self._measured},
            watches=[watch_signal(pools.wait_changed)],
            workers=UNLIMITED,
        )

    def _is_in_use(self, name: str) -> bool:
        return name in self._saved.groups and name not in self._pools.given_up

    async def _measure(self, name: str) -> float | None:
        if not self._is_in_use(name):
            self._measured.discard(name)
            for gauge in _GAUGES:
                gauge.values.pop((name,), None)
            return None
        self._measured.add(name)
        pool = self._saved.pool(name)
        _UNREACHABLE.set(int(self._pools.status(pool).state == "absent"), name)
        # The pool's own state reports these failures.
        with suppress(NovaCronError):
            facts = await self._fencing.facts(name)
            _PATHS.set(facts.paths, name)
            # A path whose session has ended is no longer listed.
            is_missing = any(one.code == "lvm.paths_missing" for one in facts.problems)
            _FAILED_PATHS.set(len(facts.failed_paths) + is_missing, name)
            _LOCKED_OUT.set(int(facts.locked_out), name)
            _UNPROTECTED.set(int(bool(facts.why_unprotected)), name)
        with suppress(NovaCronError):
            if self._is_in_use(name):
                space = await self._pools.space(pool)
                # Or a host with a slow array would lack the pool for placement and fail-over.
                self._own.note_space(pool, space)
                _FULL.set(int(space.free_bytes <= self._pools.reserved_bytes), name)
        return POLL_INTERVAL_SECONDS
