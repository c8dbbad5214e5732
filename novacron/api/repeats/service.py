"""Decides whether a request with a key runs, waits for an earlier one, or gets a replay."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron import observe
from novacron.api.errors import ForbiddenError, KeyUnsupportedError
from novacron.api.operations.operation import Group, wait_for_orchestration
from novacron.api.projects.guard import CallGuard
from novacron.api.repeats import records
from novacron.api.repeats.attempt import Attempt, Attempts, as_begun
from novacron.api.repeats.errors import (
    KeyMismatchError,
    KeyNodeAwayError,
    OutcomeUnknownError,
    ResponseWithheldError,
    TooManyKeysError,
    in_use_error,
    unavailable_error,
)
from novacron.api.repeats.inquiry import Inquiry
from novacron.api.repeats.ledger import Ledger, LocalLedger, SharedLedger
from novacron.api.repeats.records import KeyRecord, digest, live_record
from novacron.cluster.state.store import Delete, Entry, Expect, Put, Revision
from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.pacing import clock
from novacron.pacing.retry import backoff_delays
from novacron.security.access.resources import is_member, is_restricted
from novacron.security.access.token_policy import MEMBER_PREFIX
from novacron.tasks.visibility import allows_task

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Operation, Response, Services
    from novacron.orchestration.nodes.calls import HeldKey

WAIT_SECONDS: Final = 10.0
"""How long a repeat waits for a first request that is still running."""
MAX_PAUSE_SECONDS: Final = 1.0
MAX_DELETIONS: Final = 32
"""Of expired keys, along with each new one."""

Work = Callable[[Attempt], Awaitable["Response"]]

_replays = observe.Counter(
    "novacron_api_replays_total", "Requests that got the stored response for their Idempotency-Key."
)


class Repeats(Group):
    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._attempts = Attempts(str(services.identity.node_id))
        self.inquiry = Inquiry(services, self._attempts)
        self._local: LocalLedger | None = None

    async def perform(
        self,
        operation: Operation,
        request: BaseModel,
        node: str,
        state: dict[str, Any],
        work: Callable[[], Awaitable[Response]],
    ) -> Response:
        """Return the response of *work*, or that of the first request with the same key."""
        caller: Caller = state["caller"]
        if operation.repeats == "refused" or not caller.credential:
            raise KeyUnsupportedError.of(operation.name)
        key = records.parse_key(state["idempotency_key"])
        name = records.record_name(caller, key)
        await wait_for_orchestration(self._services)
        claim = KeyRecord(
            attempt=new_id(),
            node=self._attempts.node,
            expires_at=clock.wall() + records.LIFETIME_SECONDS,
            owner=digest(*self._owner(caller))[:16],
            request=records.fingerprint(caller, key, operation.name, node, request),
            rights=_rights(caller),
        )
        if not operation.orchestrated:
            # It is never forwarded, so one commit does for both steps.
            claim = as_begun(claim, claim.node, finds_task=operation.starts_task)
        with self._running(claim.attempt):
            ledger = await self._ledger_for(name)
            try:
                found = await self._claim_or_find(ledger, name, claim, caller)
            except BaseException:
                self._attempts.unchanged.append(claim.attempt)  # The claim may be stored.
                raise
            if isinstance(found, Entry):
                attempt = Attempt(self._attempts, ledger, found, operation, caller)
                state["before_handler"] = attempt.before_handler
                caller.takes_json_text = False  # The response is stored.
                response = await attempt.run(work)
                state["replayed"] = False
                return response
        response = await self._replay(found, operation, caller, request)
        state["replayed"] = True
        return response

    async def perform_forwarded(
        self, held: HeldKey, operation: Operation, caller: Caller, work: Work
    ) -> Response:
        """Run *work* for another node, which has claimed its key."""
        entry = Entry(held.name, held.record.encode(), Revision(*held.revision))
        claim = KeyRecord.model_validate_json(entry.value)
        if not held.name.startswith(records.PREFIX) or claim.state != "claimed":
            raise unavailable_error("the forwarding node has not claimed the key")
        with self._running(claim.attempt):
            attempt = Attempt(self._attempts, await self._shared(), entry, operation, caller)
            return await attempt.run(lambda: work(attempt))

    @contextlib.contextmanager
    def _running(self, attempt: str) -> Iterator[None]:
        self._attempts.enter(attempt)
        try:
            yield
        finally:
            self._attempts.leave(attempt)

    def _owner(self, caller: Caller) -> tuple[str, str]:
        """A person's tokens have one share of the keys, since people can create more of them."""
        principal = caller.principal
        if caller.credential.startswith(MEMBER_PREFIX) and (
            token := self._services.use_logins().tokens.find(principal.name)
        ):
            return "user", token.owner
        return principal.kind, principal.name

    async def _ledger_for(self, name: str) -> Ledger:
        orchestration = self._services.orchestration
        if orchestration is None or not orchestration.available:
            # It has the keys of a standalone node, and the way to other nodes.
            raise unavailable_error("the orchestration component is not running")
        if self._local is None or self._local.records is not self._host.records:
            self._local = LocalLedger(self._host.records)
        local = self._local
        with _storing():
            await local.load()
        # A key from before the node had a cluster stays where it is.
        entry = local.find(name)
        if orchestration.context.is_standalone or (
            entry and live_record(entry.value, clock.wall())
        ):
            return local
        return await self._shared()

    async def _shared(self) -> Ledger:
        if self._services.state is None:
            raise unavailable_error("this node runs without the cluster state")
        return SharedLedger(await self._services.state.store())

    async def _claim_or_find(
        self, ledger: Ledger, name: str, claim: KeyRecord, caller: Caller
    ) -> Entry | KeyRecord:
        """Return the entry in which *claim* is now stored, or the finished record of the key."""
        give_up_at = trio.current_time() + WAIT_SECONDS
        pauses = backoff_delays(0.02, MAX_PAUSE_SECONDS)
        # An outdated shard will do for a new key, as the commit checks, and for a finished one.
        fresh = False
        while True:
            with _storing():
                shard = await ledger.shard(name, fresh=fresh)
            was_fresh, fresh = fresh, True
            entry = next((one for one in shard if one.key == name), None)
            first = live_record(entry.value, clock.wall()) if entry else None
            if entry and first:
                if first.state != "done" and not was_fresh:
                    continue
                if first.request != claim.request:
                    raise _mismatch_error()
                outcome = first if first.state == "done" else await self._settle(ledger, entry)
                if isinstance(outcome, KeyRecord):
                    return outcome
                if not outcome:
                    if trio.current_time() >= give_up_at:
                        raise in_use_error()
                    await trio.sleep(next(pauses))
                    continue
            expired = _expired_if_there_is_room(shard, name, claim, caller)
            expected = [Expect(one.key, one.revision) for one in expired]
            put = Put(name, claim.encode())
            with _storing():
                made = await ledger.commit(
                    [Expect(name, entry.revision if entry else None), *expected],
                    [put, *(Delete(one.key) for one in expired)],
                )
            if made:
                return Entry(name, put.value, made)

    async def _settle(self, ledger: Ledger, entry: Entry) -> KeyRecord | bool:
        """Return the finished record of an earlier attempt, or whether its key may be taken over."""
        first = KeyRecord.model_validate_json(entry.value)
        report = await self.inquiry.ask(first)
        if report is not None and report.state == "running":
            return False
        if first.state == "claimed" or (report is not None and report.state == "unchanged"):
            return True
        if report is not None and report.task is not None:
            done = first.with_facts({"task": report.task["id"]})
            done = done.done_with({"task": report.task}, is_secret=False)
            # Only saves later repeats the question.
            with contextlib.suppress(NovaCronError):
                put = Put(entry.key, done.encode())
                await ledger.commit([Expect(entry.key, entry.revision)], [put])
            return done
        with _storing():
            if await ledger.get(entry.key) != entry:
                return False  # It has ended in the meantime.
        if report is None:
            raise KeyNodeAwayError(
                "the outcome of the first request with this Idempotency-Key is not known yet",
                why=f"it began on {self.inquiry.name_of(first.node)}, which is unreachable",
                remedy="repeat the request with the same key when that node is back",
            )
        raise OutcomeUnknownError(
            "the outcome of the first request with this Idempotency-Key is unknown",
            why="it was interrupted after it had begun, and left no result",
            remedy="check whether it took effect; if it did not, send it with a new key",
        )

    async def _replay(
        self, record: KeyRecord, operation: Operation, caller: Caller, request: BaseModel
    ) -> Response:
        """Return the stored response as far as *caller* may see it now. The gate has checked the role."""
        caller.facts["replayed"] = True
        guard = None
        if operation.access.needs_guard(caller.principal, request):
            guard = CallGuard(self._services, caller, operation.action, operation.access)
            await guard.admit(request)
        response = record.stored_response() if record.response else None
        if not _is_still_allowed(record, response, caller):
            raise ForbiddenError(
                "the response to the first request with this Idempotency-Key cannot be shown",
                why="the caller's projects have changed since",
                remedy="ask an administrator whether the request took effect",
            )
        caller.facts.update(record.facts)
        if response is None:
            made = f"; its id is {record.facts['id']}" if "id" in record.facts else ""
            kind = "may hold a secret" if operation.repeats == "withheld" else "is too large"
            raise ResponseWithheldError(
                "the first request with this Idempotency-Key has succeeded",
                why=f"its response {kind}, and was not stored{made}",
                remedy="read what it has changed; revoke a secret that never arrived, and create another with a new key",
            )
        _replays.inc()
        return guard.filter(response) if guard else response


