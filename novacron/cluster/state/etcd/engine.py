"""The state engine that talks to one etcd member."""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Any, Final

import trio

from novacron.cluster.state.engine import (
    MAX_PAGE_ENTRIES,
    Commit,
    Outcome,
    Page,
    Ticket,
    next_epoch,
)
from novacron.cluster.state.errors import StateCompactedError, StateUnavailableError
from novacron.cluster.state.etcd.connection import JsonObject
from novacron.cluster.state.etcd.deletions import DeletionCheck, Verdict
from novacron.cluster.state.etcd.member import EtcdStream, Member
from novacron.cluster.state.store import Change, Delete, Entry, Put, Revision

KEY_PREFIX: Final = "/nc/1/"
EPOCH_KEY: Final = "/nc/own/epoch"
"""Absent until the state has been initialised."""
WRITER_PREFIX: Final = "/nc/own/writer/"
"""Followed by the writer's name; the value is its last request id."""
NO_STATE: Final = "etcd holds no cluster state"
QUIET_SECONDS: Final = 10.0
"""A watch checks after so long a silence whether its last change was lost."""
HELD_SECONDS: Final = 1.0
"""The same, while it holds changes back."""
QUIET_STEPS: Final = 4


class EtcdEngine:
    def __init__(self, member: Member) -> None:
        self.member = member

    @property
    def name(self) -> str:
        """The etcd member's URL, for messages."""
        return self.member.name

    async def get(self, key: str, *, eventual: bool) -> tuple[Entry | None, Revision]:
        """Read the entry for *key* and the current revision from etcd."""
        found, revision = await self._read_range({"key": to_base64(KEY_PREFIX + key)}, eventual)
        rows = found.get("kvs", ())
        return (_parse_etcd_entry(rows[0], revision.epoch) if rows else None), revision

    async def page(
        self,
        prefix: str,
        after: str,
        at: Revision | None,
        *,
        eventual: bool,
        unchanged: Revision | None = None,
    ) -> Page | None:
        """Read a page of entries under *prefix* from etcd; return None if *at* was compacted."""
        begin = f"{after}\0" if after else prefix
        request_range = {
            "key": to_base64(KEY_PREFIX + begin),
            "range_end": to_base64(_prefix_end(prefix)),
            "limit": str(MAX_PAGE_ENTRIES),
        }
        if at is not None:
            request_range["revision"] = str(at.number)
        if unchanged is not None:
            request_range["max_mod_revision"] = str(unchanged.number)
        try:
            found, revision = await self._read_range(request_range, eventual)
        except StateCompactedError:
            return None
        if at is not None and at.epoch != revision.epoch:
            return None
        entries = tuple(_parse_etcd_entry(row, revision.epoch) for row in found.get("kvs", ()))
        return Page(entries, at or revision, bool(found.get("more", False)))

    async def confirm_range(
        self, first: str, last: str, count: int, newest: Revision, at: Revision | None
    ) -> Revision | None:
        """Implement :class:`novacron.cluster.state.page_cache.RangeChecker`."""
        request_range: JsonObject = {
            "key": to_base64(KEY_PREFIX + first),
            "range_end": to_base64(f"{KEY_PREFIX}{last}\0"),
            "min_mod_revision": str(newest.number + 1),
            "keys_only": True,
            "limit": "1",
        }
        if at is not None:
            request_range["revision"] = str(at.number)
        try:
            found, now = await self._read_range(request_range, eventual=False)
        except StateCompactedError:
            return None
        revision = at or now
        # etcd counts the keys before it filters them.
        is_same = not found.get("kvs") and int(found.get("count", 0)) == count
        is_comparable = now.epoch == revision.epoch == newest.epoch and revision >= newest
        return revision if is_same and is_comparable else None

    async def _read_range(
        self, request_range: JsonObject, eventual: bool
    ) -> tuple[JsonObject, Revision]:
        """Read a key range and the epoch in one transaction."""
        ranges = ({"key": to_base64(EPOCH_KEY)}, request_range)
        response = await self.member.ask(
            "kv/txn",
            {"success": [{"request_range": {**each, "serializable": eventual}} for each in ranges]},
        )
        epoch, found = (each["response_range"] for each in response["responses"])
        return found, Revision(self._parse_epoch(epoch), int(response["header"]["revision"]))

    async def has_cluster_state(self) -> bool:
        return bool((await self.member.ask("kv/range", {"key": to_base64(EPOCH_KEY)})).get("kvs"))

    def _parse_epoch(self, found: JsonObject) -> int:
        """Extract the epoch from a range response, or raise StateUnavailableError."""
        rows = found.get("kvs")
        if not rows:
            raise StateUnavailableError(self.name, why=NO_STATE)
        return int(b64decode(rows[0]["value"]))

    async def apply(self, ticket: Ticket, commits: Sequence[Commit]) -> Outcome:
        """Apply the commits in one etcd transaction, at most once per ticket."""
        epoch, writer = ticket.seen.epoch, to_base64(WRITER_PREFIX + ticket.writer)
        request = to_base64(ticket.request)
        success: list[JsonObject] = [{"request_put": {"key": writer, "value": request}}]
        for number, commit in enumerate(commits):
            if commit.expected:
                mark = to_base64(f"{WRITER_PREFIX}{ticket.writer}/{number}")
                success.append(_conditional_txn(commit, epoch, mark, request))
        for commit in commits:
            if not commit.expected:
                success += map(_to_etcd_operation, commit.changes)
        response = await self.member.ask(
            "kv/txn",
            {
                "compare": [
                    {
                        "key": to_base64(EPOCH_KEY),
                        "target": "VALUE",
                        "value": to_base64(str(epoch)),
                    },
                    _etcd_revision_condition(writer, ticket.seen.number),
                ],
                "success": success,
                "failure": [
                    {"request_range": {"key": to_base64(EPOCH_KEY)}},
                    {"request_range": {"key": writer}},
                ],
            },
        )
        if response.get("succeeded"):
            results = iter(response["responses"][1:])
            made = tuple(
                not commit.expected or bool(next(results)["response_txn"].get("succeeded"))
                for commit in commits
            )
            return Outcome(Revision(epoch, int(response["header"]["revision"])), made)
        known, last = (each["response_range"] for each in response["responses"])
        rows = last.get("kvs")
        number = int(rows[0]["mod_revision"]) if rows else 0
        seen = Revision(self._parse_epoch(known), number)
        if not rows or rows[0]["value"] != request:
            return Outcome(seen, None)
        return Outcome(seen, await self._read_results(ticket, commits))

    async def _read_results(self, ticket: Ticket, commits: Sequence[Commit]) -> tuple[bool, ...]:
        """Return which *commits* of an already applied request succeeded."""
        begin = f"{WRITER_PREFIX}{ticket.writer}/"
        found = await self.member.ask(
            "kv/range", {"key": to_base64(begin), "range_end": to_base64(f"{begin}\x7f")}
        )
        marked = {
            int(b64decode(row["key"]).decode().rpartition("/")[2])
            for row in found.get("kvs", ())
            if row["value"] == to_base64(ticket.request)
        }
        return tuple(
            not commit.expected or number in marked for number, commit in enumerate(commits)
        )

    async def watch(self, prefix: str, after: Revision) -> _EtcdWatch:
        """Open an etcd watch on the keys under *prefix*, from revision *after*."""
        keys = {"key": to_base64(KEY_PREFIX + prefix), "range_end": to_base64(_prefix_end(prefix))}
        deletions = DeletionCheck(self.member, keys, after.number)
        stream = await self.member.watch(
            {**keys, "start_revision": str(after.number + 1), "progress_notify": True}
        )
        try:
            watch = _EtcdWatch(stream, deletions, prefix, after)
            await watch.wait_created()
            # Check the epoch only after the watch has started: a later restore ends the watch.
            _, now = await self._read_range({"key": to_base64(EPOCH_KEY)}, eventual=True)
            if now.epoch != after.epoch:
                raise watch.revision_compacted_error(
                    "the revision predates a migration or restore of the state"
                )
            if await deletions.count_first_keys() is Verdict.LOST:
                raise watch.revision_compacted_error("the revision has been compacted")
        except BaseException:
            await stream.aclose()
            raise
        return watch


