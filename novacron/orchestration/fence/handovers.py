"""Decides by a VM's owner key who runs it after a migration: the destination, the source or a taker.

Each of the three commits on condition of the source's fencing token, so only the first succeeds.
docs/internals/migration-failover.md explains why a crash at any step is safe.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Literal, Protocol, TypeVar

import trio

from novacron.cluster.fence.known_owners import KnownOwners
from novacron.cluster.state.errors import StateError, StateUnknownError
from novacron.cluster.state.store import Delete, Expect, Put, Revision, StateStore
from novacron.orchestration.fence.contract import LocalVms
from novacron.orchestration.fence.keys import OWNER_PREFIX, SPEC_PREFIX, TAKEN_PREFIX
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

Result = TypeVar("Result")

COMMIT_SECONDS: Final = 5.0
"""For each step of a hand-over. The guest is paused meanwhile, and had better stay on the source."""
DOUBT_SECONDS: Final = 120.0
"""How long the destination repeats a commit that may still apply. If it applied after the
destination had discarded its copy, the guest would restart although no host is lost."""
RETRY_SECONDS: Final = 0.5

Outcome = Literal["kept", "lost", "withdrawn"]
"""``withdrawn``: the VM has no owner key, so the destination's record alone decides."""


class Engine(Protocol):
    """Documented in :class:`novacron.orchestration.fence.engine.Failover`."""

    def has_lease(self) -> bool: ...

    def is_leaving(self) -> bool: ...

    def lease_expiry(self) -> float: ...

    def deadline(self, id: VmId, name: str) -> float | None: ...

    def notify_settled(self) -> None: ...

    async def disarm_watchdog(self, id: VmId) -> None: ...

    async def apply_change(self, change: Callable[[], Awaitable[Result]]) -> Result: ...


