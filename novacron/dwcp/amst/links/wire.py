"""Encodes and decodes AMST frames in Python, for protocol v1 and the data listener. No I/O.

``docs/reference/amst-protocol.md`` is the specification. ``native/src/wire/nc_frame.c`` does the same
checks in the same order with the same reasons; ``tests/vectors/amst/`` tests both.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from struct import Struct
from struct import error as StructError
from typing import ClassVar, Final, TypeAlias
from zlib import crc32

from novacron.errors import DwcpError, LocalProtocolError, RemoteProtocolError
from novacron.record import Record

Data: TypeAlias = bytes | bytearray | memoryview

MAGIC: Final = 0x4E434133  # "NCA3"
VERSION: Final = 3
HEADER_BYTES: Final = 64
CHECKSUM_BYTES: Final = 4
DELTA: Final = 1
"""DATA frame flag: the payload is a delta against the named base."""
SPARSE: Final = 2
"""SEGMENT frame flag: blocks of zeros are omitted."""
RESET: Final = 4
"""END frame flag: the byte stream was aborted."""
DELTA_BYTES: Final = 8
"""The delta prefix: CRC-32 of the base chunk and the uncompressed delta size."""
CODECS: Final = 3  # raw, lz4 and zstd
TAG_BYTES: Final = 16
MIN_CHUNK_BYTES: Final = 64 * 1024
MAX_CHUNK_BYTES: Final = 4 * 1024 * 1024
MAX_CONTROL_PAYLOAD_BYTES: Final = 4096
LINK_ID_BYTES: Final = 16
HELLO_RANDOM_BYTES: Final = 16
HELLO_PAYLOAD_BYTES: Final = LINK_ID_BYTES + HELLO_RANDOM_BYTES
HELLO_BYTES: Final = HEADER_BYTES + HELLO_PAYLOAD_BYTES + TAG_BYTES
ZERO_PAYLOAD_BYTES: Final = 8
ACK_BYTES: Final = 32
MAX_ACKS: Final = 127
MAX_ERRNO: Final = 4095
EPOCH_FRAMES: Final = 1 << 16
EPOCH_BYTES: Final = 64 << 30
"""Each direction of a stream is rekeyed after this many frames or bytes."""

MAX_FILE_BYTES: Final = 2**63 - 1
"""File offsets are signed 64-bit integers."""

_HEADER = Struct("!IBBBBIIQIIQIII8s")
_ACK = Struct("!B3sII4sQQ")
_U32 = Struct("!I")
_U64 = Struct("!Q")
_NO_RESERVED_8: Final = bytes(8)
_NO_RESERVED_4: Final = bytes(4)
_NO_RESERVED_3: Final = bytes(3)


class FrameType(enum.IntEnum):
    HELLO = 1  # the initiator's first frame on a connection
    HELLO_ACK = 2  # the acceptor's response
    DATA = 3
    """A chunk of an object, at its offset."""
    ZERO = 4
    """A run of zero bytes of an object, at its offset; the payload is its length."""
    ACK = 5
    """1 to 127 acknowledgements."""
    SEGMENT = 6
    """A segment of a byte stream, at its offset."""
    END = 7
    """The end of a byte stream, at its length."""
    BYE = 8
    """The sender sends nothing more on this connection."""


class AckKind(enum.IntEnum):
    CHUNK = 1
    """The chunk at the offset is written; the value is its size in bytes."""
    ZERO = 2
    """The zero run at the offset is recorded; the value is its size in bytes."""
    SEGMENT = 3
    """The segment at the offset arrived; the value is its size in bytes, or 0: it is the END."""
    READ = 4
    """The receiver has delivered the byte stream up to the offset."""
    REFUSED = 5
    """The object failed at the receiver; the value is an :class:`ErrorNumber`, the offset a Linux
    errno or 0."""
    BASE = 6
    """The delta at the offset was rejected for a missing base; the value is its size in bytes."""


class ErrorNumber(enum.IntEnum):
    """Why a receiver refused an object; unknown numbers map to SYSTEM."""

    SYSTEM = 1
    MEMORY = 2
    UNAVAILABLE = 3
    DENIED = 4
    INVALID = 5
    NOT_FOUND = 6
    LIMIT = 7
    PROTOCOL = 8
    INTEGRITY = 9
    CLOSED = 10
    TIMEOUT = 11

    @classmethod
    def _missing_(cls, value: object) -> ErrorNumber:
        """Map an unknown error number to SYSTEM."""
        return cls.SYSTEM


class FrameError(DwcpError, RemoteProtocolError):
    """A received frame is malformed or not allowed; close the connection."""

    code: ClassVar[str] = "dwcp.frame"


class ChecksumError(DwcpError, RemoteProtocolError):
    """Received content is corrupt; close the connection so that it is resent."""

    code: ClassVar[str] = "dwcp.checksum"


class FrameMisuseError(DwcpError, LocalProtocolError):
    code: ClassVar[str] = "dwcp.frame_misuse"


class Frame(Record):
    """A frame header, with fields in wire order; sizes and offsets are in bytes."""

    type: int
    flags: int = 0
    codec: int = 0
    stream: int = 0
    epoch: int = 0
    sequence: int = 0
    object: int = 0
    generation: int = 0
    offset: int = 0
    raw_size: int = 0
    """The uncompressed content size of DATA and SEGMENT frames; otherwise 0."""
    wire_size: int = 0
    """The payload size, including the checksum but not the authentication tag."""
    base: int = 0


class Ack(Record):
    kind: int
    object: int
    generation: int = 0
    offset: int = 0
    value: int = 0


def write_header(frame: Frame, seed: int, max_chunk: int = MAX_CHUNK_BYTES) -> bytes:
    """Encode a 64-byte header with the link's checksum *seed*, or raise FrameMisuseError."""
    if fault := _validate_frame(frame, max_chunk):
        raise FrameMisuseError("cannot send a frame", why=fault)
    try:
        fields = _HEADER.pack(MAGIC, VERSION, *frame, _NO_RESERVED_8)
        return fields + _U32.pack(crc32(fields, seed))
    except (StructError, OverflowError) as exc:
        raise FrameMisuseError("cannot send a frame", why=str(exc)) from exc


