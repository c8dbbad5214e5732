"""Peer messages about the shared state: bodies of requests on their session, msgpack maps.

``state.about``   who keeps the state, as each of the two knows it, and whether this node could
``state.read``    an entry, or a page of a list
``state.write``   a commit, with the ticket that keeps it from being made twice
``state.watch``   changes after a revision; waits for them for a while
``state.seat``    to a node that is to keep the state from now on, or no more
``state.gossip``  a digest, versions or deltas of the nodes' own records; ``state.rest`` fetches what a frame cannot hold

An answer has ``error`` where the call failed. Keys that are not known are a newer release's.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeVar

from novacron.cluster.state import errors
from novacron.cluster.state.engine import Commit
from novacron.cluster.state.errors import StateError, StateInvalidError
from novacron.cluster.state.store import Change, Delete, Entry, Expect, Put, Revision
from novacron.errors import NovaCronError
from novacron.protocol.codes import ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.record import Record

T = TypeVar("T")

ABOUT: Final = "state.about"
READ: Final = "state.read"
WRITE: Final = "state.write"
WATCH: Final = "state.watch"
SEAT: Final = "state.seat"
GOSSIP: Final = "state.gossip"
REST: Final = "state.rest"

FULL: Final = 640 * 1024
"""Bytes of values after which an answer ends: with one more it still fits a frame."""

_KINDS: Final = {
    kind.code: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, StateError)
}


class Keepers(Record):
    """Who keeps the state."""

    epoch: int
    number: int
    """With the epoch: the greater is the newer."""
    engine: str
    """``embedded`` or ``etcd``."""
    nodes: tuple[str, ...]
    """Ids of those that answer for it."""
    copies: tuple[str, ...] = ()
    """Ids of those that have a copy and do not answer."""
    origin: int = 0
    """The epoch in which this file or etcd cluster began. Older releases do not say."""
    replaces_from: int = 0
    replaces_until: int = 0
    """The range of origins of the states that this one continues or replaces."""

    @property
    def began(self) -> int:
        return self.origin or self.epoch


class About(Record):
    """A node's report about itself."""

    keepers: Keepers | None
    url: str
    """Where its etcd is for others, or would be."""
    version: str
    """The version of its etcd; empty for none."""
    why_not: str
    """Why it cannot vote; empty where it can."""
    member: int
    """Id of the member that it runs; 0: none, or it has lost what that had stored."""
    state: str
    """``serves``, ``runs`` (it may be catching up) or ``down``: how that member is."""
    leads: bool
    """Whether it decides who votes."""
    next: str
    """The condition that it waits for before it adds voters."""
    failure: str = ""
    """Why its etcd cannot start or keeps exiting. Older releases do not say."""
    revision: int = 0
    """The number of the last change that its etcd has; 0: that does not answer."""
    bound_url: str = ""
    """Where its etcd listens. After an address change the other members have to be told."""


class Seating(Record):
    """The settings that a new member of etcd starts with."""

    url: str
    cluster: str
    """As etcd's --initial-cluster."""
    new: bool
    """Whether it is the first of its cluster."""
    id: int
    """The member's id; 0: not known before it has begun."""


def pack(body: Mapping[str, Any]) -> bytes:
    return encode_payload(body)


def unpack(body: bytes) -> dict[str, Any]:
    """Raises StateInvalidError: it is no map."""
    try:
        found = decode_payload(body)
    except ViolationError as exc:
        raise _bad(str(exc)) from exc
    if not isinstance(found, dict):
        raise _bad("it is no map")
    return found


def failed(error: NovaCronError) -> dict[str, Any]:
    return {
        "error": error.code,
        "what": error.what[:300],
        "why": error.why[:1000],
        "remedy": error.remedy[:300],
    }


def raise_failure(answer: Mapping[str, Any]) -> None:
    """Raises the error in *answer*, if there is one."""
    if "error" in answer:
        kind = _KINDS.get(answer["error"], StateError)
        raise kind(str(answer["what"]), why=str(answer["why"]), remedy=str(answer["remedy"]))


# --- Records in bodies -------------------------------------------------------------------------------


def entry_row(entry: Entry) -> list[Any]:
    return [entry.key, entry.value, *entry.revision]


def read_entry(row: Sequence[Any]) -> Entry:
    key, value, *revision = row
    return Entry(_text(key), _bytes(value), read_revision(revision))


def change_row(change: Change) -> list[Any]:
    return [change.key, change.value, *change.revision]


def read_change(row: Sequence[Any]) -> Change:
    key, value, *revision = row
    return Change(_text(key), None if value is None else _bytes(value), read_revision(revision))


def commit_row(commit: Commit) -> list[Any]:
    return [
        [[item.key, *(item.revision or ())] for item in commit.expected],
        [list(change) for change in commit.changes],
    ]


def read_commit(row: Sequence[Any]) -> Commit:
    expected, changes = row
    return Commit(tuple(map(_read_expect, expected)), tuple(map(_read_operation, changes)))


def _read_expect(row: Sequence[Any]) -> Expect:
    key, *revision = row
    return Expect(_text(key), read_revision(revision) if revision else None)


def _read_operation(row: Sequence[Any]) -> Put | Delete:
    if len(row) == 1:
        return Delete(_text(row[0]))
    key, value = row
    return Put(_text(key), _bytes(value))


def read_revision(row: Sequence[Any]) -> Revision:
    epoch, number = row
    if type(epoch) is not int or type(number) is not int:
        raise _bad("a revision is two numbers")
    return Revision(epoch, number)


def about_body(about: About) -> bytes:
    keepers = about.keepers
    body = about._asdict()
    if keepers is not None:
        nodes, copies = list(keepers.nodes), list(keepers.copies)
        body["keepers"] = keepers._asdict() | {"nodes": nodes, "copies": copies}
    return encode_payload(body)


def read_about(body: bytes) -> About:
    found = unpack(body)
    keepers = found["keepers"]
    about = About._read(found | {"keepers": None if keepers is None else read_keepers(keepers)})
    if type(about.revision) is not int:
        raise _bad("a revision is no number")
    _text(about.bound_url)
    return about


def read_keepers(found: Mapping[str, Any]) -> Keepers:
    read_revision((found["epoch"], found["number"]))
    nodes = tuple(_text(node) for node in found["nodes"])
    copies = tuple(_text(node) for node in found["copies"])
    keepers = Keepers._read({**found, "nodes": nodes, "copies": copies})
    if any(type(epoch) is not int for epoch in keepers[5:]):
        raise _bad("an epoch is no number")
    return keepers


def _text(value: Any) -> str:
    if type(value) is not str:
        raise _bad("a key is no text")
    return value


def _bytes(value: Any) -> bytes:
    if type(value) is not bytes:
        raise _bad("a value is no bytes")
    return value


def _bad(why: str) -> StateInvalidError:
    return StateInvalidError("a node sent a bad message about the shared state", why=why)
