"""Verifies that a shared pool is the same storage that a lost node had, and not a copy.

A lost node cannot be probed, so nodes probe each other while they are up and store the result. It
stays valid while the pool's stamp is unchanged on both nodes. Without a result the two stamps must
be equal, which detects a copy of the files but not a clone of the whole file system.
"""

from __future__ import annotations

import contextlib
import random
from collections import defaultdict
from collections.abc import Callable, Collection
from typing import Final

import trio

from novacron.database.host_records import HostRecords, Put, Remove
from novacron.errors import NovaCronError
from novacron.files.stored import Stored
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY, IdentityRequest, PoolSharing
from novacron.pacing.retry import seconds_to_tick
from novacron.tasks.stored_records import load_records
from novacron.vm.storage.pool import Pool
from novacron.vm.storage.pools import Pools

KIND: Final = "pool_proof"
OPERATOR: Final = ""
"""The node id in the proof that `pool accept` stores, which is valid for all nodes."""
POLL_INTERVAL_SECONDS: Final = 2.0
RENEW_SECONDS: Final = 300.0
RETRY_SECONDS: Final = 15.0
PARALLEL_PROOFS: Final = 4
"""For each pool. After an outage, every node has a proof due with every other."""


class _Proof(Stored):
    pool: str
    node: str
    shared: bool
    own_stamp: str
    node_stamp: str = ""


class PoolSharingProofs:
    def __init__(
        self, records: HostRecords, pools: Pools, sharing: PoolSharing, peers: Peers
    ) -> None:
        self._records = records
        self._pools = pools
        self._sharing = sharing
        self._peers = peers

    async def mismatch_reason(self, pool: Pool, node: str, node_stamp: str) -> str:
        """Return why *pool* may be only a copy of the storage of *node*, or an empty string."""
        own_stamp = self._pools.stamp(pool)
        proofs = {
            one.node: one for one in await self._load_proofs(pool) if one.own_stamp == own_stamp
        }
        if OPERATOR in proofs:
            return ""
        if (proof := proofs.get(node)) is not None and proof.node_stamp == node_stamp:
            return "" if proof.shared else "the other node did not see this node's probe file"
        return (
            "" if own_stamp == node_stamp else "the pool's identity file has a different timestamp"
        )

    async def accept(self, pool: Pool) -> None:
        """Record the operator's confirmation that *pool* is shared, until a probe disproves it."""
        if pool.shared:
            stamp = self._pools.stamp(pool)
            await self._save_proof(
                _Proof(pool=pool.name, node=OPERATOR, shared=True, own_stamp=stamp)
            )

    async def run(self, nodes: Callable[[], Collection[str]]) -> None:
        """Periodically renew the proofs for *nodes*, whose VMs this node may take over."""
        due: dict[tuple[str, str], float] = {}
        turns: dict[str, trio.Semaphore] = defaultdict(lambda: trio.Semaphore(PARALLEL_PROOFS))

        async def renew_sharing_proof(pool: Pool, node: str) -> None:
            """Test again that *node* shares *pool*, and schedule the next test."""
            delay_seconds = RETRY_SECONDS
            # If the node is down or runs an older release, the last proof stays.
            async with turns[pool.name]:
                with contextlib.suppress(NovaCronError), loop_pass():
                    if await self.prove(pool, node):
                        delay_seconds = RENEW_SECONDS
            due[pool.name, node] = trio.current_time() + delay_seconds * random.uniform(0.75, 1.0)

        async with trio.open_nursery() as nursery:
            while True:
                owners = nodes()
                for node in self._peers.round_trips().keys() & owners if owners else ():
                    for pool in self._pools.all():
                        eligible = (
                            self._pools.stamp(pool)
                            and self._pools.status(pool).state == "available"
                        )
                        if eligible and trio.current_time() >= due.get((pool.name, node), 0.0):
                            due[pool.name, node] = float("inf")
                            nursery.start_soon(renew_sharing_proof, pool, node)
                await trio.sleep(seconds_to_tick(trio.current_time(), POLL_INTERVAL_SECONDS))

    async def prove(self, pool: Pool, node: str) -> bool:
        """Probe whether *node* shares *pool*, and store the result. Raises NovaCronError."""
        theirs = await POOL_IDENTITY.call(self._peers, node, IdentityRequest(pool=pool.name))
        if not theirs.stamp:
            return False
        shared = pool.name in await self._sharing.probe(node, pool.name)
        own_stamp = self._pools.stamp(pool)
        proof = _Proof(
            pool=pool.name, node=node, shared=shared, own_stamp=own_stamp, node_stamp=theirs.stamp
        )
        await self._save_proof(proof)
        return shared

    async def _load_proofs(self, pool: Pool) -> list[_Proof]:
        """Load the stored results of testing which nodes share this storage pool."""
        proofs, _ = await load_records(self._records, KIND, _Proof, "pool")
        return [proof for proof in proofs if proof.pool == pool.name]

    async def _save_proof(self, proof: _Proof) -> None:
        """Store whether a node shares a pool; a "no" overrules the operator's claim."""
        put = Put(KIND, f"{proof.pool}/{proof.node}", None, proof.model_dump_json())
        overruled = [] if proof.shared else [Remove(KIND, f"{proof.pool}/{OPERATOR}")]
        await self._records.apply(put, *overruled)
