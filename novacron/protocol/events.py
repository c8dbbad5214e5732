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
    """The handshake is done. The limits are the peer's: what we may send."""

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
    """Both said Goodbye and nothing is open. Close the connection."""

    def __bool__(self) -> bool:
        return True  # a record without fields is an empty tuple


class Failed(Record):
    """The session is over. ``reason`` is one short word for metrics; ``refused`` says that the
    peer ended it. Write what came before this event, then close the connection."""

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
            why=message or f"it gave error code {error_code}",
            remedy="see the log of the other node",
        )
        self.error_code = error_code


class SessionTimeoutError(NetworkError, TransientError):
    """The peer did not do in time what the protocol asks for."""

    code: ClassVar[str] = "network.timeout"


class ConnectionLostError(NetworkError, TransientError):
    """The connection ended before the session did."""

    code: ClassVar[str] = "network.connection_lost"
