"""Messages larger than a frame: the first fragment is sent, and the peer fetches the rest."""

from __future__ import annotations

import secrets
from typing import Final

from novacron.network.session import PeerSession
from novacron.protocol.events import ConnectionLostError
from novacron.units import MIB

MOST: Final = 64 * MIB
_MARK: Final = b"\x01"
"""An unfragmented message must not start with this."""
_HEAD: Final = 17
"""The marker, the message id and the total length."""
_HELD: Final = 8
_ROOM: Final = 1024


def room(session: PeerSession) -> int:
    """Return how many bytes of a message fit in one frame to this peer."""
    assert session.peer is not None
    frame = session.peer.max_frame_bytes
    return max(frame - _ROOM, frame // 2)


class Fragments:
    """Splits and reassembles messages. Register :meth:`serve_fragment` to handle *method*."""

    def __init__(self, method: str) -> None:
        self._method = method
        self._held: dict[bytes, tuple[str, bytes]] = {}

    def first(self, session: PeerSession, message: bytes) -> bytes:
        """Return *message* if it fits a frame, else its first fragment, retaining the rest."""
        most = room(session)
        if len(message) <= most:
            return message
        id = secrets.token_bytes(8)
        self._held[id] = (session.node_id, message)
        while len(self._held) > _HELD:
            del self._held[next(iter(self._held))]
        return _MARK + id + len(message).to_bytes(8) + message[: most - _HEAD]

    async def tell_rest(self, session: PeerSession, request: bytes) -> bytes:
        """Return the requested fragment; empty if the message is gone or is for another node."""
        id, start = request[:8], int.from_bytes(request[8:16])
        owner, message = self._held.get(id, ("", b""))
        if owner != session.node_id:
            return b""
        found = message[start : start + room(session)]
        if start + len(found) >= len(message):
            del self._held[id]
        return found

    async def whole(self, session: PeerSession, message: bytes, within: float) -> bytes:
        """Fetch the remaining fragments of *message* from the peer. Raises NetworkError."""
        if message[:1] != _MARK:
            return message
        id, length = message[1:9], int.from_bytes(message[9:_HEAD])
        found = bytearray(message[_HEAD:])
        while len(found) < min(length, MOST):
            more = await session.request(self._method, id + len(found).to_bytes(8), within=within)
            if not more:
                raise ConnectionLostError("received an incomplete fragmented message")
            found += more
        return bytes(found)
