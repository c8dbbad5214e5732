"""Operations on the alerts that a node evaluates itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, closed, members, operation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.requests import Nothing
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

    @operation("alert.test", "POST /alerts/test")
    @closed()
    async def test(self, caller: Caller, request: Nothing) -> responses.AlertDelivery:
        """Send a test alert to each configured receiver and report the results."""
        return await (await self._require_alerting_service()).test(str(caller))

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
