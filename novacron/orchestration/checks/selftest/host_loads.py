"""Runs the loads on any host of the cluster, outside a guest.

A peer chooses only among fixed loads. It names neither a file nor an address: a host writes only to
new scratch space, and sends only to the node that asks.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, TypeVar, get_args

import trio
from pydantic import Field

from novacron.files.hung_mounts import run_or_abandon
from novacron.network import Network
from novacron.orchestration.checks.selftest import load_program, loads
from novacron.orchestration.checks.selftest.load_program import LoadError
from novacron.orchestration.checks.selftest.loads import ComputeLoad, DiskLoad
from novacron.orchestration.checks.selftest.results import LeftOutError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import UnknownRequestError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.nodes.status import HostStatus
from novacron.pacing.timeouts import hang_timeout
from novacron.system import presence
from novacron.vm.errors import VmCapacityError
from novacron.vm.storage.drivers import driver_for

WORK_SECONDS: Final = hang_timeout(300.0)
CALL_SECONDS: Final = WORK_SECONDS + hang_timeout(30.0)
LOOPBACK: Final = "127.0.0.1"
HUGE_PAGES: Final = Path("/sys/kernel/mm/transparent_hugepage/enabled")
NO_DEVICE: Final = "only QEMU's own client reaches this pool, so the host has no device to compare"
NO_DEVICE_REMEDY: Final = "compare with `rbd bench`; on QEMU 10, `--io-threads` gives each disk in Ceph a thread of its own"


class Request(PeerMessage):
    version: int = loads.VERSION


class DiskRequest(Request):
    pool: str
    vm: str
    """The name of the guest whose disk is in that pool."""


class ReceiveRequest(Request):
    sender: str
    """The id of a node; that of the receiver for its loopback."""


class SendRequest(Request):
    port: int = Field(ge=1024, le=65535)


class HostRates(PeerMessage):
    rates: dict[str, list[float]] = Field(default_factory=dict)
    """By load, one for each round."""
    why_none: str = ""
    """Why this host cannot run the loads, although its guests may."""
    remedy: str = ""
    has_huge_pages: bool = True
    is_cached: bool = False
    """Whether the guest's disk goes through the page cache, which the host's loads never do."""


COMPUTE: Final = PeerCall("host.load.compute", Request, HostRates)
DISK: Final = PeerCall("host.load.disk", DiskRequest, HostRates)
RECEIVE: Final = PeerCall("host.load.receive", ReceiveRequest, HostRates)
SEND: Final = PeerCall("host.load.send", SendRequest, HostRates)

Asked = TypeVar("Asked", bound=Request)


class HostLoads:
    """Each method raises NovaCronError, and LeftOutError for a node of an earlier release."""

    def __init__(self, host: Host, context: NodeContext, network: Network | None) -> None:
        self._pools = host.pools
        self._power = host.power
        self._own = context.own
        self._peers = context.peers
        self._network = network
        self._turn = trio.Lock()
        """A cancelled test's loads may still run, and would falsify those of the next."""
        COMPUTE.serve(context.peers, self._in_turn(self._compute))
        DISK.serve(context.peers, self._in_turn(self._use_pool))
        RECEIVE.serve(context.peers, self._in_turn(self._receive))
        SEND.serve(context.peers, self._in_turn(self._send))

    async def compute(self, host: HostStatus) -> HostRates:
        """Run one round of the loads on the CPU and on memory."""
        return await self._ask(host, COMPUTE, self._compute, Request())

    async def disk(self, host: HostStatus, pool: str, vm: str) -> HostRates:
        """Run all rounds of the loads on a disk, in scratch space of *pool*."""
        return await self._ask(host, DISK, self._use_pool, DiskRequest(pool=pool, vm=vm))

    async def network(self, sender: HostStatus, receiver: HostStatus) -> HostRates:
        """Run one round between the first addresses of two hosts, or over the loopback of one."""
        return await self._ask(receiver, RECEIVE, self._receive, ReceiveRequest(sender=sender.id))

    async def _ask(
        self,
        host: HostStatus,
        call: PeerCall[Asked, HostRates],
        work: Callable[[str, Asked], Awaitable[HostRates]],
        request: Asked,
    ) -> HostRates:
        if host.id == self._own.id:
            return await self._in_turn(work)(host.id, request)
        try:
            return await call.call(self._peers, host.id, request, timeout_seconds=CALL_SECONDS)
        except UnknownRequestError:
            raise LeftOutError(
                "node.older",
                f"{host.name} runs an earlier release, which cannot measure its host",
                f"upgrade {host.name}",
            ) from None

    def _in_turn(
        self, work: Callable[[str, Asked], Awaitable[HostRates]]
    ) -> Callable[[str, Asked], Awaitable[HostRates]]:
        async def serve(caller: str, request: Asked) -> HostRates:
            if request.version != loads.VERSION:
                return HostRates(why_none=f"{self._own.name} has the loads of another release")
            with trio.move_on_after(WORK_SECONDS):
                try:
                    async with self._turn:
                        return await work(caller, request)
                except (LoadError, VmCapacityError) as exc:
                    return HostRates(why_none=f"{exc.what}: {exc.why}", remedy=exc.remedy)
            return HostRates(why_none=f"the host's loads took over {WORK_SECONDS:g} s")

        return serve

    async def _compute(self, caller: str, request: Request) -> HostRates:
        rates: dict[str, list[float]] = {
            load: [await load_program.rate(loads.compute_arguments(load))]
            for load in get_args(ComputeLoad)
        }
        setting = "[never]"
        with contextlib.suppress(OSError):
            setting = await trio.Path(HUGE_PAGES).read_text()
        return HostRates(rates=rates, has_huge_pages="[never]" not in setting)

    async def _use_pool(self, caller: str, request: DiskRequest) -> HostRates:
        rates: dict[str, list[float]] = {load: [] for load in get_args(DiskLoad)}
        async with driver_for(self._pools, request.pool).scratch(loads.AREA_BYTES) as path:
            if path is None:
                return HostRates(why_none=NO_DEVICE, remedy=NO_DEVICE_REMEDY)
            await load_program.run(loads.fill_arguments(str(path)))
            for load in get_args(DiskLoad) * loads.ROUNDS:
                rates[load].append(await load_program.rate(loads.disk_arguments(load, str(path))))
            is_file = await run_or_abandon(presence.is_file, path)
        return HostRates(rates=rates, is_cached=is_file and await self._is_cached(request.vm))

    async def _is_cached(self, vm: str) -> bool:
        """Ask the running QEMU, since a setting such as ``auto`` does not tell."""
        for guest in self._power.all_guests():
            if guest.name == vm:
                io = await guest.disk_io()
                return not (io.is_direct or io.aio)
        return False

    async def _receive(self, caller: str, request: ReceiveRequest) -> HostRates:
        if request.sender == self._own.id:
            async with load_program.sink(LOOPBACK) as port:
                return await _send_to(LOOPBACK, port)
        async with load_program.sink(await self._address_of(self._own.id, request.sender)) as port:
            try:
                return await SEND.call(
                    self._peers,
                    request.sender,
                    SendRequest(port=port),
                    timeout_seconds=CALL_SECONDS,
                )
            except UnknownRequestError:
                return HostRates(why_none="the sending node runs an earlier release")

    async def _send(self, caller: str, request: SendRequest) -> HostRates:
        return await _send_to(await self._address_of(caller, caller), request.port)

    async def _address_of(self, node: str, peer: str) -> str:
        """Return the IP address of *node*, which is this one or *peer*, on the first network."""
        host = ""
        if self._network is not None:
            path = self._network.paths.to(peer)[0]
            host = path.remote_host if node == peer else path.local_host
        with contextlib.suppress(OSError, UnicodeError):
            if host:
                found = await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
                return str(found[0][4][0])
        raise LoadError(
            "cannot measure the hosts' own link",
            why=f"{host} cannot be resolved" if host else "a node advertises no address",
            remedy="set network.advertise_address",
        )


async def _send_to(address: str, port: int) -> HostRates:
    try:
        rate = await load_program.rate(loads.send_arguments(address, port))
    except LoadError as exc:
        remedy = "if a firewall blocks the port, which is random, open TCP between the hosts for the test"
        return HostRates(why_none=f"between the hosts: {exc.why}", remedy=remedy)
    return HostRates(rates={"send": [rate]})
