"""Operations that switch the whole cluster off."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, operation
from novacron.orchestration.nodes.shutdown.component import ClusterShutdown

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.orchestration.nodes.shutdown.requests import ShutDownCluster


class Shutdown(Group):
    orchestrated = True

    @operation("cluster.shutdown", "POST /cluster/shutdown")
    @closed()
    async def shut_down(self, caller: Caller, request: ShutDownCluster) -> responses.TaskStarted:
        """Shut down all guests in their order, then stop all nodes, this one last.

        The task's result has `vms`, each with `name`, `node`, `result` and `why`; `nodes`, which
        have stopped; `unreachable`, which were left out; and `failed`, a line for each guest or
        node that did not stop. If a VM's result is `still_running`, no node has stopped.
        This node stops two seconds after the task has ended.
        """
        coordinator = (await self._use(ClusterShutdown)).coordinator
        return self._task_response(await coordinator.submit(request, str(caller)))

    @operation(
        "cluster.shutdown.plan",
        "POST /cluster/shutdown/plan",
        action="cluster.shutdown",
        dry_run="always",
    )
    @closed()
    async def plan(self, caller: Caller, request: Nothing) -> responses.ShutdownPlan:
        """Show in which order the guests would shut down. Changes nothing."""
        return await (await self._use(ClusterShutdown)).coordinator.plan()

    @operation(
        "cluster.shutdown.cancel", "POST /cluster/shutdown/cancel", action="cluster.shutdown"
    )
    @closed()
    async def cancel(self, caller: Caller, request: Nothing) -> responses.CancelledShutdown:
        """End a shutdown of the cluster: every node that still runs starts its VMs again."""
        return await (await self._use(ClusterShutdown)).coordinator.cancel()