def read_header(data: Data, seed: int | None, max_chunk: int = MAX_CHUNK_BYTES) -> Frame:
    """Decode and validate a 64-byte frame header.

    Args:
      seed: The link's checksum seed; None skips the checksum while the link is unknown.
      max_chunk: The negotiated maximum chunk size in bytes.

    Raises:
      FrameError: the header is invalid or belongs to another link.
    """
    header = bytes(data)
    if len(header) != HEADER_BYTES:
        raise _invalid_frame_error(f"invalid header size {len(header)}")
    magic, version, *fields, reserved = _HEADER.unpack_from(header)
    # Check magic and version first: another version may put the checksum elsewhere.
    if magic != MAGIC:
        raise _invalid_frame_error(f"invalid frame magic {magic:08x}")
    if version != VERSION:
        raise _invalid_frame_error(f"frame version is {version}, expected {VERSION}")
    if seed is not None:
        (check,) = _U32.unpack_from(header, _HEADER.size)
        if check != crc32(memoryview(header)[: _HEADER.size], seed):
            raise _invalid_frame_error("header checksum mismatch (corrupt, or from another link)")
    if reserved != _NO_RESERVED_8:
        raise _invalid_frame_error("nonzero reserved bytes in frame header")
    frame = Frame(*fields)
    if fault := _validate_frame(frame, max_chunk):
        sizes = f"{frame.raw_size} and {frame.wire_size}"
        raise _invalid_frame_error(
            f"{fault} (type {frame.type}, sizes {sizes}, offset {frame.offset})"
        )
    return frame


def _invalid_frame_error(why: str) -> FrameError:
    return FrameError("the peer sent an invalid frame", why=why)


_FLAGS_BY_TYPE: Final[dict[int, int]] = {
    FrameType.DATA: DELTA,
    FrameType.SEGMENT: SPARSE,
    FrameType.END: RESET,
}


