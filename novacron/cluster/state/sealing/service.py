"""Seals and opens the secrets in the cluster's records; docs/internals/secrets.md has the rules.

``state.keys``        lists the ids of a node's keys, whether it scrubs its etcd, and whether it has room;
                      on request also whether its etcd still has clear text
``state.key_fetch``   returns the keys with the given ids
``state.key_store``   gives a node a new key
"""

from __future__ import annotations

import contextlib
import logging
import secrets
import shutil
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.cluster.collections.collection import (
    SECRET_SUFFIX,
    TRANSIENT,
    Collection,
    SharedRecord,
)
from novacron.cluster.state.errors import (
    SecretUnavailableError,
    StateInvalidError,
    StateUnavailableError,
)
from novacron.cluster.state.messages import encode_message_body, unpack
from novacron.cluster.state.sealing.clear_text import files_with_clear_text
from novacron.cluster.state.sealing.keys import ID_BYTES, ClusterKeys, id_of, key_id_in, seal_with
from novacron.cluster.state.store import DEFAULT_TIMEOUT_SECONDS
from novacron.errors import NovaCronError
from novacron.network.session import PeerSession, RequestHandler
from novacron.record import Record
from novacron.security import Security
from novacron.security.keys.ring_key import RING_KEY_BYTES
from novacron.units import MIB

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

logger = logging.getLogger("novacron.state")

LIST_KEYS: Final = "state.keys"
FETCH_KEYS: Final = "state.key_fetch"
STORE_KEY: Final = "state.key_store"

MAX_SECRET_BYTES: Final = 256 * 1024
KEY_REUSE_SECONDS: Final = 86400.0
REQUEST_SECONDS: Final = 10.0
SEARCH_SECONDS: Final = 120.0
SYNC_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 3.0
SOURCES_WITHOUT_VOTERS: Final = 3
MIN_FREE_BYTES: Final = 256 * MIB
HALFWAY_FLAG: Final = "snapshot-count"
"""etcd has it only between the two restarts of a scrub."""

T = TypeVar("T")


class Sealing(SharedRecord):
    """Exists once every node has had a release that opens sealed secrets. It is never deleted."""


SEALING: Final = Collection(f"sealing{SECRET_SUFFIX}", Sealing, TRANSIENT)
_ENABLED: Final = "enabled"


class KeyReport(Record):
    ids: list[str]
    is_scrubbing: bool
    has_room: bool
    """Whether its etcd can take the filler of a scrub."""


class _OwnKey(Record):
    key: bytes
    membership: object
    expires: float
    is_distributed: bool = False