async def init_state(member: Member, epoch: int = 0) -> None:
    """Initialise the cluster state in etcd, unless it exists, with an epoch after *epoch*."""
    await member.ask(
        "kv/txn",
        {
            "compare": [_etcd_revision_condition(to_base64(EPOCH_KEY), 0)],
            "success": [
                {
                    "request_put": {
                        "key": to_base64(EPOCH_KEY),
                        "value": to_base64(str(next_epoch(epoch))),
                    }
                }
            ],
        },
    )


async def set_epoch(member: Member, epoch: int) -> None:
    """Set the epoch of the state in etcd, keeping its entries."""
    await member.ask("kv/put", {"key": to_base64(EPOCH_KEY), "value": to_base64(str(epoch))})


async def read_member_data(member: Member) -> list[tuple[str, bytes]]:
    """Read all keys and values from one etcd member without a quorum; they may be stale."""
    found: list[tuple[str, bytes]] = []
    begin, revision = KEY_PREFIX, "0"
    while True:
        response = await member.ask(
            "kv/range",
            {
                "key": to_base64(begin),
                "range_end": to_base64(_prefix_end("")),
                "limit": str(MAX_PAGE_ENTRIES),
                "revision": revision,
                "serializable": True,
            },
        )
        rows = response.get("kvs", ())
        found += [(_decode_etcd_key(row), b64decode(row.get("value", ""))) for row in rows]
        if not response.get("more"):
            return found
        begin, revision = f"{KEY_PREFIX}{found[-1][0]}\0", response["header"]["revision"]


