"""Decides whether a call can be meant for another node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.orchestration.host.vm_references import matching_vms
from novacron.orchestration.nodes.component import Nodes

if TYPE_CHECKING:
    from novacron.orchestration.component import Orchestration
    from novacron.orchestration.nodes.forwarder import Forwarder


async def forwarder_for(
    orchestration: Orchestration, request: object, node: str
) -> Forwarder | None:
    """Return the forwarder, or None for a call that is certainly this node's.

    While the component ``nodes`` is down, that includes calls about local VMs and tasks; the
    others raise VmUnavailableError instead of being answered "not found".
    """
    nodes, host = orchestration.feature(Nodes), orchestration.host
    if not node:
        vm, task = getattr(request, "vm", None), getattr(request, "task", None)
        if orchestration.context.is_standalone or not (vm or task or hasattr(request, "entry")):
            return None
        if not nodes.available and (
            matching_vms(host.inventory, vm) if vm else task and host.tasks.has(task)
        ):
            return None
    return (await nodes.use()).forwarder