def _validate_frame(frame: Frame, max_chunk: int) -> str:
    """Return why a frame header is invalid, or "" if it is valid."""
    if frame.flags & ~_FLAGS_BY_TYPE.get(frame.type, 0):
        return "invalid frame flags"
    if frame.codec >= CODECS or (
        frame.codec and frame.type not in (FrameType.DATA, FrameType.SEGMENT)
    ):
        return "invalid frame codec"
    if bool(frame.base) != bool(frame.flags & DELTA):
        return "delta flag and base must be set together"
    match frame.type:
        case FrameType.HELLO | FrameType.HELLO_ACK:
            return _validate_hello_frame(frame)
        case FrameType.DATA | FrameType.SEGMENT:
            return _validate_content_frame(frame, max_chunk)
        case FrameType.ZERO:
            return _validate_zero_or_end_frame(frame, ZERO_PAYLOAD_BYTES)
        case FrameType.END:
            return _validate_zero_or_end_frame(frame, 0)
        case FrameType.ACK:
            return _validate_control_frame(
                frame, range(ACK_BYTES, MAX_ACKS * ACK_BYTES + 1, ACK_BYTES)
            )
        case FrameType.BYE:
            return _validate_control_frame(frame, range(1))
    return "unknown frame type"


def _validate_hello_frame(frame: Frame) -> str:
    if frame.wire_size != HELLO_PAYLOAD_BYTES or frame.raw_size:
        return "invalid HELLO size"
    if frame.epoch or frame.sequence:
        return "HELLO is not the first frame"
    if frame.object or frame.generation or frame.offset:
        return "HELLO has object fields set"
    return ""


def _validate_content_frame(frame: Frame, max_chunk: int) -> str:
    if not 0 < frame.raw_size <= min(max_chunk, MAX_CHUNK_BYTES):
        return "content is empty or exceeds the negotiated size"
    max_size = frame.raw_size + CHECKSUM_BYTES
    if not frame.codec and not frame.flags:
        if frame.wire_size != max_size:
            return "payload size does not match content plus checksum"
    elif frame.wire_size <= CHECKSUM_BYTES + (DELTA_BYTES if frame.flags & DELTA else 0):
        return "encoded content is empty"
    elif frame.wire_size > max_size:
        return "encoded content exceeds the raw size"
    if not frame.object:
        return "content frame has no object ID"
    if frame.offset > MAX_FILE_BYTES - frame.raw_size:
        return "content exceeds the maximum file size"
    return ""


def _validate_zero_or_end_frame(frame: Frame, wire_size: int) -> str:
    if frame.wire_size != wire_size or frame.raw_size:
        return "invalid payload size for the frame type"
    if not frame.object:
        return "ZERO or END frame has no object ID"
    if frame.offset > MAX_FILE_BYTES:
        return "offset exceeds the maximum file size"
    return ""


def _validate_control_frame(frame: Frame, wire_sizes: range) -> str:
    if frame.wire_size not in wire_sizes or frame.raw_size:
        return "invalid payload size for the frame type"
    if frame.object or frame.generation or frame.offset:
        return "control frame has object fields set"
    return ""


def content_checksum(content: Data) -> bytes:
    """Return the CRC-32 trailer of a DATA or SEGMENT frame's content."""
    return _U32.pack(crc32(content))


def check_content(payload: Data) -> memoryview:
    """Verify a DATA or SEGMENT payload and return its content without copying.

    Raises:
      FrameError: the payload is too short to hold a checksum.
      ChecksumError: the checksum does not match.
    """
    view = memoryview(payload).cast("B")
    if len(view) <= CHECKSUM_BYTES:
        raise _invalid_frame_error(f"payload of {len(view)} bytes is too short")
    content = view[:-CHECKSUM_BYTES]
    (expected,) = _U32.unpack_from(view, len(content))
    found = crc32(content)
    if found != expected:
        raise ChecksumError(
            "content was corrupted in transit",
            why=f"the checksum of {len(content)} bytes is {found:08x}, not {expected:08x}",
        )
    return content


def write_zero_run(size: int) -> bytes:
    """Encode a ZERO frame's payload; raise FrameMisuseError if *size* is out of range."""
    if not 0 < size <= MAX_FILE_BYTES:
        raise FrameMisuseError("cannot send a zero run", why=f"invalid size of {size} bytes")
    return _U64.pack(size)