class ClusterSecrets:
    """Seals secrets for records, and keeps every cluster key on this node.

    A *context* names the record and field, as in "the TOTP seed of ada". A secret opens only with
    the context that it was sealed with, so it cannot be moved to another record. Errors quote it.
    """

    def __init__(self, service: ClusterStateService, security: Security) -> None:
        self._service = service
        self._network = service.network
        self._revocations = security.certificates.revocations
        self.keys = ClusterKeys(service.directory, security.keyring)
        self.awaited_nodes: list[str] = []
        """The names of the nodes that last kept sealing from being enabled."""
        self.is_scrubbing = False
        self._own: _OwnKey | None = None
        self._creating = trio.Lock()
        self.handlers: Mapping[str, RequestHandler] = {
            LIST_KEYS: self._handle_list,
            FETCH_KEYS: self._handle_fetch,
            STORE_KEY: self._handle_store,
        }

    async def seal(self, secret: str, context: str) -> str:
        """Encrypt *secret* into ASCII text for a record. Raises StateError or StorageFailedError.

        SecretUnavailableError names the nodes that must first be upgraded or reached.
        """
        what = f"cannot encrypt the secret of {context}"
        if len(secret.encode()) > MAX_SECRET_BYTES:
            raise StateInvalidError(what, why=f"it is larger than {MAX_SECRET_BYTES} bytes")
        if not await self.can_seal():
            raise SecretUnavailableError(
                what,
                why=f"these nodes are unreachable or run an older release: {', '.join(self.awaited_nodes)}",
                remedy="start and upgrade them, or remove them with `novacron node remove`",
            )
        return seal_with(await self._sealing_key(what), secret, context)

    async def open(self, sealed: str, context: str) -> str:
        """Decrypt what :meth:`seal` returned on any node. Needs no quorum. Raises StateError."""
        await self.fetch_key(sealed)
        return self.keys.open(sealed, context)

    async def fetch_key(self, sealed: str) -> None:
        """Ask the other nodes for the key of *sealed*, if this node lacks it. Never raises."""
        if (id := key_id_in(sealed)) and id not in self.keys.held:
            with trio.CancelScope() as scope:

                async def fetch(session: PeerSession) -> None:
                    await self._fetch_missing_keys(session)
                    if id in self.keys.held:
                        scope.cancel()

                await self._ask_each(self._other_nodes(), fetch)

    @property
    def is_enabled(self) -> bool:
        """Whether secrets are sealed, according to this node's replica."""
        return _ENABLED in self._service.collections.view(SEALING)

    async def can_seal(self) -> bool:
        """Return whether every node can open sealed secrets, asking them until that is recorded."""
        if self.is_enabled:
            return True
        collections = self._service.collections
        # The records name the members that this node has not met.
        with trio.move_on_after(DEFAULT_TIMEOUT_SECONDS):
            await collections.synchronized.wait()
        if not collections.synchronized.is_set():
            raise StateUnavailableError(
                "cannot read the cluster state",
                why="this node has had no quorum since it started",
                remedy="run `novacron cluster status` to see which voters to bring back",
            )
        if (await collections.read(SEALING, _ENABLED))[0] is None:
            upgraded = await self.collect_reports(self._other_nodes())
            awaited = self._other_nodes() - upgraded.keys()
            self.awaited_nodes = sorted(map(self._service.display_name, awaited))
            if awaited:
                return False
            await collections.update(SEALING, _ENABLED, lambda old: old or Sealing())
        return True

    async def report(self) -> KeyReport:
        free = 0
        with contextlib.suppress(OSError):
            usage = await trio.to_thread.run_sync(shutil.disk_usage, self._service.directory.state)
            free = usage.free
        return KeyReport(list(self.keys.held), self.is_scrubbing, free >= MIN_FREE_BYTES)

    async def collect_reports(self, nodes: Iterable[str]) -> dict[str, KeyReport]:
        """Return the reports of those *nodes* that respond and have this request."""
        return await self._ask_each(nodes, _request_report)

    @property
    def is_half_scrubbed(self) -> bool:
        """Whether this node's etcd has had only the first restart of a scrub."""
        return self._service.voter.runs_with(HALFWAY_FLAG)

    async def find_scrubbed(self, nodes: Iterable[str]) -> dict[str, bool]:
        """Return, for those *nodes* that respond, whether their etcd is free of clear text."""

        async def ask(session: PeerSession) -> bool:
            body = encode_message_body({"search": True})
            response = await session.request(LIST_KEYS, body, within=SEARCH_SECONDS)
            return bool(unpack(response).get("scrubbed"))

        return await self._ask_each(nodes, ask, SEARCH_SECONDS)

    async def _is_scrubbed(self) -> bool:
        with contextlib.suppress(OSError):
            files = await files_with_clear_text([self._service.voter.directory])
            return not files and not self.is_half_scrubbed
        return False

    async def run(self) -> None:
        """Enable sealing, and fetch the keys that were made while this node was away."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._fetch_keys_forever)
            while not self.is_enabled:
                with contextlib.suppress(NovaCronError):
                    await self.can_seal()
                await trio.sleep(RETRY_SECONDS)

    async def _fetch_keys_forever(self) -> None:
        due: dict[PeerSession, float] = {}
        while True:
            due = {session: due.get(session, 0.0) for session in self._key_sources()}
            if asked := [one for one, at in due.items() if at <= trio.current_time()]:
                done = await self._ask_each(
                    (one.node_id for one in asked), self._fetch_missing_keys
                )
                for one in asked:
                    pause = SYNC_SECONDS if one.node_id in done else RETRY_SECONDS
                    due[one] = trio.current_time() + pause
                continue
            with trio.move_on_at(min(due.values(), default=trio.current_time() + SYNC_SECONDS)):
                await self._network.wait_sessions_changed()

    def _key_sources(self) -> list[PeerSession]:
        """Return the sessions with etcd's members, of which a majority gets each new key."""
        voter_set, sessions = self._service.voter_list.current, self._network.sessions()
        members = (*voter_set.nodes, *voter_set.copies) if voter_set else ()
        found = [one for one in sessions if one.node_id in members]
        return found or sessions[:SOURCES_WITHOUT_VOTERS]

    async def _sealing_key(self, what: str) -> bytes:
        """Return a key that no node has had which was removed or revoked before now.

        Only a key from this run is reused, and only until the members change.
        """
        async with self._creating:
            membership = self._network.members.version, self._revocations.revoked_serials()
            own, now = self._own, trio.current_time()
            if own is None or own.membership != membership or own.expires <= now:
                key = secrets.token_bytes(RING_KEY_BYTES)
                own = self._own = _OwnKey(key, membership, now + KEY_REUSE_SECONDS)
            # Retries during an outage must not pile up keys.
            if not own.is_distributed:
                await self._distribute(own.key, what)
                self._own = own._replace(is_distributed=True)
            return own.key

    async def _distribute(self, key: bytes, what: str) -> None:
        """Store *key* on every connected node, so that it survives whatever a record survives."""

        async def store(session: PeerSession) -> None:
            body = encode_message_body({"keys": key})
            await session.request(STORE_KEY, body, within=REQUEST_SECONDS)

        await trio.to_thread.run_sync(self.keys.add, key)
        own, voter_set = self._service.node_id, self._service.voter_list.current
        voters = set(voter_set.nodes if voter_set else ())
        nodes = {one.node_id for one in self._network.sessions()} | voters - {own}
        holders = {own, *await self._ask_each(nodes, store)}
        if voters and 2 * len(voters & holders) <= len(voters):
            names = ", ".join(sorted(map(self._service.display_name, voters - holders)))
            raise SecretUnavailableError(
                what,
                why=f"a majority of the voters must store its key, and these did not: {names}",
                remedy="run `novacron cluster status`, and `novacron doctor` on those nodes",
            )
        logger.info("created a cluster key", extra={"key_id": id_of(key)[:8]})

    def _other_nodes(self) -> set[str]:
        return {member.node_id for member in self._network.members.all()}

    async def _ask_each(
        self, nodes: Iterable[str], ask: Callable[[PeerSession], Awaitable[T]], within: float = 0.0
    ) -> dict[str, T]:
        """Call *ask* for all *nodes* at once; return the results of those that did not fail."""
        results: dict[str, T] = {}

        async def ask_one(node: str) -> None:
            try:
                with trio.move_on_after(within or REQUEST_SECONDS):
                    session = self._network.session(node) or await self._network.reach(node)
                    self._refuse_revoked(session)
                    results[node] = await ask(session)
            except NovaCronError as exc:
                logger.debug("cannot exchange cluster keys with node %s: %s", node, exc)

        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(ask_one, node)
        return results

    def _refuse_revoked(self, session: PeerSession) -> None:
        """The session of a revoked node ends only a moment after the revocation."""
        if self._revocations.find(session.serial) is not None:
            raise StateInvalidError("refusing to share cluster keys with a revoked node")

    async def _fetch_missing_keys(self, session: PeerSession) -> None:
        report = await _request_report(session)
        if missing := sorted(set(report.ids) - self.keys.held.keys()):
            body = encode_message_body({"ids": _join_ids(missing)})
            await self._store_keys(await session.request(FETCH_KEYS, body, within=REQUEST_SECONDS))

    async def _store_keys(self, body: bytes) -> None:
        for key in _split(unpack(body), "keys", RING_KEY_BYTES):
            await trio.to_thread.run_sync(self.keys.add, key)

    async def _handle_list(self, session: PeerSession, body: bytes) -> bytes:
        ids, is_scrubbing, has_room = await self.report()
        found = {"scrubbed": await self._is_scrubbed()} if unpack(body).get("search") else {}
        return encode_message_body(
            {"ids": _join_ids(ids), "scrubs": is_scrubbing, "room": has_room, **found}
        )

    async def _handle_fetch(self, session: PeerSession, body: bytes) -> bytes:
        self._refuse_revoked(session)
        held, ids = self.keys.held, set(_ids_in(unpack(body)))
        return encode_message_body({"keys": b"".join(held[id] for id in ids & held.keys())})

    async def _handle_store(self, session: PeerSession, body: bytes) -> bytes:
        await self._store_keys(body)
        return encode_message_body({})


async def _request_report(session: PeerSession) -> KeyReport:
    body = encode_message_body({})
    response = unpack(await session.request(LIST_KEYS, body, within=REQUEST_SECONDS))
    return KeyReport(_ids_in(response), bool(response.get("scrubs")), bool(response.get("room")))


def _join_ids(ids: Iterable[str]) -> bytes:
    return bytes.fromhex("".join(ids))


def _ids_in(message: Mapping[str, object]) -> list[str]:
    return [one.hex() for one in _split(message, "ids", ID_BYTES)]


def _split(message: Mapping[str, object], field: str, size: int) -> list[bytes]:
    """Keys and ids travel joined, because a frame limits the length of lists."""
    joined = message.get(field)
    if not isinstance(joined, bytes) or len(joined) % size:
        raise StateInvalidError(
            "a peer sent an invalid message about cluster keys",
            why=f"{field} is not a multiple of {size} bytes",
        )
    return [joined[start : start + size] for start in range(0, len(joined), size)]
