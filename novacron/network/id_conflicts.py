"""Detects two nodes that run under one id, and warns both.

A restarted node reconnects while its old session may still look healthy, for example after a power
cut, so each session is pinged. If two respond, one node runs on a copy of the other's data
directory, and only an operator can decide which keeps the id.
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

PING_TIMEOUT_SECONDS: Final = 5.0
RECHECK_INTERVAL_SECONDS: Final = 60.0
"""Both nodes are notified at each check of an ongoing conflict."""
REPORT_TTL_SECONDS: Final = 150.0
"""Covers two rechecks, or two seed redials, with a margin."""
MAX_ADDRESS_CHARS: Final = 300
MAX_CLAIMS: Final = 8


class IdConflictMonitor:
    """Monitors the node ids that more than one process in *registry* uses."""

    def __init__(self, registry: SessionRegistry, nursery: trio.Nursery) -> None:
        self._registry = registry
        self._nursery = nursery
        self._watched: set[str] = set()

    def check_node(self, node_id: str) -> None:
        """Start monitoring *node_id* in the background if several processes use it."""
        if node_id not in self._watched and len(self._registry.sessions_with(node_id)) > 1:
            self._watched.add(node_id)
            self._nursery.start_soon(self._monitor_duplicate_id, node_id)

    async def _monitor_duplicate_id(self, node_id: str) -> None:
        registry = self._registry
        try:
            while len(holders := registry.sessions_with(node_id)) > 1:
                async with trio.open_nursery() as nursery:
                    for session in holders:
                        nursery.start_soon(_abort_session_if_ping_fails, session)
                if any(session.outcome is not None for session in holders):
                    await _wait_until_removed(registry, holders)
                    continue
                if node_id not in registry.duplicate_ids:
                    registry.duplicate_ids.add(node_id)
                    registry.wake()
                    logger.error(
                        "duplicate node id %s at %s; sending nothing to either: stop the copy, or run `novacron identity new` on it",
                        node_id,
                        registry.format_addresses(node_id),
                        extra={"peer": node_id},
                    )
                for session in holders:
                    others = [each.best_address for each in holders if each is not session]
                    self._nursery.start_soon(_notify_id_conflict, session, " and at ".join(others))
                with trio.move_on_after(RECHECK_INTERVAL_SECONDS):
                    while registry.sessions_with(node_id) == holders:
                        await registry.wait_changed()
        finally:
            self._watched.discard(node_id)
            registry.wake()
            if node_id in registry.duplicate_ids:
                registry.duplicate_ids.remove(node_id)
                logger.info("node id %s is no longer duplicated", node_id, extra={"peer": node_id})


async def _abort_session_if_ping_fails(session: PeerSession) -> None:
    if not await session.ping(PING_TIMEOUT_SECONDS):
        session.abort()


async def _wait_until_removed(registry: SessionRegistry, holders: list[PeerSession]) -> None:
    """Wait until the ended sessions among *holders* have left the registry."""
    while any(session.outcome is not None and session in registry.all() for session in holders):
        await registry.wait_changed()


async def _notify_id_conflict(session: PeerSession, address: str) -> None:
    try:
        body = encode_payload({"address": address[:MAX_ADDRESS_CHARS]})
        await session.request(IN_USE, body, within=PING_TIMEOUT_SECONDS)
    except NetworkError as exc:
        # An older release does not know this request; the conflict is logged here anyway.
        logger.debug("cannot notify a node of its duplicate id: %s", exc)


class OwnIdConflicts:
    """The other addresses at which this node's own id was recently seen."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id
        self._until: dict[str, float] = {}

    def record_duplicate_at_address(self, address: str) -> None:
        """Record that another node, at *address*, uses this node's id."""
        if not self.conflicting_addresses():
            logger.error("%s", self.describe_conflict(address), extra={"address": address})
        if address in self._until or len(self._until) < MAX_CLAIMS:
            self._until[address] = trio.current_time() + REPORT_TTL_SECONDS

    async def handle_conflict_report(self, session: PeerSession, body: bytes) -> bytes:
        """Handle ``peers.in_use``: record where this node's id is also in use."""
        fields = decode_payload(body)
        address = fields.get("address") if isinstance(fields, dict) else None
        if not isinstance(address, str) or not 0 < len(address) <= MAX_ADDRESS_CHARS:
            raise ViolationError(ErrorCode.MESSAGE, "the id conflict report has no valid address")
        self.record_duplicate_at_address(address)
        return b""

    def conflicting_addresses(self) -> list[str]:
        now = trio.current_time()
        self._until = {address: until for address, until in self._until.items() if now < until}
        return list(self._until)

    def describe_conflict(self, *addresses: str) -> str:
        places = " and at ".join(addresses)
        return f"node id {self._node_id} is also in use at {places}, so peers send nothing to either node; stop the copy, or to keep it, run `novacron identity new` there and start it again"
