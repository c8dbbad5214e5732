"""Sends deleted keys to the other nodes over the peer sessions, and receives theirs."""

from __future__ import annotations

import logging
from typing import Final

import trio

from novacron.cache.memory import Listener
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.network.session import PeerSession
from novacron.observe import Counter
from novacron.protocol.codes import ErrorCode, ViolationError
from novacron.protocol.frames import decode_payload, encode_payload

CHANGED: Final = "cache.changed"
"""RPC with the changed ``keys``; without that field, any key may have changed."""
MAX_KEYS: Final = 1000  # beyond this, a message invalidates all keys
TIMEOUT_SECONDS: Final = 5.0
MAX_UNSEEN_SECONDS: Final = 300.0  # nodes unseen for this long get no invalidations

CHANGES = Counter("novacron_cache_changes_total", "Cache keys invalidated by other nodes.")

_log = logging.getLogger("novacron.cache")


class CacheInvalidations:
    """Calls *forget* with each key that another node has deleted.

    Messages are sent once: a node that misses one or is too old sees the change at the expiry.
    """

    def __init__(self, network: Network, forget: Listener) -> None:
        self._network = network
        self._forget = forget
        self._nursery: trio.Nursery | None = None
        self._pending: dict[str, dict[str | None, None]] = {}
        """Unsent keys by node; a node is listed while a task sends to it."""

    def start(self, nursery: trio.Nursery) -> None:
        """Send and receive from now on. A second call moves the sending to another nursery."""
        if self._nursery is None:
            self._network.register_handler(CHANGED, self._receive)
        self._nursery = nursery

    def stop(self) -> None:
        """Stop exchanging invalidations. Idempotent."""
        if self._nursery is not None:
            self._network.remove_handler(CHANGED)
            self._nursery = None

    def broadcast(self, key: str | None) -> None:
        """Send an invalidation of *key* to every node, without waiting."""
        if self._nursery is None:
            return
        for node in self._network.nodes()[1:]:
            if node["seen_seconds"] > MAX_UNSEEN_SECONDS:
                continue
            pending = self._pending.get(node["node_id"])
            if pending is None:
                pending = self._pending[node["node_id"]] = {}
                self._nursery.start_soon(self._send_pending_keys, node["node_id"], pending)
            pending[key if len(pending) < MAX_KEYS else None] = None

    async def _send_pending_keys(self, node_id: str, pending: dict[str | None, None]) -> None:
        """Tell a peer which cache keys to invalidate, until none are pending."""
        try:
            while pending:
                body = encode_payload({} if None in pending else {"keys": [*pending]})
                pending.clear()
                session = await self._network.reach(node_id)
                await session.request(CHANGED, body, within=TIMEOUT_SECONDS)
        except NovaCronError as exc:
            _log.debug("cannot send cache invalidations to node %s: %s", node_id, exc)
        finally:
            del self._pending[node_id]

    async def _receive(self, session: PeerSession, body: bytes) -> bytes:
        """Apply a peer's cache invalidations. Raises ViolationError."""
        fields = decode_payload(body)
        keys = fields.get("keys", [None]) if isinstance(fields, dict) else None
        if not isinstance(keys, list) or not all(isinstance(key, str | None) for key in keys):
            raise ViolationError(ErrorCode.MESSAGE, "invalid list of cache keys from the peer")
        for key in keys:
            CHANGES.inc()
            self._forget(key)
        return b""
