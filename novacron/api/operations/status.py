"""Operations that report the status of the node, its host and its peers."""

from __future__ import annotations

import os
import platform
from collections import Counter
from typing import TYPE_CHECKING, Any

import trio

from novacron import __version__
from novacron.api.errors import NotHereError
from novacron.api.operations.api_addresses import list_api_addresses
from novacron.api.operations.operation import Group, closed, members, operation
from novacron.boot.report import BootReport
from novacron.boot.report_store import ReportStore
from novacron.component import (
    Component,
    ComponentState,
    ComponentStatus,
    Health,
    HealthDepth,
    HealthState,
    NodeView,
    ObservableComponent,
)
from novacron.environment.host_boot import host_boot_id, host_uptime_seconds
from novacron.environment.host_files import HostFiles
from novacron.orchestration.feature import Feature
from novacron.orchestration.fence.component import Fencing
from novacron.orchestration.vms.component import Vms
from novacron.pacing import clock
from novacron.security.access.resources import projects_in

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.network import Network


class Status(Group):
    forgiving = True

    @operation("status", "GET /status", action="status.read", gathered=True)
    @members(shows="status")
    async def status(self, caller: Caller, request: requests.Nothing) -> responses.NodeStatus:
        """Get the node's id, state, addresses, degraded components, warnings and VM counts."""
        found = node_status_to_json(self._services.node, self._services.identity.node_id)
        found["host_boot_id"] = host_boot_id(HostFiles())
        found["host_uptime_seconds"] = host_uptime_seconds(HostFiles())
        orchestration = self._services.orchestration
        if orchestration is not None and orchestration.available:
            vms, fencing = orchestration.feature(Vms).loaded, orchestration.feature(Fencing).loaded
            limits = fencing.fencing_limits() if fencing else {}
            found["vms"] = vms.vms.overview() | limits if vms and orchestration.is_open else None
        return found

    @operation("condition.read", "GET /condition", action="vm.read", gathered=True)
    @closed()
    async def condition(self, caller: Caller, request: requests.Nothing) -> responses.NodeCondition:
        """Check whether anything is wrong with the node's storage, quorum, VMs, components or
        alerts. Get one verdict, its reasons, and the space of the data directory and each pool."""
        from novacron.api.operations.condition import check_condition

        return await check_condition(self._services)

    @operation("version", "GET /version", action="status.read")
    @members(shows="all")
    async def version(self, caller: Caller, request: requests.Nothing) -> responses.Version:
        """Get the NovaCron, Python and API versions of the node."""
        return {
            "version": __version__,
            "python": platform.python_version(),
            "api": "v1",
            "node_id": self._services.identity.node_id,
        }

    @operation("whoami", "GET /whoami", action="access.read")
    @members(shows="all")
    async def whoami(self, caller: Caller, request: requests.Nothing) -> responses.CallerView:
        """Get the caller's identity (token, user or certificate), role, resource restrictions and
        projects."""
        principal = caller.principal
        found: responses.CallerView = {
            "kind": principal.kind,
            "name": principal.name,
            "role": principal.role.value,
            "resources": list(principal.resources),
        }
        if caller.person is not None:
            return caller.person.describe(found)
        if names := projects_in(principal.resources):
            found["projects"] = [{"project": name, "role": found["role"]} for name in names]
        return found

    @operation("health", "GET /health", action="health.read")
    @closed()
    async def health(self, caller: Caller, request: requests.Health) -> responses.NodeHealth:
        """Get the health of every component, and the worst of them as the node's health. A shallow
        check returns at once and may be 5 s old; deep may take 1 s, full 5 s."""
        found = await self._services.node.health(HealthDepth[request.depth.upper()])
        return {
            "state": worst_health_state([health.state for health in found.values()]).value,
            "depth": request.depth,
            "components": {name: health_to_json(health) for name, health in found.items()},
        }

    @operation("component.list", "GET /components", action="components.read", gathered=True)
    @closed()
    async def list_components(
        self, caller: Caller, request: requests.Nothing
    ) -> responses.ComponentList:
        """List all components with their state, health, dependencies, attempts, last failure,
        and the last run and error of each background loop."""
        return {
            "components": [self._view_with_loops(one) for one in self._services.node.components()]
        }

    @operation("component.read", "GET /components/{name}", action="components.read")
    @closed()
    async def component(
        self, caller: Caller, request: requests.OfComponent
    ) -> responses.ComponentView:
        """Get one component, with its statistics if it has any."""
        status = self._services.node.component(request.name)
        return self._view_with_loops(status, self._find_component_by_name(request.name))

    @operation("boot.read", "GET /boot", gathered=True)
    @closed()
    async def boot(self, caller: Caller, request: requests.Nothing) -> responses.BootReport:
        """Get this boot's report: phases, components, attempts, checkpoints and critical path."""
        return BootReport(self._services.node.report()).view()

    @operation("boot.list", "GET /boot/reports", action="boot.read", gathered=True)
    @closed()
    async def list_boots(self, caller: Caller, request: requests.Nothing) -> responses.BootList:
        """List the stored boot reports, newest first."""
        reports, problems = await trio.to_thread.run_sync(self._open_boot_reports().newest)
        return {
            "reports": [report.summary() for report in reports],
            "unreadable": [str(problem) for problem in problems],
        }

    @operation("boot.report", "GET /boot/reports/{boot_id}", action="boot.read", gathered=True)
    @closed()
    async def stored_boot(self, caller: Caller, request: requests.OfBoot) -> responses.BootReport:
        """Get a stored boot report by its boot id, or a prefix of at least four characters."""
        report = await trio.to_thread.run_sync(self._open_boot_reports().find, request.boot_id)
        return report.view()

    @operation("configuration.list", "GET /configuration", action="configuration.read")
    @closed()
    async def configuration(
        self, caller: Caller, request: requests.Nothing
    ) -> responses.ConfigurationView:
        """Get all configuration values except secrets, with their source files and digest."""
        loaded = self._services.configuration.loaded
        return {
            "digest": loaded.digest,
            "files": [str(path) for path in loaded.files],
            "values": loaded.redacted(),
        }

    @operation("configuration.read", "GET /configuration/{key}")
    @closed()
    async def key(self, caller: Caller, request: requests.OfKey) -> responses.KeyView:
        """Get one configuration key: value, default, source, meaning and accepted values."""
        found = self._services.configuration.loaded.explain(request.key)
        return {
            "key": found.key,
            "value": found.value,
            "default": found.default,
            "source": found.source,
            "meaning": found.meaning,
            "accepted": found.accepted,
            "reloadable": found.reloadable,
            "environment": found.environment,
        }

    @operation("environment.read", "GET /environment")
    @closed()
    async def environment(self, caller: Caller, request: requests.Nothing) -> responses.Facts:
        """Get the detected facts about the host, one per probe."""
        return {"facts": dict(self._services.environment.facts())}

    @operation("environment.refresh", "POST /environment/refresh")
    @closed()
    async def refresh(self, caller: Caller, request: requests.Nothing) -> responses.Facts:
        """Probe the host again and return the new facts."""
        await self._services.environment.refresh()
        return {"facts": dict(self._services.environment.facts())}

    @operation("peer.list", "GET /peers", action="peers.read")
    @closed()
    async def list_peers(self, caller: Caller, request: requests.Nothing) -> responses.PeerList:
        """List the peer sessions with their link measurements, and the configured seeds."""
        return self._require_network_component("peers").describe_peers()

    @operation("node.list", "GET /nodes", action="peers.read")
    @members(shows="all")
    async def list_nodes(self, caller: Caller, request: requests.Nothing) -> responses.NodeList:
        """List the known nodes, this one first, with name, id, address and time since last seen."""
        return {"nodes": self._require_network_component("nodes").nodes()}

    @operation(
        "cluster.api_addresses", "GET /cluster/api-addresses", action="peers.read", gathered=True
    )
    @members(shows="all")
    async def api_addresses(
        self, caller: Caller, request: requests.Nothing
    ) -> responses.ApiAddresses:
        """List where each node's API listens, so that a client can continue if its node fails.

        A node that gets the call through `/nodes/{node}/` lists only itself.
        """
        rows = self._require_network_component("nodes").nodes()
        return {"nodes": await list_api_addresses(self._services, rows, caller, request)}

    @operation("mode.read", "GET /mode")
    @closed()
    async def mode(self, caller: Caller, request: requests.Nothing) -> responses.ModeReport:
        """Get the node's network mode, whether it was measured or forced, and why. Includes each
        path's measurements (null if missing) and mode scores, and recent switches."""
        return self._services.environment.mode_report()

    def _open_boot_reports(self) -> ReportStore:
        return ReportStore(self._services.directory)

    def _require_network_component(self, what: str) -> Network:
        network = self._services.network
        if network is None:
            raise NotHereError(f"cannot list {what}", why="the network component is disabled")
        return network

    def _features(self) -> dict[str, Feature[Any]]:
        orchestration = self._services.orchestration
        features = orchestration.features.values() if orchestration else ()
        return {one.name: one for one in features if isinstance(one, Feature)}

    def _view_with_loops(
        self, status: ComponentStatus, component: Component | None = None
    ) -> responses.ComponentView:
        feature = self._features().get(status.name)
        return {**component_view(status, component), "loops": feature.loops() if feature else []}

    def _find_component_by_name(self, name: str) -> Component | None:
        services = self._services
        known: tuple[Component | None, ...] = (
            services.security,
            services.database,
            services.cache,
            services.network,
            services.trust,
            services.dwcp,
            services.environment,
            services.resources,
            services.api,
            services.orchestration,
            self._features().get(name),
        )
        return next((c for c in known if c is not None and c.name == name), None)


