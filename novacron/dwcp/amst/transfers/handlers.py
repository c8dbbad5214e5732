"""The transfer protocol server: admits new transfers and routes requests to them.

A refusal is a normal response carrying the error, so the peer's operator sees reason and remedy.
"""

from __future__ import annotations

import contextlib
from functools import partial
from typing import Any, Final

import trio

from novacron.dwcp.amst.transfers.byte_streams import ByteStreams
from novacron.dwcp.amst.transfers.client import BusyError, StoppingError
from novacron.dwcp.amst.transfers.context import TransferContext, node_stopping_error
from novacron.dwcp.amst.transfers.incoming import IncomingTransfer, PulledTransfer
from novacron.dwcp.amst.transfers.message_compression import DICTIONARIES
from novacron.dwcp.amst.transfers.messages import (
    REQUESTS,
    Begin,
    Control,
    ErrorReport,
    OpenLane,
    OpenStream,
    Pull,
)
from novacron.dwcp.amst.transfers.options import TransferOptions, priority_at
from novacron.dwcp.amst.transfers.outgoing import OutgoingTransfer
from novacron.dwcp.amst.transfers.registry import TransferRegistry
from novacron.dwcp.amst.transfers.store import TransferRecord
from novacron.dwcp.errors import LinkLostError, TransferRefusedError, to_novacron_error
from novacron.dwcp.link import Link
from novacron.dwcp.messages import Message, pack, unpack
from novacron.network.errors import NotServingYetError
from novacron.network.session import PeerSession, RequestHandler
from novacron.pacing import clock

MAX_INTERRUPTED: Final = 1000
"""Transfers waiting for their sender to resume; each holds a state directory."""


class TransferRequestHandlers:
    def __init__(
        self, context: TransferContext, registry: TransferRegistry, streams: ByteStreams
    ) -> None:
        self._context = context
        self._registry = registry
        self._streams = streams

    def methods(self) -> dict[str, RequestHandler]:
        found = {
            method: partial(self._decode_and_serve_request, kind)
            for kind, (method, _) in REQUESTS.items()
        }
        return {**found, DICTIONARIES: self._context.bodies.handle_negotiation}

    async def _decode_and_serve_request(
        self, kind: type[Message], session: PeerSession, body: bytes
    ) -> bytes:
        message = unpack(kind, await self._context.bodies.decode(body))
        _, blank = REQUESTS[kind]
        response: Message | None = None
        deferred: NotServingYetError | None = None
        done = trio.Event()

        async def compute_response() -> None:
            nonlocal response, deferred
            try:
                response = await self._route_request(session.node_id, message) or blank(None)
            except NotServingYetError as exc:
                deferred = exc
            except Exception as exc:
                response = blank(
                    ErrorReport.from_error(to_novacron_error(exc, f"handling {kind.__name__}"))
                )
            finally:
                done.set()

        # Use a separate task: this one is cancelled with the session, leaving files half open.
        with contextlib.suppress(StoppingError):
            self._context.start(compute_response)
            await done.wait()
        if deferred is not None:
            raise deferred
        return self._context.bodies.encode(
            session, pack(response or blank(ErrorReport.from_error(node_stopping_error())))
        )

    async def _route_request(self, peer: str, message: Any) -> Message | None:
        match message:
            case Begin():
                return await self._begin_incoming_transfer(
                    self._require_link_to_peer(peer, message.link), message
                )
            case Pull():
                await self._start_requested_send(peer, message)
            case OpenStream():
                link = self._require_link_to_peer(peer, message.link)
                await self._streams.accept(link, OpenLane(message, 0, False))
            case OpenLane():
                link = self._require_link_to_peer(peer, message.stream.link)
                await self._streams.accept(link, message)
            case Control():
                outgoing = self._registry.get_for_peer(OutgoingTransfer, peer, message.transfer)
                # Not awaited: it ends with a request to the node waiting for this response.
                self._context.start(outgoing.control, message.action, message.limit_bps)
            case _:
                return await self._registry.get_for_peer(
                    IncomingTransfer, peer, message.transfer
                ).serve(message)
        return None

    def _require_link_to_peer(self, peer: str, id: bytes) -> Link:
        link = self._context.links.find(id)
        if link is None or link.peer != peer:
            raise LinkLostError(
                "cannot start the transfer", why="the link has ended at the receiver"
            )
        return link

    async def _begin_incoming_transfer(self, link: Link, message: Begin) -> Message:
        incoming = self._admit_transfer(link.peer, message)
        try:
            return await incoming.begin(link, message)
        except Exception as exc:
            if not incoming.resumed and not isinstance(incoming, PulledTransfer):
                self._registry.remove(incoming)
                with contextlib.suppress(OSError):
                    await trio.to_thread.run_sync(self._context.incoming.remove, incoming.record.id)
            elif incoming.link is None:
                incoming.set_state("waiting", str(exc))
            raise

    def _admit_transfer(self, peer: str, message: Begin) -> IncomingTransfer:
        found = self._registry.claim(IncomingTransfer, peer, message.transfer)
        if message.expected is not None:
            if not isinstance(found, PulledTransfer) or message.expected != message.transfer:
                raise TransferRefusedError("the receiver did not request this transfer")
            return found
        if isinstance(found, PulledTransfer):
            raise TransferRefusedError("the transfer id is in use by a pull at the receiver")
        if found is not None and found.state != "failed":
            return found
        self._check_transfer_limit()
        options = TransferOptions(
            [], message.path, overwrite=message.overwrite, on_change=message.on_change
        )
        record = TransferRecord(
            message.transfer.hex(), peer, clock.wall(), options, into=message.into
        )
        if found is not None:
            record = record._replace(prefix=found.record.prefix, again=True)
        incoming = IncomingTransfer(self._context, record)
        self._registry.add(incoming)
        incoming.set_state("connecting")  # it counts as running from now on
        return incoming

    def _check_transfer_limit(self) -> None:
        incoming = [
            each for each in self._registry.list_by_type(IncomingTransfer) if not each.ended
        ]
        running = sum(each.state != "waiting" for each in incoming)
        if running >= self._context.settings.max_transfers:
            raise BusyError(
                "too many transfers at the receiver",
                why=f"{running} are running",
                key="dwcp.amst.max_transfers",
            )
        if len(incoming) >= MAX_INTERRUPTED:
            raise BusyError(
                "too many interrupted transfers at the receiver",
                why=f"{len(incoming)} are waiting for their senders",
                remedy="cancel abandoned transfers at the receiver",
            )

    async def _start_requested_send(self, peer: str, message: Pull) -> None:
        found = self._registry.claim(OutgoingTransfer, peer, message.transfer)
        if found is not None:
            if found.ending:
                await found.ended_event.wait()
            if not found.ended:
                return
            if not message.again:
                await found.wait()  # raises the transfer's error
                return
        now = clock.wall()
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
        await self._registry.launch(OutgoingTransfer, self._context, record)
