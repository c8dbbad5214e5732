"""The events that the session state machine returns, and the errors that end a session."""

from __future__ import annotations

from typing import ClassVar

from novacron.errors import NetworkError, RemoteProtocolError, TransientError
from novacron.protocol.messages import Goodbye, Ping, Request, Response
from novacron.record import Record


class Transmit(Record):
    """Write these bytes, in the order of the events."""

    data: bytes


class Established(Record):
    """The handshake is complete. The limits are the peer's, and apply to what we send."""

    version: int
    features: int
    node_id: str
    boot_id: str
    address: str
    max_frame_bytes: int
    max_in_flight: int


class Measured(Record):
    """A Pong arrived; the round trip in seconds."""

    round_trip: float


class Closed(Record):
    """Both sides sent Goodbye and no request is open. Close the connection."""

    def __bool__(self) -> bool:
        return True  # a record without fields is an empty tuple


class Failed(Record):
    """The session failed: write any earlier output, then close the connection.

    ``reason`` is a short label for metrics; ``refused`` means that the peer ended the session.
    """

    reason: str
    error: NetworkError


Event = Transmit | Established | Measured | Closed | Failed | Ping | Request | Response | Goodbye
"""A message among the events was received from the peer."""


class RefusedError(NetworkError, RemoteProtocolError):
    """The peer ended the session with an Error message."""

    code: ClassVar[str] = "network.refused_by_peer"

    def __init__(self, error_code: int, message: str) -> None:
        super().__init__(
            "the peer ended the session",
            why=message or f"error code {error_code}",
            remedy="check the peer's log",
        )
        self.error_code = error_code


class SessionTimeoutError(NetworkError, TransientError):
    """The peer missed a protocol deadline."""

    code: ClassVar[str] = "network.timeout"


class ConnectionLostError(NetworkError, TransientError):
    """The connection ended before the session did."""

    code: ClassVar[str] = "network.connection_lost"
