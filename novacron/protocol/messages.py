"""The typed messages of the peer protocol and their wire format.

Each is one msgpack map keyed by field name, with every field present. Unknown keys are ignored in
Hello and Welcome, which precede version negotiation, and are violations elsewhere.
"""

from __future__ import annotations

import binascii
from collections.abc import Callable
from typing import Annotated, Any, ClassVar

from novacron.protocol.codes import ErrorCode, MisuseError, ViolationError
from novacron.protocol.frames import (
    MAX_PAYLOAD_BYTES,
    Frame,
    decode_payload,
    encode_frame,
    encode_payload,
)
from novacron.record import Record

MAX_METHOD_BYTES = 64

Check = Callable[[Any], str]
"""Returns what is wrong with a value, or an empty string."""


def _uint_validator(bits: int, minimum: int = 0) -> Check:
    top = (1 << bits) - 1

    def validate_integer_range(value: Any) -> str:
        if isinstance(value, int) and type(value) is not bool and minimum <= value <= top:
            return ""
        return f"must be an integer from {minimum} to {top}"

    return validate_integer_range


def _text_validator(max_bytes: int) -> Check:
    def validate_text_length(value: Any) -> str:
        # surrogateescape'd text cannot be encoded; it counts as too long rather than raising.
        if type(value) is str and len(value.encode("utf-8", "replace")) <= max_bytes:
            return ""
        return f"must be a string of at most {max_bytes} bytes"

    return validate_text_length


def _validate_bytes_field(value: Any) -> str:
    return "" if type(value) is bytes else "must be a byte string"


_HEX = frozenset("0123456789abcdef")


def _validate_node_uuid(value: Any) -> str:
    if type(value) is str and len(value) == 36:
        parts = value.split("-")
        if [len(part) for part in parts] == [8, 4, 4, 4, 12] and _HEX.issuperset("".join(parts)):
            return ""
    return "must be a lower-case UUID"


# The types of fields, each with the check that both sender and receiver apply.
Version = Annotated[int, _uint_validator(8, 1)]
U16 = Annotated[int, _uint_validator(16)]
U32 = Annotated[int, _uint_validator(32)]
U63 = Annotated[int, _uint_validator(63)]
U64 = Annotated[int, _uint_validator(64)]
FrameLimit = Annotated[int, _uint_validator(32, 1024)]
RequestLimit = Annotated[int, _uint_validator(16, 1)]
Uuid = Annotated[str, _validate_node_uuid]
Method = Annotated[str, _text_validator(MAX_METHOD_BYTES)]
Text64 = Annotated[str, _text_validator(64)]
Text256 = Annotated[str, _text_validator(256)]
Text300 = Annotated[str, _text_validator(300)]
Text512 = Annotated[str, _text_validator(512)]
Binary = Annotated[bytes, _validate_bytes_field]


class Message(Record):
    """Base class of protocol messages; each field is annotated with one of the types above."""

    type: ClassVar[int]
    checks: ClassVar[tuple[Check, ...]]
    open: ClassVar[bool] = False
    """Whether unknown keys are ignored."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        # Not by typing.get_type_hints, which would compile each annotation at every boot.
        types = (globals()[cls.__annotations__[name]] for name in cls._fields)
        cls.checks = tuple(each.__metadata__[0] for each in types)


class Hello(Message):
    """The first message of a session: the initiator's identity, versions, features and limits.

    ``minimum_version``/``maximum_version``: supported protocol versions. ``node_id``: must match
    the certificate. ``boot_id``: changes each time the node starts. ``address``: ``host:port`` to
    dial the node at, or empty. ``required``/``optional``: feature bits. ``max_frame_bytes``:
    largest payload that the sender accepts. ``max_in_flight``: most concurrent requests that it
    accepts. ``clock_ns``: wall clock, in nanoseconds since the epoch.
    """

    minimum_version: Version
    maximum_version: Version
    node_id: Uuid
    boot_id: Text64
    address: Text300
    required: U64
    optional: U64
    max_frame_bytes: FrameLimit
    max_in_flight: RequestLimit
    clock_ns: U63
    type: ClassVar[int] = 1
    open: ClassVar[bool] = True


class Welcome(Message):
    """The acceptor's reply to :class:`Hello`, with the negotiated version and features."""

    version: Version
    features: U64
    node_id: Uuid
    boot_id: Text64
    address: Text300
    max_frame_bytes: FrameLimit
    max_in_flight: RequestLimit
    clock_ns: U63
    type: ClassVar[int] = 2
    open: ClassVar[bool] = True


