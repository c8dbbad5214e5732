"""Operations on the alerts that a node evaluates itself, and on the cluster's receivers."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, closed, members, operation
from novacron.orchestration.frame.cluster_records import ClusterRecords

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
    from novacron.monitoring.alerts.receiver_store import ReceiverStore
    from novacron.monitoring.alerts.requests import AddAlertReceiver, OfAlertReceiver
    from novacron.monitoring.alerts.service import Alerting


class Alerts(Group):
    @operation("alert.list", "GET /alerts", action="alert.read", gathered=True)
    @members(shows="alerts")
    async def list_alerts(self, caller: Caller, request: Nothing) -> responses.AlertList:
        """List this node's firing and pending alerts, and their delivery status."""
        return await (await self._require_alerting_service()).view()

    @operation("alert.rules", "GET /alerts/rules", action="alert.read")
    @closed()
    async def list_rules(self, caller: Caller, request: Nothing) -> responses.AlertRuleList:
        """List the alert rules that this node evaluates."""
        return (await self._require_alerting_service()).rules()

    @operation("alert.test", "POST /alerts/test", orchestrated=True)
    @closed()
    async def test(self, caller: Caller, request: Nothing) -> responses.AlertDelivery:
        """Send a test alert to each configured receiver and report the results."""
        return await (await self._require_alerting_service()).test(str(caller))

    @operation("alert.receiver.list", "GET /alerts/receivers", action="alert.read")
    @closed()
    async def list_receivers(
        self, caller: Caller, request: Nothing
    ) -> responses.StoredAlertReceiverList:
        """List the cluster's alert receivers, without their secrets."""
        return await self._receiver_store().list()

    @operation("alert.receiver.read", "GET /alerts/receivers/{receiver}", action="alert.read")
    @closed()
    async def view_receiver(
        self, caller: Caller, request: OfAlertReceiver
    ) -> responses.StoredAlertReceiver:
        """Get one alert receiver, without its secrets."""
        return await self._receiver_store().view(request.receiver)

    @operation("alert.receiver.add", "POST /alerts/receivers", creates=True)
    @closed()
    async def add_receiver(
        self, caller: Caller, request: AddAlertReceiver
    ) -> responses.StoredAlertReceiver:
        """Add a receiver to which every node sends its alerts, or replace the one with that name.
        It is stored encrypted. No field is read as a reference to a file. Every node then connects
        to it, but sends no alert."""
        added = await self._receiver_store().add(request)
        caller.facts.update(name=added["name"], kind=added["kind"], server=added["server"])
        if (monitoring := self._services.monitoring) is not None:
            added["warnings"] = await monitoring.try_receiver(added["name"])
        return added

    @operation("alert.receiver.remove", "DELETE /alerts/receivers/{receiver}")
    @closed()
    async def remove_receiver(self, caller: Caller, request: OfAlertReceiver) -> responses.Deleted:
        """Remove an alert receiver and its secrets from the cluster."""
        return await self._receiver_store().remove(request.receiver)

    def _receiver_store(self) -> ReceiverStore:
        """Return the cluster's receivers, which a node with disabled alerts can change too."""
        from novacron.monitoring.alerts.receiver_store import ReceiverStore

        return ReceiverStore(ClusterRecords(self._services.state))

    async def _require_alerting_service(self) -> Alerting:
        monitoring = self._services.monitoring
        found = await monitoring.alerting() if monitoring is not None else None
        if found is None:
            raise NotHereError(
                "alerting is not available on this node",
                why="alerting is disabled, or the monitoring component is not running",
                remedy="check `novacron components` and the configuration",
                key="monitoring.alerts.enabled",
            )
        return found
