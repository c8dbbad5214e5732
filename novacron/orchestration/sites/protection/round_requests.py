"""``site protect --now``: has the nodes of some VMs send a round before it is due."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.orchestration.frame.peer_calls import PeerCall, PeerMessage, ask_each
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.sites.pairing.errors import cause_of
from novacron.orchestration.sites.protection.records import PROTECTIONS
from novacron.orchestration.sites.protection.sender import Sender
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId

if TYPE_CHECKING:
    from novacron import responses
    from novacron.orchestration.nodes.vm_history.core import KnownVm

NODE_SECONDS: Final = hang_timeout(5.0)


class RoundRequest(PeerMessage):
    pairing: str
    vm_ids: tuple[VmId, ...]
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

        async def ask(node: str) -> Mapping[str, float]:
            request = RoundRequest(pairing=pairing, vm_ids=(*by_node[node],), protection=protection)
            if node == self._own.id:
                return (await self._request_here(request)).times
            return (await SEND.call(self._peers, node, request, timeout_seconds=NODE_SECONDS)).times

        taken, failures = await ask_each(by_node, ask)
        times = {id: at for of_node in taken.values() for id, at in of_node.items()}
        faults = {node: cause_of(error) for node, error in failures.items()}

        def why_not(vm: KnownVm) -> str:
            why = faults.get(vm.node, "the VM is migrating, or runs elsewhere")
            return "" if vm.id in times else f"its node {vm.node_name} sends no round now: {why}"

        return [
            {"name": vm.name, "id": vm.id, "requested_at": times.get(vm.id), "why": why_not(vm)}
            for vm in sorted(vms, key=lambda vm: vm.name)
        ]

    async def _request_here(self, request: RoundRequest) -> RequestTimes:
        # The read brings this node's view up to date.
        await (await self._cluster.start()).read(PROTECTIONS, request.protection)
        times = {id: self._sender.request_round(request.pairing, id) for id in request.vm_ids}
        return RequestTimes(times={id: at for id, at in times.items() if at is not None})
