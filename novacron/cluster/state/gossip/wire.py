"""The msgpack encoding of gossip messages; a newer release's extra fields are ignored."""

from __future__ import annotations

from typing import Any, TypeVar

import msgpack  # type: ignore[import-untyped]

from novacron.cluster.state.errors import StateInvalidError
from novacron.cluster.state.gossip.core import Delta, Message, Row
from novacron.cluster.state.store import Revision

T = TypeVar("T")


def encode(message: Message) -> bytes:
    """Pack a gossip message; encode_payload's value limit is too low for a large cluster."""
    packed: bytes = msgpack.packb(message._asdict())
    return packed


def decode(body: bytes) -> Message:
    """Parse a gossip message; raise StateInvalidError if it is malformed."""
    try:
        found = _expect_type(dict, msgpack.unpackb(body))
        digest, versions = found["digest"], found["versions"]
        if versions is not None:
            versions = {
                _expect_type(str, id): _parse_gossip_version(*one)
                for id, one in _expect_type(dict, versions).items()
            }
        deltas = [_parse_gossip_delta(*delta[:5]) for delta in found["deltas"]]
        return Message(None if digest is None else _expect_type(bytes, digest), versions, deltas)
    except (KeyError, TypeError, ValueError, msgpack.UnpackException) as exc:
        raise StateInvalidError("a peer sent an invalid gossip message", why=str(exc)) from exc


def _parse_gossip_delta(owner: Any, version: Any, after: Any, collected: Any, rows: Any) -> Delta:
    read = [
        Row(
            _expect_type(str, key),
            None if value is None else _expect_type(bytes, value),
            _parse_unsigned_int(number),
        )
        for key, value, number, *_ in rows
    ]
    return Delta(
        _expect_type(str, owner),
        _parse_gossip_version(*version),
        _parse_unsigned_int(after),
        _parse_unsigned_int(collected),
        read,
    )


def _parse_gossip_version(epoch: Any, number: Any) -> Revision:
    return Revision(_parse_unsigned_int(epoch), _parse_unsigned_int(number))


def _parse_unsigned_int(value: Any) -> int:
    if not 0 <= _expect_type(int, value) < 1 << 62:
        raise ValueError("a gossip message number is out of range")
    return int(value)


def _expect_type(kind: type[T], value: Any) -> T:
    """Return a field of a gossip message, raising TypeError unless it is a *kind*."""
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
    return value
