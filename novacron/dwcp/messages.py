"""Encodes and validates the control messages of links and transfers.

Messages are msgpack maps in peer session requests and responses. A message class declares one check
per field; :func:`unpack` rejects failures and ignores keys from newer releases.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, TypeVar

from novacron.dwcp.errors import MessageError
from novacron.protocol.codes import MisuseError, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.record import Record

MAX_BODY_BYTES: Final = 512 * 1024
"""Half of the smallest default frame: room for the envelope, and for a peer that allows less."""

Check = Callable[[Any], str]
"""Returns why a value is invalid, or ""."""


class Message(Record):
    """A control message; subclasses declare their fields and a validator each in :attr:`checks`."""

    checks: ClassVar[Mapping[str, Check]] = {}


M = TypeVar("M", bound=Message)


def pack(message: Message) -> bytes:
    """Validate and serialise a message; raise MessageError if it is invalid or too large."""
    body = to_wire(message)
    try:
        data = encode_payload(body)
    except MisuseError as exc:
        raise MessageError(f"cannot send {type(message).__name__}", why=exc.why) from exc
    if len(data) > MAX_BODY_BYTES:
        raise MessageError(
            f"cannot send {type(message).__name__}",
            why=f"the message is {len(data)} bytes, and the limit is {MAX_BODY_BYTES}",
        )
    return data


def to_wire(message: Message) -> dict[str, Any]:
    """Validate a message and convert it to a map, including nested messages."""
    kind = type(message)
    body: dict[str, Any] = {}
    for name, value in message._asdict().items():
        plain = _to_wire_value(value)
        fault = kind.checks[name](plain)
        if fault:
            raise MessageError(f"cannot send {kind.__name__}", why=f"{name} {fault}")
        body[name] = plain
    return body


def _to_wire_value(value: Any) -> Any:
    if isinstance(value, Message):
        return to_wire(value)
    if type(value) in (list, tuple):
        return [_to_wire_value(item) for item in value]
    if type(value) is bytearray:
        return bytes(value)
    return value


def unpack(kind: type[M], body: bytes) -> M:
    """Parse and validate a message of type *kind*; raise MessageError if it is invalid."""
    if len(body) > MAX_BODY_BYTES:
        raise MessageError(
            f"the peer sent an invalid {kind.__name__} message",
            why=f"the message is larger than {MAX_BODY_BYTES} bytes",
        )
    try:
        value = decode_payload(body)
    except ViolationError as exc:
        raise MessageError(
            f"the peer sent an invalid {kind.__name__} message", why=str(exc)
        ) from exc
    return from_wire(kind, value)


def from_wire(kind: type[M], value: Any) -> M:
    """Build a message of type *kind* from a map; raise MessageError if it is invalid."""
    fault = validate_fields(kind, value)
    if fault:
        raise MessageError(f"the peer sent an invalid {kind.__name__} message", why=fault)
    return kind._read(value)


def validate_fields(kind: type[Message], value: Any) -> str:
    if type(value) is not dict:
        return "the value is not a map"
    if missing := sorted(kind.checks.keys() - value.keys()):
        return f"{missing[0]} is missing"
    for name, check in kind.checks.items():
        fault = check(value[name])
        if fault:
            return f"{name} {fault}"
    return ""


def integer(minimum: int, maximum: int) -> Check:
    """Return a field validator that accepts integers within a range."""

    def check_integer_range(value: Any) -> str:
        if type(value) is int and minimum <= value <= maximum:
            return ""
        return f"must be an integer from {minimum} to {maximum}"

    return check_integer_range


def boolean(value: Any) -> str:
    """Validate a boolean field; return the error text, or "" if valid."""
    return "" if type(value) is bool else "must be true or false"


def binary(minimum: int, maximum: int | None = None) -> Check:
    """Return a field validator that accepts byte strings within a length range."""
    maximum = minimum if maximum is None else maximum

    def check_bytes_length(value: Any) -> str:
        if type(value) is bytes and minimum <= len(value) <= maximum:
            return ""
        return f"must be {minimum} to {maximum} bytes"

    return check_bytes_length


def text(max_bytes: int) -> Check:
    """Return a field validator that accepts strings of at most *max_bytes*."""

    def check_string_length(value: Any) -> str:
        if type(value) is str and len(value.encode("utf-8", "replace")) <= max_bytes:
            return ""
        return f"must be a string of at most {max_bytes} bytes"

    return check_string_length


def one_of(*values: str) -> Check:
    """Return a field validator that accepts only the given strings."""

    def check_allowed_value(value: Any) -> str:
        return "" if type(value) is str and value in values else f"must be {' or '.join(values)}"

    return check_allowed_value


def optional(inner: Check) -> Check:
    """Return a field validator that accepts None or whatever *inner* accepts."""

    def check_unless_none(value: Any) -> str:
        """Validate an optional message field; return the fault, or an empty string."""
        return "" if value is None else inner(value)

    return check_unless_none


def list_of(inner: Check, max_items: int, min_items: int = 0) -> Check:
    """Return a validator for a list field's length and items."""

    def check_list_items(value: Any) -> str:
        if type(value) is not list or not min_items <= len(value) <= max_items:
            return f"must be a list of {min_items} to {max_items} items"
        return next((f"item {fault}" for fault in map(inner, value) if fault), "")

    return check_list_items


def nested(kind: type[Message]) -> Check:
    """Return a validator for a field that holds a nested message."""

    def check_nested_message(value: Any) -> str:
        fault = validate_fields(kind, value)
        return f"is invalid: {fault}" if fault else ""

    return check_nested_message
