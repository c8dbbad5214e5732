"""Probes whether a file lock that one host holds in a shared pool stops the other hosts.

In a round, one node locks a probe file. The others must be refused, and must get the lock after its
release. If it stops nobody, the holder's own mount may be at fault, so another node holds the next
round. A holder runs its whole round within one call: no lock waits for a message that may be lost.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from pydantic import Field

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.frame.peers import Node, Peers, RequestHandler, UnknownRequestError
from novacron.orchestration.storage.lock_verdicts import (
    Outcome,
    Round,
    judge,
    nodes_with,
    warnings_of,
)
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.vm.errors import VmNotFoundError
from novacron.vm.storage import lock_probe, probes
from novacron.vm.storage.lock_probe import Attempt, ProbeFile
from novacron.vm.storage.pool import Pool, pool_timeout_error, pool_unavailable_error
from novacron.vm.storage.pools import Pools

if TYPE_CHECKING:
    from novacron import responses

LIMIT_SECONDS: Final = hang_timeout(8.0)
"""For all rounds. With the other waits of ``pool add``, it fits into the time of an API request."""
STEP_SECONDS: Final = hang_timeout(3.0)
"""For one node's step, so that a hung mount leaves time to test the other nodes."""
REMOVAL_SECONDS: Final = hang_timeout(1.0)
MAX_ROUNDS: Final = 3
"""Where no host shares its locks, a round for each would take a call for every pair of nodes."""
MAX_SLOTS: Final = 65536


class TryRequest(PeerMessage):
    pool: str
    probe: str = Field(pattern=probes.NAME_PATTERN)
    slot: int = Field(ge=0, lt=MAX_SLOTS)


class TryResponse(PeerMessage):
    attempt: Attempt


class HoldRequest(PeerMessage):
    pool: str
    nodes: tuple[str, ...] = Field(max_length=MAX_SLOTS)
    """The ids of the nodes that are to try the lock."""


class HoldResponse(PeerMessage):
    outcomes: dict[str, Outcome]


POOL_TRY_LOCK: Final = PeerCall("pool.try_lock", TryRequest, TryResponse)
POOL_HOLD_LOCK: Final = PeerCall("pool.hold_lock", HoldRequest, HoldResponse)


class LockReport(Record):
    results: list[responses.PoolLockResult]

    def warnings(self, pool: str, path: str) -> list[str]:
        return warnings_of(pool, path, self.results)


