"""Detects two nodes that run under one id, and warns both.

A node that was started again comes back under its id while its former session may still look well,
after a power cut for one. So the sessions are asked: a process that runs answers a ping. Where two
answer, one of the nodes runs on a copy of the other's data directory, and nobody but an operator can
say which was meant by the id.
"""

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

IN_USE: Final = "peers.in_use"
"""Tells a node that its id is in use elsewhere: a map with ``address``."""

ANSWER_WITHIN: Final = 5.0
"""Seconds for a peer to answer a ping before it is taken for gone."""
TELL_EVERY: Final = 60.0
"""Seconds between two looks at a dispute that goes on; both nodes are told each time."""
BELIEVED_FOR: Final = 150.0
"""Seconds for which a node believes what it was told: two such looks, or two attempts of a seed, and
some."""
MAX_ADDRESS: Final = 300
MAX_CLAIMS: Final = 8


class Disputes:
    """Watches the ids that more than one process of a *registry* shows."""

    def __init__(self, registry: SessionRegistry, nursery: trio.Nursery) -> None:
        self._registry = registry
        self._nursery = nursery
        self._watched: set[str] = set()

    def look(self, node_id: str) -> None:
        """A session with *node_id* has come. Does not wait."""
        if node_id not in self._watched and len(self._registry.holders(node_id)) > 1:
            self._watched.add(node_id)
            self._nursery.start_soon(self._watch, node_id)

    async def _watch(self, node_id: str) -> None:
        registry = self._registry
        try:
            while len(holders := registry.holders(node_id)) > 1:
                async with trio.open_nursery() as nursery:
                    for session in holders:
                        nursery.start_soon(_drop_if_gone, session)
                if any(session.outcome is not None for session in holders):
                    await _all_removed(registry, holders)
                    continue
                if node_id not in registry.disputed:
                    registry.disputed.add(node_id)
                    registry.wake()
                    logger.error(
                        "node id %s is in use at %s: nothing is sent to either. Stop the copy, or run "
                        "`novacron identity new` there",
                        node_id,
                        registry.places(node_id),
                        extra={"peer": node_id},
                    )
                for session in holders:
                    others = [each.reached_at for each in holders if each is not session]
                    self._nursery.start_soon(_tell, session, " and at ".join(others))
                with trio.move_on_after(TELL_EVERY):
                    while registry.holders(node_id) == holders:
                        await registry.wait_changed()
        finally:
            self._watched.discard(node_id)
            registry.wake()
            if node_id in registry.disputed:
                registry.disputed.remove(node_id)
                logger.info("node id %s is one node's again", node_id, extra={"peer": node_id})


async def _drop_if_gone(session: PeerSession) -> None:
    if not await session.lives(ANSWER_WITHIN):
        session.abort()


async def _all_removed(registry: SessionRegistry, holders: list[PeerSession]) -> None:
    """Return when the sessions among *holders* that have ended are out of the registry."""
    while any(session.outcome is not None and session in registry.all() for session in holders):
        await registry.wait_changed()


async def _tell(session: PeerSession, address: str) -> None:
    try:
        body = encode_payload({"address": address[:MAX_ADDRESS]})
        await session.request(IN_USE, body, within=ANSWER_WITHIN)
    except NetworkError as exc:
        # A node of an earlier version knows no such request. Its operator reads it elsewhere.
        logger.debug("cannot tell a node that its id is in use: %s", exc)


class Claims:
    """The addresses at which this node's own id was lately found or reported to be in use as well."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._until: dict[str, float] = {}

    def note(self, address: str) -> None:
        if not self.addresses():
            logger.error("%s", self.sentence(address), extra={"address": address})
        if address in self._until or len(self._until) < MAX_CLAIMS:
            self._until[address] = trio.current_time() + BELIEVED_FOR

    async def hear(self, session: PeerSession, body: bytes) -> bytes:
        """Handler of :data:`IN_USE`. Raises ViolationError."""
        fields = decode_payload(body)
        address = fields.get("address") if isinstance(fields, dict) else None
        if not isinstance(address, str) or not 0 < len(address) <= MAX_ADDRESS:
            raise ViolationError(ErrorCode.MESSAGE, "the peer does not say where the id is in use")
        self.note(address)
        return b""

    def addresses(self) -> list[str]:
        now = trio.current_time()
        self._until = {address: until for address, until in self._until.items() if now < until}
        return list(self._until)

    def sentence(self, *addresses: str) -> str:
        places = " and at ".join(addresses)
        return (
            f"node id {self._node_id} is in use at {places} as well, and other nodes send nothing to "
            "either. Stop the copy; to keep it, run `novacron identity new` there and start it again"
        )