class _EtcdWatch:
    def __init__(
        self, stream: EtcdStream, deletions: DeletionCheck, prefix: str, after: Revision
    ) -> None:
        self._stream = stream
        self._deletions = deletions
        self._prefix = prefix
        self._position = after
        # A poll may cancel next() at any point, and the following one must continue from there.
        self._held: list[Change] = []
        self._is_unchecked = False
        self._quiet_seconds = 0.0

    async def wait_created(self) -> None:
        """Wait until etcd confirms the watch."""
        self._raise_if_cancelled(await self._stream.next())

    async def next(self) -> tuple[Sequence[Change], Revision]:
        """Wait for etcd's next watch events; return them and the revision reached.

        No revision is returned before it is known that no deletion up to it is missing.
        """
        while True:
            is_quiet = not self._is_unchecked and not await self._receive()
            verdict = await self._deletions.check(self._position.number, is_quiet=is_quiet)
            if verdict is Verdict.LOST:
                raise self.revision_compacted_error("the revision has been compacted")
            self._is_unchecked, self._quiet_seconds = False, 0.0
            if verdict is Verdict.COMPLETE and self._deletions.reached > self._position.number:
                self._position = Revision(self._position.epoch, self._deletions.reached)
                changes, self._held = self._held, []
                return changes, self._position

    async def _receive(self) -> bool:
        """Hold etcd's next response; return False if it has sent none for a while."""
        limit_seconds = HELD_SECONDS if self._held else QUIET_SECONDS
        while self._quiet_seconds < limit_seconds:
            # In steps, so that a stall of this node does not pass for etcd's silence.
            step_seconds, began = limit_seconds / QUIET_STEPS, trio.current_time()
            try:
                with trio.move_on_after(step_seconds):
                    self._hold(await self._stream.next())
                    return True
            finally:
                self._quiet_seconds += min(step_seconds, trio.current_time() - began)
        return False

    def _hold(self, found: JsonObject) -> None:
        self._raise_if_cancelled(found)
        epoch = self._position.epoch
        self._held += [_parse_etcd_watch_event(row, epoch) for row in found.get("events", ())]
        self._deletions.add(found)
        self._is_unchecked = True

    async def aclose(self) -> None:
        await self._stream.aclose()

    def revision_compacted_error(self, why: str) -> StateCompactedError:
        after = self._position
        return StateCompactedError(
            f"cannot watch {self._prefix} from {after.epoch}.{after.number}",
            why=why,
            remedy="list again and watch from there",
        )

    def _raise_if_cancelled(self, found: JsonObject) -> None:
        """Raise StateCompactedError or StateUnavailableError if etcd has ended the watch."""
        if "compact_revision" in found:
            raise self.revision_compacted_error("the revision has been compacted")
        if found.get("canceled"):
            raise StateUnavailableError(self._stream.name, why=str(found.get("cancel_reason", "")))


def to_base64(value: str | bytes) -> str:
    """Encode a key or value for etcd's JSON gateway."""
    return b64encode(value if isinstance(value, bytes) else value.encode()).decode()


def _prefix_end(prefix: str) -> str:
    """Return an upper bound for the keys that start with *prefix*, which are printable ASCII."""
    return f"{KEY_PREFIX}{prefix}\x7f"


def _etcd_revision_condition(key: str, number: int) -> JsonObject:
    return {"key": key, "target": "MOD", "mod_revision": str(number)}


def _conditional_txn(commit: Commit, epoch: int, mark: str, request: str) -> JsonObject:
    """Build a nested etcd transaction that also writes *mark*, in case the response is lost."""
    compare = []
    for item in commit.expected:
        number = 0 if item.revision is None else item.revision.number
        if item.revision is not None and item.revision.epoch != epoch:
            number = -1  # Matches no key.
        compare.append(_etcd_revision_condition(to_base64(KEY_PREFIX + item.key), number))
    changes = [
        *map(_to_etcd_operation, commit.changes),
        {"request_put": {"key": mark, "value": request}},
    ]
    return {"request_txn": {"compare": compare, "success": changes}}


def _to_etcd_operation(change: Put | Delete) -> JsonObject:
    key = to_base64(KEY_PREFIX + change.key)
    if isinstance(change, Put):
        return {"request_put": {"key": key, "value": to_base64(change.value)}}
    return {"request_delete_range": {"key": key}}


def _parse_etcd_entry(row: dict[str, Any], epoch: int) -> Entry:
    revision = Revision(epoch, int(row["mod_revision"]))
    return Entry(_decode_etcd_key(row), b64decode(row.get("value", "")), revision)


def _parse_etcd_watch_event(event: JsonObject, epoch: int) -> Change:
    row = event["kv"]
    value = None if event.get("type") == "DELETE" else b64decode(row.get("value", ""))
    return Change(_decode_etcd_key(row), value, Revision(epoch, int(row["mod_revision"])))


def _decode_etcd_key(row: dict[str, Any]) -> str:
    return b64decode(row["key"]).decode().removeprefix(KEY_PREFIX)
