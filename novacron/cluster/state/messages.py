"""Peer messages about the cluster state, as msgpack maps.

``state.about``   exchanges voter lists and status reports
``state.read``    reads an entry, or a page of a listing
``state.write``   applies commits, deduplicated by a ticket
``state.watch``   long-polls for changes after a revision
``state.seat``    tells a node to start or remove its etcd member
``state.gossip``  a digest, versions or deltas; ``state.rest`` fetches what exceeds one frame

A failed call's response has ``error``. Unknown keys from newer releases are ignored.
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
"""Bytes of values per response; one more value still fits in a frame."""

_KINDS: Final = {
    kind.code: kind
    for kind in vars(errors).values()
    if isinstance(kind, type) and issubclass(kind, StateError)
}


class Keepers(Record):
    """The voter list: the nodes that store the cluster state."""

    epoch: int
    number: int
    """Lists are ordered by epoch, then number."""
    engine: str
    """``embedded`` or ``etcd``."""
    nodes: tuple[str, ...]
    """Node ids of the voters."""
    copies: tuple[str, ...] = ()
    """Node ids of the learners."""
    origin: int = 0
    """The epoch in which this file or etcd cluster was created; 0 from older releases."""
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
    """The peer URL that its etcd has or would have."""
    version: str
    """The version of its etcd; empty for none."""
    why_not: str
    """Why it cannot vote; empty if it can."""
    member: int
    """Its etcd member id; 0 if it has none or lost the data."""
    state: str
    """The member's state: ``serves``, ``runs`` (possibly catching up) or ``down``."""
    leads: bool
    """Whether it manages the membership."""
    next: str
    """The condition that it waits for before it adds voters."""
    failure: str = ""
    """Why its etcd cannot start or keeps exiting; empty from older releases."""
    revision: int = 0
    """Its etcd's latest revision number; 0 if etcd does not respond."""
    bound_url: str = ""
    """Where its etcd listens. After an address change the other members must be updated."""


class Seating(Record):
    """The start-up settings of a new etcd member."""

    url: str
    cluster: str
    """The value of etcd's --initial-cluster."""
    new: bool
    """Whether the member bootstraps a new cluster."""
    id: int
    """The member id; 0 if unknown until it has started."""


def pack(body: Mapping[str, Any]) -> bytes:
    return encode_payload(body)


def unpack(body: bytes) -> dict[str, Any]:
    """Decode a message body; raise StateInvalidError unless it is a map."""
    try:
        found = decode_payload(body)
    except ViolationError as exc:
        raise _bad(str(exc)) from exc
    if not isinstance(found, dict):
        raise _bad("the body is not a map")
    return found


def failed(error: NovaCronError) -> dict[str, Any]:
    return {
        "error": error.code,
        "what": error.what[:300],
        "why": error.why[:1000],
        "remedy": error.remedy[:300],
    }


def raise_failure(answer: Mapping[str, Any]) -> None:
    """Raise the error in a peer's *response*, if it has one."""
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
        raise _bad("a revision must be two integers")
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
        raise _bad("the revision is not an integer")
    _text(about.bound_url)
    return about


def read_keepers(found: Mapping[str, Any]) -> Keepers:
    read_revision((found["epoch"], found["number"]))
    nodes = tuple(_text(node) for node in found["nodes"])
    copies = tuple(_text(node) for node in found["copies"])
    keepers = Keepers._read({**found, "nodes": nodes, "copies": copies})
    if any(type(epoch) is not int for epoch in keepers[5:]):
        raise _bad("an epoch is not an integer")
    return keepers


def _text(value: Any) -> str:
    if type(value) is not str:
        raise _bad("a key is not a string")
    return value


def _bytes(value: Any) -> bytes:
    if type(value) is not bytes:
        raise _bad("a value is not a byte string")
    return value


def _bad(why: str) -> StateInvalidError:
    return StateInvalidError("a peer sent an invalid cluster state message", why=why)