@contextlib.contextmanager
def _storing() -> Iterator[None]:
    try:
        yield
    except NovaCronError as exc:
        raise unavailable_error(exc.why or exc.what) from exc


def _rights(caller: Caller) -> str:
    return digest(*sorted(caller.principal.resources))[:16]


def _is_still_allowed(record: KeyRecord, response: dict[str, Any] | None, caller: Caller) -> bool:
    """An id in the request does not show which project the response is about."""
    if record.rights == _rights(caller) or not is_restricted(caller.principal.resources):
        return True
    if response and (task := response.get("task")):
        return allows_task(caller.scope, task["kind"], task["subject"], task["created_at"])
    names = [record.facts[fact] for fact in ("name", "new_name") if fact in record.facts]
    return bool(names) and all(map(caller.scope.allows, names))


def _expired_if_there_is_room(
    shard: Sequence[Entry], name: str, claim: KeyRecord, caller: Caller
) -> list[Entry]:
    """Return the entries to delete along with *claim*, or raise TooManyKeysError."""
    now = clock.wall()
    others = [(one, live_record(one.value, now)) for one in shard if one.key != name]
    sizes = [(record.owner, len(one.value)) for one, record in others if record]
    member = is_member(caller.principal.resources)
    if why := records.why_no_room(sizes, claim.owner, is_member=member):
        raise TooManyKeysError(
            "there is no room for this Idempotency-Key, so the request did not run",
            why=why,
            remedy="send the request without a key, or later, when keys have expired",
        )
    return [one for one, record in others if record is None][:MAX_DELETIONS]


def _mismatch_error() -> KeyMismatchError:
    return KeyMismatchError(
        "this Idempotency-Key was used for another request",
        why="the operation, project, node, fields or login differ from those of its first use",
        remedy="repeat the first request unchanged, or use a new key for a new request",
    )
