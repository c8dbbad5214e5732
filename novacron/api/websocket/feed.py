"""Broadcasts events from one task, as waking one per client is costly; clients hold a position."""

from __future__ import annotations

import json
import resource
from collections.abc import Awaitable, Callable
from functools import cache, partial
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.api.errors import FeedFullError
from novacron.http.websocket import WebSocket, text_frames
from novacron.orchestration.nodes.restarts import read_with_retry
from novacron.tasks.events import Event, Events, Shows

if TYPE_CHECKING:
    from novacron.api.operations.task_events import TaskEvents
    from novacron.orchestration.frame.requests import FollowEvents

MAX_CONNECTION_FRACTION = 0.75  # Of connections and open files; the rest is for calls and probes.
BATCH_SIZE = 64  # Events per write, and clients written to before yielding to other tasks.
TASK_WAIT_SECONDS = 20.0

_followers = observe.Gauge(
    "novacron_api_event_followers", "WebSocket clients subscribed to the event stream."
)


class _Client:
    def __init__(
        self, stream: WebSocket, request: FollowEvents, position: int, shows: Shows
    ) -> None:
        self.stream = stream
        self.filters = request.kind, request.name, shows
        self.position = position
        self.behind = trio.Event()


class EventFeed:
    def __init__(self, max_connections: int) -> None:
        files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._max_clients = int(MAX_CONNECTION_FRACTION * min(max_connections, files))
        self._count = 0
        self._up_to_date: set[_Client] = set()
        self._broadcast_lock = trio.Lock()

    async def serve(
        self, events: Events, request: FollowEvents, stream: WebSocket, shows: Shows = None
    ) -> None:
        """Stream the requested events until the client closes; raise FeedFullError at the limit."""
        # Before accepting: the client must get every event after it sees the stream open.
        position = events.number - 1 if request.after is None else request.after
        client = _Client(stream, request, position, shows)
        await self._run_senders_until_client_closes(
            stream,
            partial(self._send_backlog_when_behind, events, client),
            partial(self._broadcast, events),
        )

    async def serve_task(self, task: TaskEvents, after: int | None, stream: WebSocket) -> None:
        """Stream the events of one task, continuing across a restart of its node."""

        async def send_task_events_until_done(position: int | None) -> None:
            while not task.ended:
                page = await read_with_retry(partial(task.read, position, TASK_WAIT_SECONDS))
                position = page["next"]
                for event in page["events"]:
                    await stream.send_json(event)

        await self._run_senders_until_client_closes(
            stream, partial(send_task_events_until_done, after)
        )

    async def _run_senders_until_client_closes(
        self, stream: WebSocket, *senders: Callable[[], Awaitable[None]]
    ) -> None:
        """Accept an event stream WebSocket and run *senders* on it until the client closes."""
        if self._count >= self._max_clients:
            raise FeedFullError(
                "too many event stream clients",
                why=f"the limit is {self._max_clients}, {MAX_CONNECTION_FRACTION:.0%} of the node's connections or open files",
                remedy="raise api.max_connections and the limit of open files (LimitNOFILE=)",
                key="api.max_connections",
            )
        self._adjust_client_count(1)
        try:
            await stream.accept()
            async with trio.open_nursery() as nursery:
                for sender in senders:
                    nursery.start_soon(sender)
                while await stream.receive() is not None:
                    pass
                nursery.cancel_scope.cancel()
        finally:
            self._adjust_client_count(-1)

    async def _send_backlog_when_behind(self, events: Events, client: _Client) -> None:
        """Send a lagging client the events that it missed, whenever it falls behind the feed."""
        while True:
            while client.position != events.number - 1:
                lost = events.missed(client.position)
                found = events.since(client.position, *client.filters)
                client.position = events.number - 1
                if lost:
                    await client.stream.send_json({"lost": True})
                for event in found:
                    await client.stream.send(_event_to_json(event))
            client.behind = trio.Event()
            self._up_to_date.add(client)
            try:
                await client.behind.wait()
            finally:
                self._up_to_date.discard(client)

    async def _broadcast(self, events: Events) -> None:
        """Send new events to all up-to-date clients. One client's task does this at a time."""
        async with self._broadcast_lock:
            while True:
                position, clients = events.number - 1, list(self._up_to_date)
                for start in range(0, len(clients), BATCH_SIZE):
                    self._send_events_without_blocking(
                        events, self._up_to_date.intersection(clients[start : start + BATCH_SIZE])
                    )
                    await trio.lowlevel.checkpoint()
                await events.wait_after(position)

    def _send_events_without_blocking(self, events: Events, clients: set[_Client]) -> None:
        @cache
        def encode_events_since(
            position: int, kind: str | None, name: str | None, shows: Shows
        ) -> bytes:
            return text_frames(map(_event_to_json, events.since(position, kind, name, shows)))

        newest = events.number - 1
        for client in clients:
            if newest - client.position <= BATCH_SIZE and client.stream.try_send(
                encode_events_since(client.position, *client.filters)
            ):
                client.position = newest
            else:
                self._up_to_date.remove(client)
                client.behind.set()

    def _adjust_client_count(self, clients: int) -> None:
        """Add *clients* to the count of event feed subscribers, and update its metric."""
        self._count += clients
        _followers.set(self._count)


def _event_to_json(event: Event) -> str:
    return json.dumps(event.view(), separators=(",", ":"))
