"""The msgpack encoding of gossip messages; a newer release's extra fields are ignored."""

from __future__ import annotations

from typing import Any, TypeVar

import msgpack  # type: ignore[import-untyped]

from novacron.cluster.state.errors import StateInvalidError
from novacron.cluster.state.gossip.core import Delta, Message, Row
from novacron.cluster.state.store import Revision

T = TypeVar("T")


def encode(message: Message) -> bytes:
    # Not encode_payload, whose value limit is below a large cluster's record count.
    packed: bytes = msgpack.packb(message._asdict())
    return packed


def decode(body: bytes) -> Message:
    """Parse a gossip message; raise StateInvalidError if it is malformed."""
    try:
        found = _a(dict, msgpack.unpackb(body))
        digest, versions = found["digest"], found["versions"]
        if versions is not None:
            versions = {_a(str, id): _version(*one) for id, one in _a(dict, versions).items()}
        deltas = [_delta(*delta[:5]) for delta in found["deltas"]]
        return Message(None if digest is None else _a(bytes, digest), versions, deltas)
    except (KeyError, TypeError, ValueError, msgpack.UnpackException) as exc:
        raise StateInvalidError("a peer sent an invalid gossip message", why=str(exc)) from exc


def _delta(owner: Any, version: Any, after: Any, collected: Any, rows: Any) -> Delta:
    read = [
        Row(_a(str, key), None if value is None else _a(bytes, value), _number(number))
        for key, value, number, *_ in rows
    ]
    return Delta(_a(str, owner), _version(*version), _number(after), _number(collected), read)


def _version(epoch: Any, number: Any) -> Revision:
    return Revision(_number(epoch), _number(number))


def _number(value: Any) -> int:
    if not 0 <= _a(int, value) < 1 << 62:
        raise ValueError("a number is out of range")
    return int(value)


def _a(kind: type[T], value: Any) -> T:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, got {type(value).__name__}")
    return value
