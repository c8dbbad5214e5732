"""The messages of the peer protocol, typed, and their form on the wire.

Each is one msgpack map with the field names below as keys. Every field is always present. Hello
and Welcome are read before both sides agreed on a version, so unknown keys in them are ignored;
in every other message they are violations.
"""

from __future__ import annotations

import binascii
from collections.abc import Callable
from typing import Annotated, Any, ClassVar

from novacron.protocol.codes import ErrorCode, MisuseError, ViolationError
from novacron.protocol.frames import (
    ABSOLUTE_MAX_PAYLOAD,
    Frame,
    decode_payload,
    encode_frame,
    encode_payload,
)
from novacron.record import Record

MAX_METHOD_BYTES = 64

Check = Callable[[Any], str]
"""Says what is wrong with a value, or nothing."""


def _unsigned(bits: int, minimum: int = 0) -> Check:
    top = (1 << bits) - 1

    def check(value: Any) -> str:
        if isinstance(value, int) and type(value) is not bool and minimum <= value <= top:
            return ""
        return f"must be an integer from {minimum} to {top}"

    return check


def _text(max_bytes: int) -> Check:
    def check(value: Any) -> str:
        # surrogateescape'd text cannot be encoded; it counts as too long rather than raising.
        if type(value) is str and len(value.encode("utf-8", "replace")) <= max_bytes:
            return ""
        return f"must be a string of at most {max_bytes} bytes"

    return check


def _binary(value: Any) -> str:
    return "" if type(value) is bytes else "must be a byte string"


_HEX = frozenset("0123456789abcdef")


def _node_id(value: Any) -> str:
    if type(value) is str and len(value) == 36:
        parts = value.split("-")
        if [len(part) for part in parts] == [8, 4, 4, 4, 12] and _HEX.issuperset("".join(parts)):
            return ""
    return "must be a UUID in lower case"


# The types of fields, each with the check that both sender and receiver apply.
Version = Annotated[int, _unsigned(8, 1)]
U16 = Annotated[int, _unsigned(16)]
U32 = Annotated[int, _unsigned(32)]
U63 = Annotated[int, _unsigned(63)]
U64 = Annotated[int, _unsigned(64)]
FrameLimit = Annotated[int, _unsigned(32, 1024)]
RequestLimit = Annotated[int, _unsigned(16, 1)]
Uuid = Annotated[str, _node_id]
Method = Annotated[str, _text(MAX_METHOD_BYTES)]
Text64 = Annotated[str, _text(64)]
Text256 = Annotated[str, _text(256)]
Text300 = Annotated[str, _text(300)]
Text512 = Annotated[str, _text(512)]
Binary = Annotated[bytes, _binary]


class Message(Record):
    """Anything that travels in a frame. Each field is annotated with one of the types above."""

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

    ``minimum_version``/``maximum_version``: protocol versions spoken. ``node_id``: must be the one
    of the certificate. ``boot_id``: differs each time the node starts. ``address``: ``host:port``
    where the node can be dialled, or empty. ``required``/``optional``: feature bits without which
    the session is refused / that would be used. ``max_frame_bytes``: largest payload the sender
    takes. ``max_in_flight``: requests it takes before it answered one. ``clock_ns``: wall clock,
    nanoseconds since the epoch.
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
    """The acceptor's answer: what was agreed on. ``version`` and ``features`` hold from here on;
    the rest is as in :class:`Hello`."""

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
    """Answers the Ping of the same ``sequence``; ``ping_clock_ns`` is the Ping's, ``clock_ns`` the
    answering side's own."""

    sequence: U32
    ping_clock_ns: U63
    clock_ns: U63
    type: ClassVar[int] = 4


class Goodbye(Message):
    """The sender makes no more requests. It still answers, and still takes answers. ``reason`` is
    a :class:`~novacron.protocol.codes.GoodbyeReason`; an unknown one is no violation."""

    reason: U16
    message: Text256
    type: ClassVar[int] = 5


class Error(Message):
    """The session is over; the sender closes the connection. ``code`` is an
    :class:`~novacron.protocol.codes.ErrorCode`; an unknown one is no violation."""

    code: U16
    message: Text512
    type: ClassVar[int] = 6


class Request(Message):
    """Asks the other side to do ``method``. ``id`` is unused among the sender's open requests;
    ``body`` is the method's own affair."""

    id: U32
    method: Method
    body: Binary
    type: ClassVar[int] = 7


def with_span(method: str, span: bytes) -> str:
    """A Request's ``method`` under the feature ``traces``; without the *span* where that has no room."""
    joined = f"{method} {binascii.b2a_base64(span, newline=False).decode()}"
    return joined if len(joined) <= MAX_METHOD_BYTES else method


def split_span(field: str) -> tuple[str, bytes]:
    """The reverse of :func:`with_span`. A span that cannot be read is none."""
    method, _, span = field.partition(" ")
    try:
        return method, binascii.a2b_base64(span)
    except ValueError:
        return method, b""


class Response(Message):
    """Answers the request ``id``. ``status`` 0 is success and ``body`` the result; otherwise
    ``message`` says what failed."""

    id: U32
    status: U16
    message: Text512
    body: Binary
    type: ClassVar[int] = 8


MESSAGES = tuple(Message.__subclasses__())
_BY_TYPE: dict[int, type[Message]] = {message.type: message for message in MESSAGES}


def encode(message: Message, *, max_payload: int = ABSOLUTE_MAX_PAYLOAD) -> bytes:
    """The frame that carries *message*.

    Raises:
      MisuseError: a field is out of its range, or the frame over *max_payload* bytes.
    """
    kind = type(message)
    fields = {}
    for name, check, value in zip(kind._fields, kind.checks, message, strict=True):
        if fault := check(value):
            raise MisuseError(f"cannot send {kind.__name__}", why=f"{name} {fault}")
        fields[name] = value
    return encode_frame(kind.type, encode_payload(fields), max_payload=max_payload)


def decode(frame: Frame) -> Message:
    """The message that *frame* carries.

    Raises:
      ViolationError: its type is unknown, or its payload is not that type's.
    """
    kind = _BY_TYPE.get(frame.type)
    if kind is None:
        raise ViolationError(ErrorCode.FRAMING, f"a frame has unknown type {frame.type}")
    fields = decode_payload(frame.payload)
    if type(fields) is not dict:
        raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} is not a map")
    values = []
    for name, check in zip(kind._fields, kind.checks, strict=True):
        if name not in fields:
            raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} lacks {name}")
        value = fields[name]
        fault = check(value)
        if fault:
            raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__}.{name} {fault}")
        values.append(value)
    if len(fields) != len(values) and not kind.open:
        raise ViolationError(ErrorCode.MESSAGE, f"{kind.__name__} has unknown fields")
    return kind(*values)