class Handovers:
    """Shares the engine's fencing tokens (*owned*), its *published* specs and its owner *lock*."""

    def __init__(
        self,
        engine: Engine,
        node: str,
        hosted: LocalVms,
        state: tuple[StateStore, KnownOwners],
        owned: dict[VmId, Revision],
        published: dict[VmId, bytes],
        lock: trio.Lock,
    ) -> None:
        self._engine = engine
        self._node = node
        self._hosted = hosted
        self._store, self._known = state
        self._owned = owned
        self._published = published
        self._lock = lock
        self.awaited: set[VmId] = set()
        """Ids of the VMs whose QEMU waits here for a migration, under this node's lease."""

    async def wait_for_claim(self) -> None:
        """Wait out a claim or release in flight. None begins for a VM that is busy by now."""
        async with self._lock:
            pass

    async def token(self, id: VmId, name: str) -> Revision | None:
        """Return the token for which the destination of a busy VM must compete, if it has one.

        Raises VmUnavailableError if another node may have the VM.
        """
        if id not in self._owned:
            await self.wait_for_claim()
        if id not in self._owned:
            self._engine.deadline(id, name)
        return self._owned.get(id)

    async def win(
        self,
        id: VmId,
        source: str,
        token: Revision,
        spec: bytes | None,
        register: Callable[[bool], Awaitable[None]],
    ) -> bool:
        """Take a VM from the *source* of its migration; return False if another node was first.

        With a *spec* it stays open to takeover if it can, and *register* is told whether it does.
        After a NovaCronError this node may own the VM, and then starts it from the spec.
        """
        with trio.move_on_after(COMMIT_SECONDS) as waiting:
            await self._lock.acquire()
        if waiting.cancelled_caught:
            raise VmUnavailableError(
                "the destination cannot become the VM's owner",
                why="it is busy with a fail-over, or cannot reach a quorum",
                remedy="check `novacron cluster status`, and migrate again",
            )
        try:
            # The lock keeps a new heartbeat from confirming the owners before the VM is marked.
            with trio.CancelScope(shield=True):
                if spec is not None and await self._arm_watchdog(id):
                    has_won = await self._become_owner(id, source, token, spec, register)
                else:
                    has_won = await self._withdraw(id, token, register)
        finally:
            self._lock.release()
        return has_won

    async def _arm_watchdog(self, id: VmId) -> bool:
        if not self._engine.has_lease() or self._engine.is_leaving():
            return False
        return bool(await self._hosted.set_watchdog([id], self._engine.lease_expiry()))

    async def _become_owner(
        self,
        id: VmId,
        source: str,
        token: Revision,
        spec: bytes,
        register: Callable[[bool], Awaitable[None]],
    ) -> bool:
        own = self._node.encode()
        # This node may start the VM from the spec, and have no receipt. The notice tells the source.
        notice = Put(_notice_key(source, id), own)
        changes = [Put(OWNER_PREFIX + id, own), Put(SPEC_PREFIX + id, spec), notice]
        if (won := await self._commit_until_decided(id, token, changes)) is None:
            return False
        self._owned[id], self._published[id] = won, spec
        await register(True)
        self._engine.notify_settled()
        return True

    async def _commit_until_decided(
        self, id: VmId, token: Revision, changes: list[Put]
    ) -> Revision | None:
        """Return this node's token, or None if another node has spent *token*. Raises StateError."""
        give_up_at, is_in_doubt = trio.current_time() + DOUBT_SECONDS, False
        while True:
            failure: StateError | None = None
            try:
                if (won := await self._commit(id, token, changes)) is not None:
                    return won
                is_in_doubt = True  # A commit that is repeated conflicts with itself.
            except StateError as exc:
                failure = exc
                is_in_doubt |= isinstance(exc, StateUnknownError)
            try:
                entry = await self._store.get(OWNER_PREFIX + id, within=COMMIT_SECONDS)
                if entry is not None and entry.value == self._node.encode():
                    return entry.revision
                if failure is None or entry is None or entry.revision != token:
                    return None
            except StateError as exc:
                failure = exc
            if not is_in_doubt or self._engine.is_leaving() or trio.current_time() >= give_up_at:
                raise failure
            await trio.sleep(RETRY_SECONDS)

    async def _withdraw(
        self, id: VmId, token: Revision, register: Callable[[bool], Awaitable[None]]
    ) -> bool:
        removal = [Delete(OWNER_PREFIX + id), Delete(SPEC_PREFIX + id)]
        if await self._commit(id, token, removal) is None:
            return False
        self._known.note(id, None)
        await self.end_deadline(id)
        await register(False)
        return True

    async def end_deadline(self, id: VmId) -> None:
        """Let an awaited VM run without a lease. Call before its record is saved without a mark."""
        self.awaited.discard(id)
        await self._engine.disarm_watchdog(id)

    async def _commit(
        self, id: VmId, token: Revision, changes: list[Put] | list[Delete]
    ) -> Revision | None:
        unchanged = [Expect(OWNER_PREFIX + id, token)]
        return await self._store.commit(unchanged, changes, within=COMMIT_SECONDS)

    async def take_back(self, id: VmId) -> Outcome | None:
        """Spend the token that a destination has got; None if undecided. Raises NovaCronError."""
        async with self._lock:
            if not self._engine.has_lease():
                return None
            owner = await self._known.read(id)
            if owner is not None and owner.node == self._node:
                again = [Put(OWNER_PREFIX + id, self._node.encode())]
                commit = partial(self._commit, id, owner.token, again)
                if (token := await self._engine.apply_change(commit)) is None:
                    return None
                self._owned[id] = token
                self._engine.notify_settled()
                return "kept"
            self._owned.pop(id, None)
            self._published.pop(id, None)
            # After the owner: whoever has had the VM since then wrote the notice first.
            if owner is not None or await self._store.get(_notice_key(self._node, id)):
                return "lost"
            await self._engine.disarm_watchdog(id)
            await self._hosted.unmark_for_failover(id)
            self._engine.notify_settled()
            return "withdrawn"

    async def forget(self, id: VmId) -> None:
        """Give up the token and the mark of a VM that another node has, and that has no QEMU here."""
        async with self._lock:
            self._owned.pop(id, None)
            self._published.pop(id, None)
            await self._hosted.unmark_for_failover(id)
            self._engine.notify_settled()
        # After a failure, the next heartbeat has the notices read and deleted.
        with contextlib.suppress(StateError):
            key = _notice_key(self._node, id)
            await self._engine.apply_change(partial(self._store.delete, key, within=COMMIT_SECONDS))


def _notice_key(node: str, id: VmId) -> str:
    return f"{TAKEN_PREFIX}{node}/{id}"
