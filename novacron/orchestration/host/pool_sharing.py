"""Detects whether two nodes have the same storage behind a pool.

Neither the configuration nor the identity proves that, since a copied directory has the same
identity. So one node creates a file with a random name, and the other looks for it.
"""

from __future__ import annotations

from functools import partial

import trio
from pydantic import Field

from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Peers
from novacron.vm.storage import probes
from novacron.vm.storage.pool import Pool, PoolUnavailableError
from novacron.vm.storage.pools import Pools

PROBE_TIMEOUT_SECONDS = 30.0


class IdentityRequest(PeerMessage):
    pool: str


class IdentityResponse(PeerMessage):
    id: str = ""
    """Empty unless the node shares this pool and knows its identity."""
    stamp: str = ""
    available: bool = False
    """Whether the node reached the pool at its last poll. Release 3012f1f5 does not say."""


class ProbeRequest(PeerMessage):
    pool: str
    probe: str = Field(pattern=probes.NAME_PATTERN)


class ProbeResponse(PeerMessage):
    pools: tuple[str, ...] = ()


POOL_IDENTITY = PeerCall("pool.identity", IdentityRequest, IdentityResponse)
POOL_PROBE = PeerCall("pool.probe", ProbeRequest, ProbeResponse)


class PoolSharing:
    def __init__(self, pools: Pools, peers: Peers) -> None:
        self._pools = pools
        self._peers = peers
        POOL_IDENTITY.serve(peers, self._serve_pool_identity)
        POOL_PROBE.serve(peers, self._find_pools_with_probe_file)

    async def probe(self, node: str, pool: str) -> tuple[str, ...]:
        """Return the pools of *node* that are the same storage as *pool*, using a probe file.

        Raises PoolUnavailableError if either node's pool is unavailable, UnknownRequestError if the
        node's release has no probes, and NetworkError if it does not respond.
        """
        if id := self._pools.get(pool).id:
            theirs = await POOL_IDENTITY.call(self._peers, node, IdentityRequest(pool=pool))
            return (pool,) if theirs.id == id else ()
        async with probes.temporary_probe(self._pools, self._pools.get(pool)) as name:
            request = ProbeRequest(pool=pool, probe=name)
            response = await POOL_PROBE.call(
                self._peers, node, request, timeout_seconds=PROBE_TIMEOUT_SECONDS
            )
        return response.pools

    async def _serve_pool_identity(self, node: str, request: IdentityRequest) -> IdentityResponse:
        for pool in self._pools.all():
            if pool.name == request.pool and pool.shared:
                status, stamp = self._pools.status(pool), self._pools.stamp(pool)
                available = status.state == "available"
                return IdentityResponse(id=status.id, stamp=stamp, available=available)
        return IdentityResponse()

    async def _find_pools_with_probe_file(self, node: str, request: ProbeRequest) -> ProbeResponse:
        found: list[str] = []
        failures: dict[str, PoolUnavailableError] = {}

        async def look_for_probe_file(pool: Pool) -> None:
            """Record *pool* as shared if it contains the probe file that the peer wrote."""
            try:
                if await self._pools.in_thread(pool, partial(probes.probe_exists, request.probe)):
                    found.append(pool.name)
            except PoolUnavailableError as exc:
                failures[pool.name] = exc

        async with trio.open_nursery() as nursery:
            for pool in self._pools.all():
                nursery.start_soon(look_for_probe_file, pool)
        # After the search: a pool's first check clears incoming/, which may delete the probe.
        await self._pools.require_present(
            {pool.name for pool in self._pools.all()} & {request.pool}
        )
        # The peer would take a search that has failed for proof of a copy, and refuse fail-overs.
        if request.pool in failures:
            raise failures[request.pool]
        return ProbeResponse(pools=tuple(sorted(found)))