class Ping(Message):
    """Asks for a Pong. ``sequence`` counts from 0 in each direction; ``clock_ns`` as in Hello."""

    sequence: U32
    clock_ns: U63
    type: ClassVar[int] = 3


class Pong(Message):
    """The reply to a Ping, echoing its ``sequence`` and, as ``ping_clock_ns``, its clock."""

    sequence: U32
    ping_clock_ns: U63
    clock_ns: U63
    type: ClassVar[int] = 4


class Goodbye(Message):
    """Announces that the sender makes no more requests; responses still flow both ways.

    ``reason`` is a :class:`~novacron.protocol.codes.GoodbyeReason`; unknown values are allowed.
    """

    reason: U16
    message: Text256
    type: ClassVar[int] = 5


class Error(Message):
    """Aborts the session; the sender then closes the connection.

    ``code`` is an :class:`~novacron.protocol.codes.ErrorCode`; unknown values are allowed.
    """

    code: U16
    message: Text512
    type: ClassVar[int] = 6


class Request(Message):
    """Calls ``method`` with an opaque ``body``; ``id`` is unique among open requests."""

    id: U32
    method: Method
    body: Binary
    type: ClassVar[int] = 7


def with_span(method: str, span: bytes) -> str:
    """Append a trace *span* to a request's method name, if it fits."""
    joined = f"{method} {binascii.b2a_base64(span, newline=False).decode()}"
    return joined if len(joined) <= MAX_METHOD_BYTES else method


def split_span(field: str) -> tuple[str, bytes]:
    """Split a request's method field into name and trace span, dropping an invalid span."""
    method, _, span = field.partition(" ")
    try:
        return method, binascii.a2b_base64(span)
    except ValueError:
        return method, b""


class Response(Message):
    """The reply to request ``id``: ``body`` if ``status`` is 0, otherwise an error ``message``."""

    id: U32
    status: U16
    message: Text512
    body: Binary
    type: ClassVar[int] = 8


MESSAGES = tuple(Message.__subclasses__())
_BY_TYPE: dict[int, type[Message]] = {message.type: message for message in MESSAGES}


def encode(message: Message, *, max_payload: int = MAX_PAYLOAD_BYTES) -> bytes:
    """Encode *message* as a frame; raise MisuseError if it is invalid or too large."""
    kind = type(message)
    fields = {}
    for name, check, value in zip(kind._fields, kind.checks, message, strict=True):
        if fault := check(value):
            raise MisuseError(f"cannot send {kind.__name__}", why=f"{name} {fault}")
        fields[name] = value
    return encode_frame(kind.type, encode_payload(fields), max_payload=max_payload)


def decode(frame: Frame) -> Message:
    """Decode the message in *frame*; raise ViolationError if it is invalid."""
    kind = _BY_TYPE.get(frame.type)
    if kind is None:
        raise ViolationError(ErrorCode.FRAMING, f"a frame has unknown type {frame.type}")
    fields = decode_payload(frame.payload)
    if type(fields) is not dict:
        raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} is not a map")
    values = []
    for name, check in zip(kind._fields, kind.checks, strict=True):
        if name not in fields:
            raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} is missing the field {name}")
        value = fields[name]
        fault = check(value)
        if fault:
            raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__}.{name} {fault}")
        values.append(value)
    if len(fields) != len(values) and not kind.open:
        raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} has unknown fields")
    return kind(*values)