def read_zero_run(frame: Frame, payload: Data) -> int:
    """Decode the length of a ZERO frame's run; raise FrameError if it is out of range."""
    data = bytes(payload)
    if len(data) != ZERO_PAYLOAD_BYTES:
        raise _invalid_frame_error(f"invalid zero run payload size {len(data)}")
    (size,) = _U64.unpack(data)
    if not 0 < size <= MAX_FILE_BYTES - frame.offset:
        raise _invalid_frame_error(f"invalid zero run of {size} bytes at offset {frame.offset}")
    return int(size)


def write_acks(acks: Sequence[Ack]) -> bytes:
    """Encode 1 to 127 acknowledgements as an ACK payload, or raise FrameMisuseError."""
    if not 1 <= len(acks) <= MAX_ACKS:
        raise FrameMisuseError("cannot send acknowledgements", why=f"invalid count {len(acks)}")
    parts = []
    for ack in acks:
        if fault := _validate_ack(ack):
            raise FrameMisuseError("cannot send an acknowledgement", why=fault)
        try:
            parts.append(
                _ACK.pack(
                    ack.kind,
                    _NO_RESERVED_3,
                    ack.object,
                    ack.generation,
                    _NO_RESERVED_4,
                    ack.offset,
                    ack.value,
                )
            )
        except StructError as exc:
            raise FrameMisuseError("cannot send an acknowledgement", why=str(exc)) from exc
    return b"".join(parts)


def read_acks(payload: Data) -> list[Ack]:
    """Decode the acknowledgements in an ACK payload; raise FrameError if invalid."""
    data = bytes(payload)
    if len(data) % ACK_BYTES or not 1 <= len(data) // ACK_BYTES <= MAX_ACKS:
        raise _invalid_frame_error(f"invalid ACK payload size {len(data)}")
    acks = []
    for kind, reserved, number, generation, reserved_too, offset, value in _ACK.iter_unpack(data):
        if not AckKind.CHUNK <= kind <= AckKind.BASE:
            raise _invalid_frame_error(f"unknown ACK kind {kind}")
        if reserved != _NO_RESERVED_3 or reserved_too != _NO_RESERVED_4:
            raise _invalid_frame_error("nonzero reserved bytes in ACK")
        ack = Ack(kind, number, generation, offset, value)
        if fault := _validate_ack(ack):
            raise _invalid_frame_error(fault)
        acks.append(ack)
    return acks


def _validate_ack(ack: Ack) -> str:
    match ack.kind:
        case AckKind.CHUNK | AckKind.BASE:
            valid = 1 <= ack.value <= MAX_CHUNK_BYTES
        case AckKind.SEGMENT:
            valid = 0 <= ack.value <= MAX_CHUNK_BYTES
        case AckKind.ZERO:
            valid = 1 <= ack.value <= MAX_FILE_BYTES
        case AckKind.READ:
            valid = ack.value == 0
        case AckKind.REFUSED:
            valid = 1 <= ack.value <= 0xFFFF and ack.offset <= MAX_ERRNO
        case _:
            return f"unknown ACK kind {ack.kind}"
    if not ack.object:
        return "ACK has no object ID"
    size = 0 if ack.kind == AckKind.REFUSED else ack.value
    if not valid or ack.offset > MAX_FILE_BYTES - size:
        return f"invalid ACK: kind {ack.kind}, offset {ack.offset}, value {ack.value}"
    return ""


def read_hello(hello: Data) -> tuple[bytes, int]:
    """Return the link id and stream id that a HELLO claims; raise FrameError if invalid.

    *hello* needs at least the 96 bytes before the tag. The tag and header checksum require the
    link's keys, so the engine verifies them later.
    """
    data = bytes(hello)
    if len(data) < HEADER_BYTES + HELLO_PAYLOAD_BYTES:
        raise _invalid_frame_error(f"truncated HELLO of {len(data)} bytes")
    frame = read_header(data[:HEADER_BYTES], None, MAX_CHUNK_BYTES)
    if frame.type != FrameType.HELLO:
        raise _invalid_frame_error(f"expected HELLO, got a frame of type {frame.type}")
    return data[HEADER_BYTES : HEADER_BYTES + LINK_ID_BYTES], frame.stream