class PoolLocks:
    def __init__(self, pools: Pools, peers: Peers, own: Node) -> None:
        self._pools = pools
        self._peers = peers
        self._own = own
        self.handlers: Mapping[str, RequestHandler] = {
            POOL_TRY_LOCK.method: POOL_TRY_LOCK.json_handler(self._serve_try),
            POOL_HOLD_LOCK.method: POOL_HOLD_LOCK.json_handler(self._serve_hold),
        }

    async def probe(
        self,
        pool: str,
        unreachable: Mapping[Node, NovaCronError] | None = None,
        only: Sequence[Node] | None = None,
    ) -> LockReport:
        """Test the locks of a shared directory on all nodes. A failure is a result, never raised.

        Nodes that have just proved *unreachable* are not waited for again. *only* limits the
        test to this node and them.
        """
        nodes = [self._own, *(self._peers.all_nodes() if only is None else only)]
        skipped = unreachable or {}
        rounds: list[Round] = [{node.id: _untested(error) for node, error in skipped.items()}]
        waiting = [node.id for node in nodes if node not in skipped]
        # A caller with a deadline of its own must still get the results.
        latest = trio.current_effective_deadline() - 2 * REMOVAL_SECONDS
        with trio.move_on_at(min(trio.current_time() + LIMIT_SECONDS, latest)) as limit:
            for _ in range(MAX_ROUNDS):
                holder, *others = waiting
                rounds.append(round := await self._run_round(pool, holder, others))
                settled = nodes_with("untested", round) | nodes_with("unsupported", round)
                waiting = [id for id in others if id not in settled]
                if nodes_with("stopped", round) or len(waiting) < 2:
                    break
        if limit.cancelled_caught:
            otherwise = "the test did not finish in time"
        elif len(nodes) == 1:
            otherwise = "the cluster has no other node"
        else:
            otherwise = "no other node could test them with it"
        return LockReport(judge(nodes, rounds, otherwise))

    async def _run_round(self, pool: str, holder: str, others: Sequence[str]) -> Round:
        request = HoldRequest(pool=pool, nodes=tuple(others))
        try:
            if holder == self._own.id:
                return (await self._serve_hold(holder, request)).outcomes
            return (await POOL_HOLD_LOCK.call(self._peers, holder, request)).outcomes
        except NovaCronError as exc:
            return {holder: _untested(exc)}

    async def _serve_hold(self, node: str, request: HoldRequest) -> HoldResponse:
        pool = self._shared_directory(request.pool)
        file = ProbeFile(pool, len(request.nodes))
        try:
            return HoldResponse(outcomes=await self._hold(pool, file, request.nodes))
        except trio.TooSlowError:
            raise pool_timeout_error(pool) from None
        finally:
            # Not with the pool's threads, which may all hang: this one finishes when the mount does.
            with trio.move_on_after(REMOVAL_SECONDS, shield=True):
                await trio.to_thread.run_sync(
                    file.remove, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
                )

    async def _hold(self, pool: Pool, file: ProbeFile, nodes: Sequence[str]) -> dict[str, Outcome]:
        """Lock *file* while *nodes* try it, and then let those that were refused try again."""
        slots = {id: slot for slot, id in enumerate(nodes)}

        async def ask(id: str) -> Attempt:
            request = TryRequest(pool=pool.name, probe=file.name, slot=slots[id])
            return (await POOL_TRY_LOCK.call(self._peers, id, request)).attempt

        with trio.fail_after(STEP_SECONDS):
            await self._pools.check(pool)
            is_held = await self._pools.in_thread(pool, lambda _: file.create_and_lock())
        # Also without a lock here, to learn which other hosts have none.
        attempts, failures = await ask_each(nodes, ask, limit_seconds=STEP_SECONDS)
        outcomes = {self._own.id: Outcome(kind="held" if is_held else "unsupported")}
        for id, attempt in attempts.items():
            if attempt == "unsupported":
                outcomes[id] = Outcome(kind="unsupported")
            elif is_held and attempt != "refused":
                outcomes[id] = Outcome(kind="not-stopped")
        if is_held and (refused := attempts.keys() - outcomes.keys()):
            with trio.fail_after(STEP_SECONDS):
                await self._pools.in_thread(pool, lambda _: file.unlock())
            controls, later_failures = await ask_each(refused, ask, limit_seconds=STEP_SECONDS)
            outcomes |= {id: _after_release(attempt) for id, attempt in controls.items()}
            failures |= later_failures
        return outcomes | {id: _untested(error) for id, error in failures.items()}

    async def _serve_try(self, node: str, request: TryRequest) -> TryResponse:
        pool = self._shared_directory(request.pool)
        await self._pools.check(pool)
        attempt = partial(lock_probe.try_lock, request.probe, request.slot)
        return TryResponse(attempt=await self._pools.in_thread(pool, attempt))

    def _shared_directory(self, name: str) -> Pool:
        pool = self._pools.get(name)
        if not pool.shared or not pool.capabilities.on_file_system:
            raise pool_unavailable_error(name, "the pool is not a shared directory there")
        return pool


def _after_release(attempt: Attempt) -> Outcome:
    if attempt == "granted":
        return Outcome(kind="stopped")
    return Outcome(kind="untested", why="the file system refuses even a lock that nobody holds")


def _untested(error: NovaCronError) -> Outcome:
    if isinstance(error, UnknownRequestError):
        why = "the node runs an older release"
    elif isinstance(error, VmNotFoundError):
        why = "the node does not use the pool yet"
    elif isinstance(error, NetworkError):
        why = "the node or its mount does not respond"
    else:
        why = error.why or error.what
    return Outcome(kind="untested", why=why)
