"""Lets a host that has its pool back say that its writes for a VM have ended, which ends their copy."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.host import Host
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId
from novacron.vm.storage.drivers import driver_for

ASK_INTERVAL_SECONDS: Final = 1.0
RESPONSE_SECONDS: Final = hang_timeout(5.0)


class WritesRequest(PeerMessage):
    id: VmId
    pools: tuple[str, ...]


class WritesResponse(PeerMessage):
    have_ended: bool = False


WRITES_ENDED: Final = PeerCall("vm.writes_ended", WritesRequest, WritesResponse)


class FormerHostWrites:
    def __init__(self, host: Host, peers: Peers, own: str) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._power = host.power
        self._hypervisor = host.hypervisor
        self._peers = peers
        self._own = own
        WRITES_ENDED.serve(peers, self._serve)

    async def wait_ended(self, id: str, pools: Collection[str], nodes: Collection[str]) -> None:
        """Wait until all *nodes* have confirmed it, which one that is down or older never does."""
        request = WritesRequest(id=id, pools=tuple(pools))
        for node in nodes:
            while not await self._ask(node, request):  # noqa: ASYNC110 - another node's state
                await trio.sleep(ASK_INTERVAL_SECONDS)

    async def _ask(self, node: str, request: WritesRequest) -> bool:
        with contextlib.suppress(NovaCronError), trio.move_on_after(2 * RESPONSE_SECONDS):
            if node == self._own:
                return (await self._serve(node, request)).have_ended
            if any(one.id == node for one in self._peers.all_nodes()):
                return (await WRITES_ENDED.call(self._peers, node, request)).have_ended
        return False

    async def _serve(self, node: str, request: WritesRequest) -> WritesResponse:
        id = request.id
        if node != self._own and id in self._inventory.vms:
            return WritesResponse()
        with trio.move_on_after(RESPONSE_SECONDS):
            if self._power.state(id).has_qemu or await self._hypervisor.find_own(id) is not None:
                return WritesResponse()
            # An empty mount point would have no writes either.
            await self._pools.require_present(request.pools)
            for pool in request.pools:
                await driver_for(self._pools, pool).host_fence().wait_for_own_writes(id)
            return WritesResponse(have_ended=True)
        return WritesResponse()
