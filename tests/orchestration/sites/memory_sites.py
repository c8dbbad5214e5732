"""Two sites in one process, without nodes: calls are function calls, and streams socket pairs.

    async with memory_sites(["a1", "a2"], ["b1"]) as wan:
        wan["b1"].serve(CALL, handler)
        await CALL.call(wan["a1"].peers("dr"), "b1", request)

The first nodes are the site ``main``, the others ``dr``. A node's id is its name. Messages pass
through JSON, and errors are encoded as on the wire. ``qemu_host.Host.sites`` takes such a node.
"""

from __future__ import annotations

import contextlib
import json
import socket
import time

import trio

from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.dwcp.errors import LinkLostError
from novacron.errors import NovaCronError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.records.pairings import Grants, Pairing
from novacron.orchestration.sites.pairing.errors import (
    error_of,
    failure_of,
    revoked_error,
    unreachable_error,
)
from novacron.orchestration.sites.pairing.handlers import EVERY_SITE, SiteHandlers, StreamService
from novacron.orchestration.sites.pairing.site_peers import SiteCaller, SiteStatus
from novacron.orchestration.sites.pairing.store import not_found_error
from novacron.vm.errors import VmNotFoundError

GENEROUS = Grants(storage_bytes=1 << 40, may_start=True, min_history_seconds=0)
OTHER = {"main": "dr", "dr": "main"}


class Wan:
    def __init__(self, nursery, main, dr, grants):
        self.nursery = nursery
        self.nodes = {
            name: MemorySites(self, site, name)
            for site, names in (("main", main), ("dr", dr))
            for name in names
        }
        self.records = {
            site: Pairing(name=other, id=f"pairing-with-{other}", grants=grants)
            for site, other in OTHER.items()
        }
        """By the site that keeps the record."""
        self.is_cut = False
        self.down = set()
        """The names of the nodes that do not respond."""
        self.rate = None
        """What ``predict_rate`` returns."""
        self.clock_offset_seconds = 0.0
        """The clock of dr minus that of main, as the status reports it."""
        self._streams = []

    def __getitem__(self, name):
        return self.nodes[name]

    def grant(self, site, **changes):
        """Change what *site* grants the other."""
        record = self.records[site]
        grants = record.grants.model_copy(update=changes)
        self.records[site] = record.model_copy(update={"grants": grants})

    def revoke(self, site):
        self.records[site] = self.records[site].model_copy(update={"state": "revoked"})
        self.cut()

    def cut(self):
        """Break the open streams, and refuse calls until :meth:`mend`."""
        self.is_cut = True
        for stream in self._streams:
            stream.cut()
        self._streams.clear()

    def mend(self):
        self.is_cut = False


class _Stream(ByteStream):
    async def receive_some(self, max_bytes=None):
        data = await self._stream.receive_some(max_bytes)
        self._raise_if_link_failed()
        return data

    def cut(self):
        self._end(LinkLostError("the link was lost", why="the test cut it"))
        with contextlib.suppress(OSError):
            self._stream.socket.shutdown(socket.SHUT_RDWR)


class MemorySites:
    """One node's ``Sites``. Without a *wan* it has no pairing."""

    def __init__(self, wan=None, site="", name=""):
        self.wan, self.site, self.name = wan, site, name
        self.handlers = SiteHandlers(lambda: "")

    def pairings(self):
        return [self.wan.records[self.site]] if self.wan else []

    def pairing(self, name):
        for one in self.pairings():
            if name in (one.name, one.id):
                return one
        raise not_found_error(name)

    def peers(self, name):
        return MemoryPeers(self, self.pairing(name).name)

    def register_handler(self, method, handler):
        self.handlers.methods[EVERY_SITE, method] = handler

    def serve(self, call, handler):
        self.register_handler(call.method, call.json_handler(handler))

    def serve_streams(self, service, handler, *, compress=False, attach=None, buffers=False):
        offered = StreamService(handler, compress, attach, buffers)
        self.handlers.add_service(EVERY_SITE, service, offered)

    def stop_serving_streams(self, service):
        self.handlers.services.pop((EVERY_SITE, service), None)


class MemoryPeers:
    """``SitePeers``, but without the engine: no ``attach``, no ``buffers`` and no ``pba``."""

    pba = None
    migration_lanes = 0

    def __init__(self, own, name):
        self._own, self._wan, self.name = own, own.wan, name

    def status(self):
        wan = self._wan
        if wan.is_cut:
            return SiteStatus(False, "the test cut the link")
        offset = wan.clock_offset_seconds * (1 if self.name == "dr" else -1)
        return SiteStatus(True, "", time.time(), 0.0, offset, wan.records[self.name].grants)

    async def predict_rate(self, size_bytes):
        return self._wan.rate

    def link_peer(self, node):
        return node

    async def find_node(self, reference):
        if reference not in [one.id for one in self.all_nodes()]:
            raise VmNotFoundError(f"node {reference} not found at site {self.name}")
        return Node(reference, reference)

    def all_nodes(self):
        return [Node(name, name) for name, one in self._wan.nodes.items() if one.site == self.name]

    def round_trips(self):
        up = [] if self._wan.is_cut else self.all_nodes()
        return {one.id: 0.0 for one in up if one.id not in self._wan.down}

    async def _reach(self, node):
        await trio.lowlevel.checkpoint()
        if self._own.pairing(self.name).state == "revoked":
            raise revoked_error(self.name)
        node = (await self.find_node(node)).id if node else next(iter(self.round_trips()), "")
        if node not in self.round_trips():
            raise unreachable_error(self.name, "the test cut the link")
        other, site = self._wan[node], self._own.site
        own = Node(self._own.name, self._own.name)
        return other, SiteCaller(other.pairing(site), own, other.peers(site))

    async def request(self, node, method, body, *, within=90.0):
        other, caller = await self._reach(node)
        with trio.move_on_after(within):
            try:
                handler = other.handlers.method(self._own.site, method)
                answer = await handler(caller, json.loads(json.dumps(body)))
            except NovaCronError as exc:
                raise error_of(failure_of(exc, f"{self.name}/{other.name}")) from None
            if not self._wan.is_cut:
                return json.loads(json.dumps(answer))
        raise unreachable_error(self.name, "no response")

    async def open_stream(self, node, service, window_bytes=0, *, compress=False, lane=0):
        other, caller = await self._reach(node)
        handler = other.handlers.service(self._own.site, service).handler
        near, far = socket.socketpair()
        ours, theirs = _Stream(near, other.name, service), _Stream(far, self._own.name, service)
        self._wan._streams += [ours, theirs]

        async def serve():
            broken = (NovaCronError, trio.BrokenResourceError, trio.ClosedResourceError)
            async with theirs:
                with contextlib.suppress(*broken):
                    await handler(caller, theirs)

        self._wan.nursery.start_soon(serve)
        return ours

    async def supports_lanes(self, node):
        return False

    def register_handler(self, method, handler):
        self._own.handlers.add_peer_method(self.name, method, handler)

    def serve_streams(self, service, handler, *, compress=False, attach=None, buffers=False):
        offered = StreamService.of_peer(handler, compress, attach, buffers)
        self._own.handlers.add_service(self.name, service, offered)

    def stop_serving_streams(self, service):
        self._own.handlers.services.pop((self.name, service), None)


@contextlib.asynccontextmanager
async def memory_sites(main=("a",), dr=("b",), grants=GENEROUS):
    async with trio.open_nursery() as nursery:
        yield Wan(nursery, main, dr, grants)
        nursery.cancel_scope.cancel()
