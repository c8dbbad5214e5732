"""One run of a request with a key, on the node that took it or on the one that it was forwarded to."""

from __future__ import annotations

import logging
import uuid
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.repeats.errors import in_use_error, is_refusal, unavailable_error
from novacron.api.repeats.records import KeyRecord
from novacron.cluster.state.store import Delete, Entry, Expect, Put
from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.nodes.calls import (
    CALL,
    CALL_ONCE,
    KEYED_CALL,
    ForwardedRequest,
    HeldKey,
    KeyedRequest,
    SendCall,
)
from novacron.pacing import clock
from novacron.tasks.queue import TASK_IDS

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Operation, Response
    from novacron.api.repeats.ledger import Ledger
    from novacron.component import JsonObject

log = logging.getLogger("novacron.api")

MAX_REMEMBERED: Final = 4096
_PLACED: Final = "vm.create"
"""Its handler chooses a node and forwards the call, so it begins only with its task."""


def task_id(attempt: str, number: int) -> str:
    """Return the id of the task that an attempt queues after *number* others."""
    return str(uuid.uuid5(uuid.UUID(attempt), str(number)))


class Attempts:
    """What this node knows of its attempts beyond their records."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.running: Counter[str] = Counter()
        self.unchanged: deque[str] = deque(maxlen=MAX_REMEMBERED)
        """Those that changed nothing, although their record may still say ``begun``."""

    def enter(self, attempt: str) -> None:
        self.running[attempt] += 1

    def leave(self, attempt: str) -> None:
        self.running[attempt] -= 1
        if not self.running[attempt]:
            del self.running[attempt]


class Attempt:
    def __init__(
        self, attempts: Attempts, ledger: Ledger, entry: Entry, operation: Operation, caller: Caller
    ) -> None:
        self._attempts = attempts
        self._ledger = ledger
        self._entry = entry
        self._record = KeyRecord.model_validate_json(entry.value)
        self._claim = entry.value
        self._operation = operation
        self._caller = caller
        # The Trio tasks that a handler starts inherit its context, but are not part of the call.
        self._trio_task: trio.lowlevel.Task | None = None
        self._tasks_queued = 0

    async def run(self, work: Callable[[], Awaitable[Response]]) -> Response:
        """Run *work*, which calls :meth:`before_handler` or forwards the call; store its response.

        An interruption leaves the record as it is, for a repeat to find out what has happened.
        """
        self._trio_task = trio.lowlevel.current_task()
        ids, keyed = TASK_IDS.set(self._next_task_id), KEYED_CALL.set(self._forward)
        try:
            response = await work()
        except NovaCronError as exc:
            if not self._may_have_changed(exc):
                # The node that has forwarded the call may yet try another.
                await self._give_back(self._claim if self._caller.via else None)
            raise
        finally:
            self._trio_task = None
            TASK_IDS.reset(ids)
            KEYED_CALL.reset(keyed)
        if self._record.state != "done":
            await self._finish(response)
        return response

    async def before_handler(self) -> None:
        """Call each time that the operation's handler is about to run on this node."""
        if self._operation.name != _PLACED:
            await self._begin(finds_task=self._operation.starts_task)

    def _may_have_changed(self, error: NovaCronError) -> bool:
        if self._record.state == "claimed":
            return False  # If another node has begun, the record is no longer as expected.
        return self._tasks_queued > 0 if self._record.finds_task else not is_refusal(error)

    async def _begin(self, *, finds_task: bool) -> None:
        # A missing task must prove nothing once the change may be made elsewhere.
        if self._record.state == "claimed" or (self._record.finds_task and not finds_task):
            await self._store_beginning(finds_task=finds_task)
        # Placement goes on after an earlier release has refused the VM.
        while self._record.attempt in self._attempts.unchanged:
            self._attempts.unchanged.remove(self._record.attempt)

    async def _store_beginning(self, *, finds_task: bool) -> None:
        begun = as_begun(self._record, self._attempts.node, finds_task=finds_task)
        begun = begun.with_facts(self._caller.facts)
        is_stored = False
        try:
            is_stored = await self._replace(begun.encode())
        except NovaCronError as exc:
            raise unavailable_error(exc.why or exc.what) from exc
        finally:
            if not is_stored:
                self._attempts.unchanged.append(begun.attempt)
        if not is_stored:
            raise in_use_error()

    async def _next_task_id(self) -> str:
        if trio.lowlevel.current_task() is not self._trio_task:
            return ""
        await self._begin(finds_task=self._operation.starts_task)
        self._tasks_queued += 1
        return task_id(self._record.attempt, self._tasks_queued - 1)

    async def _forward(self, name: str, request: ForwardedRequest, send: SendCall) -> JsonObject:
        """Pass the key on with the call; that node then begins and finishes it."""
        if trio.lowlevel.current_task() is not self._trio_task or name != self._operation.name:
            return await send(CALL, request)
        if self._record.finds_task and not self._tasks_queued:
            await self._give_back(self._claim)  # It has begun here, but its VM has migrated since.
        if self._record.state != "claimed":
            return await self._forward_without_key(request, send)
        key, value, revision = self._entry
        held = HeldKey(name=key, record=value.decode(), revision=(revision.epoch, revision.number))
        try:
            response = await send(CALL_ONCE, KeyedRequest(**dict(request), key=held))
        except NovaCronError as exc:
            if not isinstance(exc.__cause__, UnknownRequestError):
                raise
            return await self._forward_without_key(request, send)  # To b6d326f0.
        self._record = self._record.model_copy(update={"state": "done"})
        return response

    async def _forward_without_key(self, request: ForwardedRequest, send: SendCall) -> JsonObject:
        """The change still runs at most once, but nothing can find its task if the response is lost."""
        await self._begin(finds_task=False)
        try:
            return await send(CALL, request)
        except NovaCronError as exc:
            if is_refusal(exc):
                await self._give_back(self._claim)
            raise

    async def _finish(self, response: Response) -> None:
        record = self._record.with_facts(self._caller.facts)
        done = record.done_with(response, is_secret=self._operation.repeats == "withheld")
        # The change is made, so the caller gets its response either way. The ledger has a timeout.
        with trio.CancelScope(shield=True):
            try:
                await self._replace(done.encode())
            except NovaCronError as exc:
                log.warning("cannot store the response to a request with a key: %s", exc)

    async def _give_back(self, value: bytes | None) -> None:
        """After a refusal, set the record back to the claim *value*, or delete it."""
        if value == self._entry.value:
            return
        self._attempts.unchanged.append(self._record.attempt)
        try:
            await self._replace(value)
        except NovaCronError as exc:
            log.debug("cannot free the key of a refused request: %s", exc)

    async def _replace(self, value: bytes | None) -> bool:
        """Write or delete the record, unless it is no longer what this attempt last saw."""
        name = self._entry.key
        change = Delete(name) if value is None else Put(name, value)
        while not (
            made := await self._ledger.commit([Expect(name, self._entry.revision)], [change])
        ):
            # Its revision also changes if a node has begun and refused, and with a new epoch.
            entry = await self._ledger.get(name)
            if entry is None or entry.value != self._entry.value:
                return False
            self._entry = entry
        if value is not None:
            self._entry = Entry(name, value, made)
            self._record = KeyRecord.model_validate_json(value)
        return True


def as_begun(claim: KeyRecord, node: str, *, finds_task: bool) -> KeyRecord:
    begun = {"state": "begun", "node": node, "begun_at": clock.wall(), "finds_task": finds_task}
    return claim.model_copy(update=begun)
