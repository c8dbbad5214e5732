"""Operations that show the events, alerts and audit records of all nodes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.alerts import Alerts
from novacron.api.operations.operation import (
    Group,
    closed,
    members,
    operation,
    wait_for_orchestration,
)
from novacron.api.operations.trust import Trust
from novacron.tasks.visibility import event_filter

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.cluster_reader import ClusterReader
    from novacron.api.operations.requests import ReadCluster, ReadClusterAudit
    from novacron.orchestration.frame.requests import ReadClusterEvents, ReadEvents


class ClusterActivity(Group):
    @operation("cluster.event.list", "GET /cluster/events", action="vm.read", lasts="wait")
    @members("name:event kind node cursor limit wait", shows="events")
    async def list_events(
        self, caller: Caller, request: ReadClusterEvents
    ) -> responses.ClusterEvents:
        """List the events of all nodes, oldest first.

        To get later events, pass the response's `cursor` to any node. With `wait`, the request
        blocks until an event occurs.
        """

        async def read_local_events(caller: Caller, request: ReadEvents) -> responses.EventList:
            await wait_for_orchestration(self._services)
            events = self._host.events
            return await events.read(
                request.after, request.wait, request.kind, request.name, event_filter(caller.scope)
            )

        reader = await self._open_cluster_reader(caller, request.node)
        return await reader.read_merged_events(request, read_local_events)

    @operation("cluster.alert.list", "GET /cluster/alerts", action="alert.read")
    @members("node", shows="alerts")
    async def list_alerts(self, caller: Caller, request: ReadCluster) -> responses.ClusterAlerts:
        """List the firing and pending alerts of all nodes, and the state of their receivers."""
        reader = await self._open_cluster_reader(caller, request.node)
        return await reader.read_merged_alerts(Alerts(self._services).list_alerts)

    @operation("cluster.audit.list", "GET /cluster/audit", action="audit.read")
    @closed()
    async def list_audit_records(
        self, caller: Caller, request: ReadClusterAudit
    ) -> responses.ClusterAudit:
        """List the audit records of all nodes, newest first.

        While `more` is true, pass the response's `cursor` to any node to get older records.
        """
        reader = await self._open_cluster_reader(caller, request.node)
        return await reader.read_merged_audit_log(request, Trust(self._services).list_audit_records)

    async def _open_cluster_reader(self, caller: Caller, only: str | None) -> ClusterReader:
        """Return a reader of the events, alerts and audit logs of all nodes, or of the node *only*."""
        from novacron.api.operations.cluster_reader import ClusterReader

        return await ClusterReader.open(self._services, caller, only)
