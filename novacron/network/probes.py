"""Direct and indirect liveness probes; a session can outlive a host that lost power."""

from __future__ import annotations

import logging
from typing import Final

import trio

from novacron.errors import NetworkError
from novacron.network.registry import SessionRegistry
from novacron.network.session import PeerSession
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload

logger = logging.getLogger("novacron.network")

PROBE: Final = "peers.probe"
"""An indirect probe: the request has ``node_id``, the response ``alive``."""
PING_TIMEOUT_SECONDS: Final = 5.0
RESPONSE_TIMEOUT_SECONDS: Final = PING_TIMEOUT_SECONDS + 3.0


async def is_alive(registry: SessionRegistry, node_id: str) -> bool:
    """Return whether a node responds to a ping, closing the sessions on which it does not."""

    async def abort_session_if_ping_fails(session: PeerSession) -> None:
        if not await session.ping(PING_TIMEOUT_SECONDS):
            session.abort()

    async with trio.open_nursery() as nursery:
        for session in registry.sessions_with(node_id):
            nursery.start_soon(abort_session_if_ping_fails, session)
    return has_session(registry, node_id)


def has_session(registry: SessionRegistry, node_id: str) -> bool:
    return any(session.outcome is None for session in registry.sessions_with(node_id))


async def handle_probe(registry: SessionRegistry, session: PeerSession, body: bytes) -> bytes:
    """Handle ``peers.probe``: ping a third node for the peer. Raises ViolationError."""
    fields = decode_payload(body)
    node_id = fields.get("node_id") if isinstance(fields, dict) else None
    if not isinstance(node_id, str):
        raise ViolationError(ErrorCode.MESSAGE, "the probe request has no node id")
    return encode_payload({"alive": await is_alive(registry, node_id)})


async def find_witnesses(registry: SessionRegistry, own_id: str, node_id: str) -> list[str]:
    """Return the ids of the nodes, among this one and its peers, that can ping *node_id*."""
    found = []

    async def ask_peer_to_ping_node(session: PeerSession) -> None:
        body = encode_payload({"node_id": node_id})
        try:
            response = decode_payload(
                await session.request(PROBE, body, within=RESPONSE_TIMEOUT_SECONDS)
            )
        except NetworkError as exc:
            # The peer is down too, or runs an older release.
            logger.debug("node %s cannot probe node %s: %s", session.node_id, node_id, exc)
            return
        if isinstance(response, dict) and response.get("alive") is True:
            found.append(session.node_id)

    async with trio.open_nursery() as nursery:
        for session in registry:
            if session.node_id != node_id:
                nursery.start_soon(ask_peer_to_ping_node, session)
        if await is_alive(registry, node_id):
            found.append(own_id)
    return found
