"""Renews short blocklist entries. Every node does, since the one that found them may be lost."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.controller import UNLIMITED, Controller
from novacron.orchestration.frame.watches import watch_signal
from novacron.pacing import clock
from novacron.pacing.retry import RetryPolicy
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.rbd.blocklist import Blocklist
from novacron.vm.storage.rbd.saved_pools import SavedRbdPools

POLL_INTERVAL_SECONDS = 10.0
EXPIRY_POLL_INTERVAL_SECONDS: Final = 0.5
"""The former QEMU could write from the expiry until the next poll."""
EXPIRY_MARGIN_SECONDS: Final = 60.0  # the monitors' clocks decide
RETRY: Final = RetryPolicy(delay=0.5, max_delay=10.0)


class BlocklistRenewal:
    def __init__(self, pools: Pools, saved: SavedRbdPools) -> None:
        self._pools = pools
        self._saved = saved
        self.controller = Controller(
            "renew short entries of Ceph's blocklist",
            self._renew,
            keys=lambda: saved.servers,
            watches=[watch_signal(pools.wait_changed)],
            workers=UNLIMITED,
            retry=RETRY,
            expected=(PoolUnavailableError,),
        )

    async def _renew(self, name: str) -> float | None:
        server = self._saved.servers.get(name)
        if server is None or self._pools.status(server.pool).state != "available":
            return None
        soon = clock.wall() + EXPIRY_MARGIN_SECONDS
        is_due = any(one.expires_at < soon for one in await Blocklist(server).renew())
        return EXPIRY_POLL_INTERVAL_SECONDS if is_due else POLL_INTERVAL_SECONDS
