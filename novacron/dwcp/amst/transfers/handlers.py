"""The server of the transfer protocol: routes a peer's requests to its transfers, and admits new ones.

A refusal is an ordinary answer with the error in it, so that the operator at the other node reads
the reason and the remedy.
"""

from __future__ import annotations

import contextlib
import time
from functools import partial
from typing import Any, Final

import trio

from novacron.dwcp.amst.transfers.bodies import DICTIONARIES
from novacron.dwcp.amst.transfers.byte_streams import ByteStreams
from novacron.dwcp.amst.transfers.client import BusyError, StoppingError
from novacron.dwcp.amst.transfers.context import Context, stopping
from novacron.dwcp.amst.transfers.incoming import Incoming, Pulled
from novacron.dwcp.amst.transfers.messages import (
    REQUESTS,
    Begin,
    Control,
    OpenStream,
    Pull,
    Trouble,
)
from novacron.dwcp.amst.transfers.options import TransferOptions, priority_at
from novacron.dwcp.amst.transfers.outgoing import Outgoing
from novacron.dwcp.amst.transfers.registry import Registry
from novacron.dwcp.amst.transfers.store import TransferRecord
from novacron.dwcp.errors import LinkLostError, TransferRefusedError, contained
from novacron.dwcp.link import Link
from novacron.dwcp.messages import Message, pack, unpack
from novacron.network.session import PeerSession, RequestHandler

MAX_INTERRUPTED: Final = 1000
"""Transfers that wait for their senders to come back; each keeps a directory and a line in lists."""


class Handlers:
    def __init__(self, context: Context, registry: Registry, streams: ByteStreams) -> None:
        self._context = context
        self._registry = registry
        self._streams = streams

    def methods(self) -> dict[str, RequestHandler]:
        """Handlers for :meth:`novacron.network.Network.register_handler`."""
        found = {method: partial(self._handle, kind) for kind, (method, _) in REQUESTS.items()}
        return {**found, DICTIONARIES: self._context.bodies.take_ask}

    async def _handle(self, kind: type[Message], session: PeerSession, body: bytes) -> bytes:
        message = unpack(kind, await self._context.bodies.decode(body))
        _, blank = REQUESTS[kind]
        answer: Message | None = None
        done = trio.Event()

        async def serve() -> None:
            nonlocal answer
            try:
                answer = await self._serve(session.node_id, message) or blank(None)
            except Exception as exc:
                answer = blank(Trouble.of(contained(exc, f"answering {kind.__name__}")))
            finally:
                done.set()

        # In a task of its own: this one is cancelled with the session, and would leave files half open.
        with contextlib.suppress(StoppingError):
            self._context.start(serve)
            await done.wait()
        return self._context.bodies.encode(session, pack(answer or blank(Trouble.of(stopping()))))

    async def _serve(self, peer: str, message: Any) -> Message | None:
        match message:
            case Begin():
                return await self._begin(self._link(peer, message.link), message)
            case Pull():
                await self._pull(peer, message)
            case OpenStream():
                await self._streams.accept(self._link(peer, message.link), message)
            case Control():
                outgoing = self._registry.of_peer(Outgoing, peer, message.transfer)
                # Not awaited: it ends with a request to the node that waits for this answer.
                self._context.start(outgoing.control, message.action, message.limit_bps)
            case _:
                return await self._registry.of_peer(Incoming, peer, message.transfer).serve(message)
        return None

    def _link(self, peer: str, id: bytes) -> Link:
        link = self._context.links.find(id)
        if link is None or link.peer != peer:
            raise LinkLostError(
                "the transfer cannot begin", why="its link has ended at the receiver"
            )
        return link

    async def _begin(self, link: Link, message: Begin) -> Message:
        incoming = self._admit(link.peer, message)
        try:
            return await incoming.begin(link, message)
        except Exception as exc:
            if not incoming.resumed and not isinstance(incoming, Pulled):
                self._registry.remove(incoming)
                with contextlib.suppress(OSError):
                    await trio.to_thread.run_sync(self._context.incoming.remove, incoming.record.id)
            elif incoming.link is None:
                incoming.change("waiting", str(exc))
            raise

    def _admit(self, peer: str, message: Begin) -> Incoming:
        found = self._registry.claim(Incoming, peer, message.transfer)
        if message.expected is not None:
            if not isinstance(found, Pulled) or message.expected != message.transfer:
                raise TransferRefusedError("this node has not asked for that transfer")
            return found
        if isinstance(found, Pulled):
            raise TransferRefusedError("the transfer's id belongs to one that this node asked for")
        if found is not None and found.state != "failed":
            return found
        self._check_room()
        options = TransferOptions(
            [], message.path, overwrite=message.overwrite, on_change=message.on_change
        )
        record = TransferRecord(
            message.transfer.hex(), peer, time.time(), options, into=message.into
        )
        if found is not None:
            record = record._replace(prefix=found.record.prefix, again=True)
        incoming = Incoming(self._context, record)
        self._registry.add(incoming)
        incoming.change("connecting")  # it counts as running from now on
        return incoming

    def _check_room(self) -> None:
        incoming = [each for each in self._registry.all(Incoming) if not each.ended]
        running = sum(each.state != "waiting" for each in incoming)
        if running >= self._context.settings.max_transfers:
            raise BusyError(
                "the receiver has as many transfers as it takes",
                why=f"{running} are under way",
                key="dwcp.amst.max_transfers",
            )
        if len(incoming) >= MAX_INTERRUPTED:
            raise BusyError(
                "the receiver has as many interrupted transfers as it keeps",
                why=f"{len(incoming)} wait for their senders",
                remedy="cancel the abandoned ones at the receiver",
            )

    async def _pull(self, peer: str, message: Pull) -> None:
        found = self._registry.claim(Outgoing, peer, message.transfer)
        if found is not None:
            if found.ending:
                await found.over.wait()
            if not found.ended:
                return
            if not message.again:
                await found.wait()  # raises the error that it ended with
                return
        now = time.time()
        options = TransferOptions(
            message.paths,
            "",
            recursive=message.recursive,
            on_change=message.on_change,
            priority=priority_at(message.priority),
            limit_bps=message.limit_bps,
            deadline_at=now + message.deadline_ms / 1000 if message.deadline_ms else None,
        )
        record = TransferRecord(message.transfer.hex(), peer, now, options, pulled=True)
        await self._registry.launch(Outgoing, self._context, record)
