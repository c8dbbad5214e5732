"""``site protect --now``: has the nodes of some VMs send a round before it is due."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.peer_calls import PeerCall, PeerMessage
from novacron.orchestration.sites.pairing.errors import cause_of
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.orchestration.sites.protection.sender import Sender
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.identity.core import KnownVm

NODE_SECONDS: Final = hang_timeout(5.0)


class RoundRequest(PeerMessage):
    pairing: str
    vm_ids: tuple[str, ...]
    protection: str
    """The key of the protection that may just have been saved."""


class RequestTimes(PeerMessage):
    times: dict[str, float]
    """By VM id and that node's clock. It lacks the VMs of which the node sends no rounds."""


SEND: Final = PeerCall("copies.send", RoundRequest, RequestTimes)


class RoundRequests:
    def __init__(self, context: NodeContext, sender: Sender) -> None:
        self._own, self._peers, self._cluster = context.own, context.peers, context.cluster
        self._sender = sender
        SEND.serve(context.peers, lambda node, request: self._request_here(request))

    async def request(
        self, pairing: str, protection: str, vms: Sequence[KnownVm]
    ) -> list[responses.RequestedRound]:
        """Return for each VM when its node took the request, or why it did not."""
        by_node = defaultdict(list)
        for vm in vms:
            by_node[vm.node].append(vm.id)
        times: dict[str, float] = {}
        faults: dict[str, str] = {}

        async def ask(node: str) -> None:
            request = RoundRequest(pairing=pairing, vm_ids=(*by_node[node],), protection=protection)
            try:
                if node == self._own.id:
                    taken = await self._request_here(request)
                else:
                    taken = await SEND.call(
                        self._peers, node, request, timeout_seconds=NODE_SECONDS
                    )
                times.update(taken.times)
            except NovaCronError as exc:
                faults[node] = cause_of(exc)

        def why_not(vm: KnownVm) -> str:
            why = faults.get(vm.node, "the VM is migrating, or runs elsewhere")
            return "" if vm.id in times else f"its node {vm.node_name} sends no round now: {why}"

        async with trio.open_nursery() as nursery:
            for node in by_node:
                nursery.start_soon(ask, node)
        return [
            {"name": vm.name, "id": vm.id, "requested_at": times.get(vm.id), "why": why_not(vm)}
            for vm in sorted(vms, key=lambda vm: vm.name)
        ]

    async def _request_here(self, request: RoundRequest) -> RequestTimes:
        # The read brings this node's view up to date.
        await (await self._cluster.start()).read(PROTECTIONS, request.protection)
        times = {id: self._sender.request_round(request.pairing, id) for id in request.vm_ids}
        return RequestTimes(times={id: at for id, at in times.items() if at is not None})
