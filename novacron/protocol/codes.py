"""Numbers both sides must agree on, and the two errors that protocol code raises."""

from __future__ import annotations

import enum
from typing import ClassVar

from novacron.errors import LocalProtocolError, NetworkError, RemoteProtocolError

MIN_PROTOCOL_VERSION = 1
MAX_PROTOCOL_VERSION = 1
"""The frame header has its own ``FRAMING_VERSION``, so that every version can read a Hello."""

FEATURE_REQUESTS = 1 << 0
"""Request and Response may be sent."""
FEATURE_TRACES = 1 << 1
"""A Request's method may be followed by the caller's trace span."""
FEATURE_LZ4 = 1 << 2
"""Long messages about VMs may be compressed with lz4 instead of deflate."""
FEATURE_STARTING = 1 << 3
"""The sender calls a method unknown only if its release lacks it, never while it is starting."""
FEATURE_PATHS = 1 << 4
"""The session runs on a connection in each of two networks; offered only with a second address."""

FEATURE_NAMES: dict[int, str] = {0: "requests", 1: "traces", 2: "lz4", 3: "starting", 4: "paths"}


def format_features(bits: int) -> str:
    """Format the feature *bits* as names, using the bit number for unknown ones."""
    names = [
        FEATURE_NAMES.get(bit, f"bit {bit}") for bit in range(bits.bit_length()) if bits >> bit & 1
    ]
    return ", ".join(names) or "none"


class ErrorCode(enum.IntEnum):
    """Why a session is aborted; the ``code`` of an Error message."""

    FRAMING = 1
    """Bad magic, header checksum, framing version, flags or an unknown frame type."""
    LIMIT = 2
    """A frame, a value or the number of requests exceeds the receiver's limit."""
    ENCODING = 3
    """The payload is not the strict msgpack this protocol uses."""
    MESSAGE = 4
    """A field is missing, unknown, or out of its range."""
    STATE = 5
    """The message is not allowed in the session's state."""
    VERSION = 6
    """The two version ranges do not overlap."""
    FEATURE = 7
    """A feature one side requires is not offered by the other."""
    IDENTITY = 8
    """The node id is not the one the certificate was issued for."""
    SELF = 9
    """Both ends are the same node."""
    TIMEOUT = 10
    """A protocol deadline passed."""
    IN_USE = 11
    """Both ends have the same node id but are different processes: one is a copy."""
    REVOKED = 12
    """The recipient's certificate was revoked."""


class GoodbyeReason(enum.IntEnum):
    """Why a session is closed gracefully; the ``reason`` of a Goodbye message."""

    STOPPING = 1
    DUPLICATE = 2
    """The two nodes have another session, which is kept."""
    UNNEEDED = 3
    """The sender no longer needs the session."""


class ViolationError(NetworkError, RemoteProtocolError):
    """The peer violated the protocol and must be disconnected."""

    code: ClassVar[str] = "network.protocol_violation"

    def __init__(
        self, error_code: ErrorCode, what: str, *, why: str = "", remedy: str = ""
    ) -> None:
        super().__init__(what, why=why, remedy=remedy)
        self.error_code = error_code


class MisuseError(NetworkError, LocalProtocolError):
    """The caller tried to send something that the protocol forbids. Nothing was sent."""

    code: ClassVar[str] = "network.protocol_misuse"
