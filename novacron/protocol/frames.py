"""Frames: a fixed header and a bounded msgpack payload.

The header is 16 bytes, big-endian::

    magic 4 | framing version 1 | type 1 | flags 2 | payload length 4 | CRC-32 of the 12 before 4

TLS already protects the bytes. The checksum catches a peer that has lost frame synchronisation: the
decoder stops at the first bad header instead of waiting for the gigabytes that a misread length
would announce.
"""

from __future__ import annotations

from binascii import crc32
from struct import Struct
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]

from novacron.protocol.codes import ErrorCode, MisuseError, ViolationError
from novacron.record import Record

MAGIC: Final = b"NCPP"
FRAMING_VERSION: Final = 1

_FIELDS = Struct("!4sBBHI")
_CHECKSUM = Struct("!I")
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM.size

MAX_DEPTH: Final = 8
"""Nesting of arrays and maps. The messages of version 1 need one level."""
MAX_ITEMS: Final = 4096
"""Values in one payload. A one-byte empty map becomes 64 bytes of Python: without this bound a
payload costs up to 64 times its size."""
MAX_TEXT_BYTES: Final = 65536
"""Per string. Byte strings are only copied, so the frame limit is enough for them."""

MAX_PAYLOAD_BYTES: Final = 64 * 1024 * 1024
"""The upper bound for any announced limit."""


class Frame(Record):
    """One frame as it came off the wire; the payload is not yet decoded."""

    type: int
    payload: bytes


def encode_frame(type: int, payload: bytes, *, max_payload: int = MAX_PAYLOAD_BYTES) -> bytes:
    """Prepend a frame header; raise MisuseError if *payload* exceeds *max_payload* bytes."""
    if len(payload) > max_payload:
        raise MisuseError(
            "cannot send a frame",
            why=f"the payload is {len(payload)} bytes; the peer's limit is {max_payload}",
        )
    fields = _FIELDS.pack(MAGIC, FRAMING_VERSION, type, 0, len(payload))
    return b"".join((fields, _CHECKSUM.pack(crc32(fields)), payload))


class FrameDecoder:
    """Splits a byte stream into frames, buffering at most one partial frame and the last read.

    ``max_payload`` (bytes) may change between frames; it is small until the handshake completes. A
    header is checked as soon as it arrives, so an oversized frame is never buffered.
    """

    __slots__ = ("_buffer", "max_payload")

    def __init__(self, max_payload: int) -> None:
        self.max_payload = max_payload
        self._buffer = bytearray()

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes | bytearray | memoryview) -> None:
        """Append received bytes to the decoder's buffer."""
        self._buffer += data

    def next_frame(self) -> Frame | None:
        """Return the next complete frame, or None if more bytes are needed.

        Raises ViolationError for a malformed or oversized frame; the decoder is then unusable.
        """
        buffer = self._buffer
        if len(buffer) < HEADER_BYTES:
            # Reject a wrong first byte at once: a peer speaking another protocol may wait for us.
            if buffer and not MAGIC.startswith(bytes(buffer[: len(MAGIC)])):
                raise _bad_magic_error()
            return None
        magic, version, kind, flags, length = _FIELDS.unpack_from(buffer)
        if magic != MAGIC:
            raise _bad_magic_error()
        (checksum,) = _CHECKSUM.unpack_from(buffer, _FIELDS.size)
        if checksum != crc32(memoryview(buffer)[: _FIELDS.size]):
            raise ViolationError(ErrorCode.FRAMING, "frame header checksum mismatch")
        if version != FRAMING_VERSION:
            raise ViolationError(
                ErrorCode.FRAMING,
                f"unsupported framing version {version}",
                why=f"this node supports version {FRAMING_VERSION}",
            )
        if flags:
            raise ViolationError(ErrorCode.FRAMING, f"a frame has unknown flags {flags:#06x}")
        if length > self.max_payload:
            raise ViolationError(
                ErrorCode.LIMIT,
                f"a frame of {length} bytes is too large",
                why=f"the limit is {self.max_payload}",
            )
        end = HEADER_BYTES + length
        if len(buffer) < end:
            return None
        payload = bytes(memoryview(buffer)[HEADER_BYTES:end])
        del buffer[:end]
        return Frame(kind, payload)


def _bad_magic_error() -> ViolationError:
    return ViolationError(
        ErrorCode.FRAMING,
        "the peer does not speak the NovaCron peer protocol",
        why=f"a frame must start with {MAGIC!r}",
        remedy="check that the address is the peer port of a NovaCron node (network.port)",
    )


def encode_payload(value: Any) -> bytes:
    """Encode *value* as msgpack; raise MisuseError if it is unsupported or over the limits.

    Supports None, bool, int, float, str, bytes, lists and dicts with string keys.
    """
    try:
        payload: bytes = msgpack.packb(value, use_bin_type=True)
        _check_limits(payload)
    except (TypeError, ValueError, OverflowError, RecursionError, ViolationError) as exc:
        raise MisuseError("cannot encode a payload", why=str(exc)) from exc
    return payload


