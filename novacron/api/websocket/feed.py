"""The feed of events, for many clients at once. A client has no queue: only its place in the feed."""

from __future__ import annotations

import json
import resource
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.api.errors import FeedFullError
from novacron.orchestration.events import Event, Events

if TYPE_CHECKING:
    from novacron.http.websocket import WebSocket
    from novacron.orchestration.requests import FollowEvents

SHARE = 0.75
"""Of the connections and open files, what followers may take: calls and probes need the rest."""
ENCODED = 256
"""Events whose text is kept, so that it is made once for all clients."""

_followers = observe.Gauge("novacron_api_event_followers", "WebSockets that follow the events.")


class Feed:
    """The clients that follow a node's events."""

    def __init__(self, max_connections: int) -> None:
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._most = int(SHARE * min(max_connections, files))
        self._count = 0
        self._texts: dict[int, str] = {}

    async def serve(self, events: Events, request: FollowEvents, stream: WebSocket) -> None:
        """Send what *request* asks for until the client closes.

        Raises FeedFullError: too many follow already.
        """
        if self._count >= self._most:
            raise FeedFullError(
                "no more clients can follow the events",
                why=f"{self._most} do, which is {SHARE:.0%} of the node's connections or open files",
                remedy="raise api.max_connections and the limit of open files (LimitNOFILE=)",
                key="api.max_connections",
            )
        # Before it opens: the client is owed all that happens once it has seen it open.
        position = events.number - 1 if request.after is None else request.after
        self._add(1)
        try:
            await stream.accept()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send, events, position, request, stream)
                while await stream.receive() is not None:
                    pass
                nursery.cancel_scope.cancel()
        finally:
            self._add(-1)

    async def _send(
        self, events: Events, position: int, request: FollowEvents, stream: WebSocket
    ) -> None:
        while True:
            lost = events.lost(position)
            found = events.since(position, request.kind, request.name)
            position = events.number - 1
            if lost:
                await stream.tell({"lost": True})
            for event in found:
                await stream.send(self._text(event))
            await events.wait_past(position)

    def _text(self, event: Event) -> str:
        text = self._texts.get(event.number)
        if text is None:
            if len(self._texts) >= ENCODED:
                self._texts.clear()
            text = self._texts[event.number] = json.dumps(event._asdict(), separators=(",", ":"))
        return text

    def _add(self, clients: int) -> None:
        self._count += clients
        _followers.set(self._count)