_SERVING = (ComponentState.READY, ComponentState.DEGRADED)

_HEALTH_WORST_FIRST = (
    HealthState.UNHEALTHY,
    HealthState.DEGRADED,
    HealthState.UNKNOWN,
    HealthState.HEALTHY,
)


def node_status_to_json(node: NodeView, node_id: str) -> responses.NodeStatus:
    components = node.components()
    return {
        "node_id": node_id,
        "boot_id": node.boot_id,
        "version": __version__,
        "pid": os.getpid(),
        "state": node.state.value,
        "started": node.started_at,
        "uptime_seconds": max(0.0, clock.wall() - node.started_at),
        "ready_seconds": node.ready_seconds,
        "addresses": node.addresses,
        "degraded": list(node.degraded()),
        "warnings": list(node.warnings()),
        "components": dict(Counter(c.state.value for c in components)),
    }


def component_view(
    status: ComponentStatus, component: Component | None = None
) -> responses.ComponentView:
    """Return a component's status as JSON, with the statistics of *component* if it has any."""
    view: responses.ComponentView = {
        "name": status.name,
        "phase": status.phase.value,
        "criticality": status.criticality.value,
        "state": status.state.value,
        "health": health_to_json(_effective_health(status)),
        "requires": list(status.requires),
        "wants": list(status.wants),
        "attempts": status.attempts,
        "restorations": status.restorations,
        "start_seconds": status.start_seconds,
        "failure": status.failure,
    }
    if isinstance(component, ObservableComponent):
        view["figures"] = dict(component.statistics())
    return view


def health_to_json(health: Health) -> responses.HealthView:
    return {"state": health.state.value, "message": health.message, "details": dict(health.details)}


def worst_health_state(states: list[HealthState]) -> HealthState:
    return next((state for state in _HEALTH_WORST_FIRST if state in states), HealthState.UNKNOWN)


def _effective_health(status: ComponentStatus) -> Health:
    """Return a component's health, or its last failure if it is not running."""
    failure = status.failure
    if failure is None or status.state in _SERVING or status.health.state is HealthState.UNHEALTHY:
        return status.health
    why = failure.get("why")
    message = f"{failure['what']}: {why}" if why else str(failure["what"])
    return Health(HealthState.UNHEALTHY, message)