def decode_payload(payload: bytes) -> Any:
    """Decode exactly one strict msgpack value, or raise ViolationError.

    Strict means no trailing bytes, no extension types, unique string keys and valid UTF-8. Depth,
    value count and string sizes are checked before any object is built.
    """
    _check_limits(payload)
    try:
        return msgpack.unpackb(
            payload,
            raw=False,
            strict_map_key=True,
            object_pairs_hook=_dict_with_unique_keys,
            max_ext_len=0,
            max_str_len=MAX_TEXT_BYTES,
            max_array_len=MAX_ITEMS,
            max_map_len=MAX_ITEMS,
        )
    except (ValueError, TypeError, RecursionError, msgpack.UnpackException) as exc:
        raise ViolationError(
            ErrorCode.ENCODING, "a payload is not valid msgpack", why=_describe_decode_error(exc)
        ) from exc


def _describe_decode_error(exc: Exception) -> str:
    # UnicodeDecodeError's own text would repeat the peer's bytes into our log.
    return "a string is not UTF-8" if isinstance(exc, UnicodeDecodeError) else str(exc)


def _dict_with_unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    result = dict(pairs)
    if len(result) != len(pairs):
        raise ValueError("a msgpack map has a duplicate key")
    return result


# First byte to (bytes of a big-endian size field, fixed bytes that follow, category).
_SCALAR, _TEXT, _BINARY, _ARRAY, _MAP, _FORBIDDEN = range(6)
_SHAPES: list[tuple[int, int, int]] = [(0, 0, _FORBIDDEN)] * 256
_SHAPES[0x00:0x80] = [(0, 0, _SCALAR)] * 128
_SHAPES[0x80:0x90] = [(0, count, _MAP) for count in range(16)]
_SHAPES[0x90:0xA0] = [(0, count, _ARRAY) for count in range(16)]
_SHAPES[0xA0:0xC0] = [(0, size, _TEXT) for size in range(32)]
_SHAPES[0xC0] = _SHAPES[0xC2] = _SHAPES[0xC3] = (0, 0, _SCALAR)
_SHAPES[0xC4:0xC7] = [(1, 0, _BINARY), (2, 0, _BINARY), (4, 0, _BINARY)]
_SHAPES[0xCA:0xD4] = [(0, size, _SCALAR) for size in (4, 8, 1, 2, 4, 8, 1, 2, 4, 8)]
_SHAPES[0xD9:0xDC] = [(1, 0, _TEXT), (2, 0, _TEXT), (4, 0, _TEXT)]
_SHAPES[0xDC:0xDE] = [(2, 0, _ARRAY), (4, 0, _ARRAY)]
_SHAPES[0xDE:0xE0] = [(2, 0, _MAP), (4, 0, _MAP)]
_SHAPES[0xE0:0x100] = [(0, 0, _SCALAR)] * 32


def _check_limits(payload: bytes) -> None:
    """Check a msgpack payload against the size and depth limits without decoding it.

    msgpack's own limits apply per container rather than per payload, and allow a depth of 1,024. A
    string of any length costs one step.
    """
    position = 0
    items = 0
    end = len(payload)
    # Values still to come in each open container; in a map, keys are at even counts.
    remaining: list[int] = [1]
    is_map: list[bool] = [False]
    while remaining:
        left = remaining[-1]
        if not left:
            remaining.pop()
            is_map.pop()
            continue
        remaining[-1] = left - 1
        items += 1
        if items > MAX_ITEMS:
            raise ViolationError(ErrorCode.LIMIT, f"a payload holds more than {MAX_ITEMS} values")
        if position >= end:
            raise _truncated_payload_error()
        size_bytes, size, category = _SHAPES[payload[position]]
        position += 1
        if category == _FORBIDDEN:
            raise ViolationError(
                ErrorCode.ENCODING, "a payload holds an extension type or an unused code"
            )
        if size_bytes:
            if position + size_bytes > end:
                raise _truncated_payload_error()
            size = int.from_bytes(payload[position : position + size_bytes], "big")
            position += size_bytes
        if is_map[-1] and not left % 2 and category != _TEXT:
            raise ViolationError(ErrorCode.ENCODING, "a map key is not a string")
        if category in (_ARRAY, _MAP):
            if len(remaining) > MAX_DEPTH:
                raise ViolationError(
                    ErrorCode.LIMIT, f"a payload nests deeper than {MAX_DEPTH} levels"
                )
            remaining.append(size * 2 if category == _MAP else size)
            is_map.append(category == _MAP)
            continue
        if category == _TEXT and size > MAX_TEXT_BYTES:
            raise ViolationError(ErrorCode.LIMIT, f"a string is longer than {MAX_TEXT_BYTES} bytes")
        position += size
        if position > end:
            raise _truncated_payload_error()
    if position != end:
        raise ViolationError(ErrorCode.ENCODING, "a payload has trailing bytes")


def _truncated_payload_error() -> ViolationError:
    return ViolationError(ErrorCode.ENCODING, "a payload is truncated")
