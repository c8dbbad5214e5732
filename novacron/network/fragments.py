"""Requests and answers that are longer than a frame: the first fragment is sent, and the peer fetches the rest."""

from __future__ import annotations

import secrets
from typing import Final

from novacron.network.session import PeerSession
from novacron.protocol.events import ConnectionLostError
from novacron.units import MIB

MOST: Final = 64 * MIB
"""Bytes of a message."""
_MARK: Final = b"\x01"
"""No whole message may begin so."""
_HEAD: Final = 17
"""Bytes before the first fragment: the mark, the message's id, its length."""
_HELD: Final = 8
"""Messages of which somebody still has to fetch the rest."""
_ROOM: Final = 1024
"""Bytes of a frame that are not the message's."""


def room(session: PeerSession) -> int:
    """Bytes of a message that fit into one frame."""
    assert session.peer is not None
    frame = session.peer.max_frame_bytes
    return max(frame - _ROOM, frame // 2)


class Fragments:
    """Splits and reassembles messages. Register :meth:`tell_rest` as the handler of *method*."""

    def __init__(self, method: str) -> None:
        self._method = method
        self._held: dict[bytes, tuple[str, bytes]] = {}

    def first(self, session: PeerSession, message: bytes) -> bytes:
        """*message*, or its first fragment."""
        most = room(session)
        if len(message) <= most:
            return message
        id = secrets.token_bytes(8)
        self._held[id] = (session.node_id, message)
        while len(self._held) > _HELD:
            del self._held[next(iter(self._held))]
        return _MARK + id + len(message).to_bytes(8) + message[: most - _HEAD]

    async def tell_rest(self, session: PeerSession, request: bytes) -> bytes:
        """The next fragment; empty where the message is not here any more, or for another node."""
        id, start = request[:8], int.from_bytes(request[8:16])
        owner, message = self._held.get(id, ("", b""))
        if owner != session.node_id:
            return b""
        found = message[start : start + room(session)]
        if start + len(found) >= len(message):
            del self._held[id]
        return found

    async def whole(self, session: PeerSession, message: bytes, within: float) -> bytes:
        """*message* with what the peer still has of it. Raises NetworkError: it has that no more."""
        if message[:1] != _MARK:
            return message
        id, length = message[1:9], int.from_bytes(message[9:_HEAD])
        found = bytearray(message[_HEAD:])
        while len(found) < min(length, MOST):
            more = await session.request(self._method, id + len(found).to_bytes(8), within=within)
            if not more:
                raise ConnectionLostError("only the beginning of a message came")
            found += more
        return bytes(found)
