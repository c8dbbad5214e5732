"""Operations that say how the node is, and what it knows of its machine and its neighbours."""

from __future__ import annotations

import os
import platform
import time
from collections import Counter
from typing import TYPE_CHECKING, Any

import trio

from novacron import __version__
from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, operation
from novacron.component import (
    Component,
    ComponentState,
    ComponentStatus,
    Health,
    HealthDepth,
    HealthState,
    JsonObject,
    NodeView,
    ObservableComponent,
)

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.boot.report_store import ReportStore
    from novacron.network import Network


class Status(Group):
    forgiving = True

    @operation("status", "GET /status", action="status.read", answer="NodeStatus", gathered=True)
    async def status(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The node: identity, state, addresses, what is degraded and why, warnings, how many virtual
        machines it has in which state and what they run on."""
        found = node_status(self._services.node, self._services.identity.node_id)
        orchestration = self._services.orchestration
        if orchestration is not None and orchestration.available:
            found["vms"] = orchestration.overview()
        return found

    @operation("version", "GET /version", action="status.read", answer="Version")
    async def version(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The release that runs, and on what."""
        return {
            "version": __version__,
            "python": platform.python_version(),
            "api": "v1",
            "node_id": self._services.identity.node_id,
        }

    @operation("whoami", "GET /whoami", action="access.read", answer="CallerView")
    async def whoami(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The caller as the node knows it: by token or certificate, its role, and what it is narrowed
        to."""
        principal = caller.principal
        return {
            "kind": principal.kind,
            "name": principal.name,
            "role": principal.role.value,
            "resources": list(principal.resources),
        }

    @operation("health", "GET /health", action="health.read", answer="NodeHealth")
    async def health(self, caller: Caller, request: requests.Health) -> JsonObject:
        """Health of every component, and of the node as its worst. Shallow answers at once and may
        be 5 s old; deep may take 1 s, full 5 s."""
        found = await self._services.node.health(HealthDepth[request.depth.upper()])
        return {
            "state": overall_health([health.state for health in found.values()]).value,
            "depth": request.depth,
            "components": {name: health_view(health) for name, health in found.items()},
        }

    @operation(
        "component.list",
        "GET /components",
        action="components.read",
        answer="ComponentList",
        gathered=True,
    )
    async def components(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every component: state, health, dependencies, attempts, the last failure."""
        return {
            "components": [component_view(status) for status in self._services.node.components()]
        }

    @operation(
        "component.read", "GET /components/{name}", action="components.read", answer="ComponentView"
    )
    async def component(self, caller: Caller, request: requests.OfComponent) -> JsonObject:
        """One component, with its figures where it has any."""
        status = self._services.node.component(request.name)
        return component_view(status, self._component(request.name))

    @operation("boot.read", "GET /boot", answer="BootReport", gathered=True)
    async def boot(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The report of this boot: phases, components, attempts, checkpoints, critical path."""
        return self._services.node.report()

    @operation(
        "boot.list", "GET /boot/reports", action="boot.read", answer="BootList", gathered=True
    )
    async def boots(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The boots whose reports are kept, newest first."""
        reports, problems = await trio.to_thread.run_sync(self._reports().newest)
        return {
            "reports": [report_summary(report.data) for report in reports],
            "unreadable": [str(problem) for problem in problems],
        }

    @operation(
        "boot.report",
        "GET /boot/reports/{boot_id}",
        action="boot.read",
        answer="BootReport",
        gathered=True,
    )
    async def kept_boot(self, caller: Caller, request: requests.OfBoot) -> JsonObject:
        """A kept boot report, by its boot id or the first four or more characters of one."""
        report = await trio.to_thread.run_sync(self._reports().find, request.boot_id)
        return report.data

    @operation(
        "configuration.list",
        "GET /configuration",
        action="configuration.read",
        answer="ConfigurationView",
    )
    async def configuration(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every key's value, without secrets; where they came from, and their digest."""
        loaded = self._services.configuration.loaded
        return {
            "digest": loaded.digest,
            "files": [str(path) for path in loaded.files],
            "values": loaded.redacted(),
        }

    @operation("configuration.read", "GET /configuration/{key}", answer="KeyView")
    async def key(self, caller: Caller, request: requests.OfKey) -> JsonObject:
        """One key: value, default, source, meaning, what is accepted."""
        return self._services.configuration.loaded.explain(request.key)._asdict()

    @operation("environment.read", "GET /environment", answer="Facts")
    async def environment(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """What is known about the machine, one fact a probe."""
        return {"facts": _plain(self._services.environment.facts())}

    @operation("environment.refresh", "POST /environment/refresh", answer="Facts")
    async def refresh(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Ask the machine again, and answer with the new facts."""
        await self._services.environment.refresh()
        return {"facts": _plain(self._services.environment.facts())}

    @operation("peer.list", "GET /peers", action="peers.read", answer="PeerList")
    async def peers(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Sessions with other nodes, their measured links, and the configured seeds."""
        figures = self._network("peers").statistics()
        return {"peers": figures["peers"], "seeds": figures["seeds"]}

    @operation("node.list", "GET /nodes", action="peers.read", answer="NodeList")
    async def nodes(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every node of the cluster that this one knows, itself first: name, id, where it listens, and how
        long ago any node had a session with it."""
        return {"nodes": self._network("nodes").nodes()}

    @operation("mode.read", "GET /mode", answer="ModeReport")
    async def mode(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The network mode of the node, whether it was measured or forced, and why; each path with
        what was measured of it and the score of each mode; the latest switches. What was not measured
        is null."""
        return self._services.environment.mode_report()

    def _reports(self) -> ReportStore:
        from novacron.boot.report_store import ReportStore  # No boot needs it before READY.

        return ReportStore(self._services.directory)

    def _network(self, what: str) -> Network:
        network = self._services.network
        if network is None:
            raise NotHereError(f"there are no {what}", why="this node runs without the network")
        return network

    def _component(self, name: str) -> Component | None:
        services = self._services
        known: tuple[Component | None, ...] = (
            services.security,
            services.database,
            services.cache,
            services.network,
            services.trust,
            services.dwcp,
            services.environment,
            services.api,
        )
        return next((c for c in known if c is not None and c.name == name), None)


def _plain(facts: Any) -> JsonObject:
    return {
        name: fact.as_json() if hasattr(fact, "as_json") else fact for name, fact in facts.items()
    }


_SERVING = (ComponentState.READY, ComponentState.DEGRADED)

# Worst first: a node is as healthy as its worst component.
_WORST = (
    HealthState.UNHEALTHY,
    HealthState.DEGRADED,
    HealthState.UNKNOWN,
    HealthState.HEALTHY,
)


def node_status(node: NodeView, node_id: str) -> JsonObject:
    components = node.components()
    return {
        "node_id": node_id,
        "boot_id": node.boot_id,
        "version": __version__,
        "pid": os.getpid(),
        "state": node.state.value,
        "started": node.started_at,
        "uptime_seconds": max(0.0, time.time() - node.started_at),
        "ready_seconds": node.ready_seconds,
        "addresses": node.addresses,
        "degraded": list(node.degraded()),
        "warnings": list(node.warnings()),
        "components": dict(Counter(c.state.value for c in components)),
    }


def component_view(status: ComponentStatus, component: Component | None = None) -> JsonObject:
    """*component*: its figures are added where it offers any."""
    view: JsonObject = {
        "name": status.name,
        "phase": status.phase.value,
        "criticality": status.criticality.value,
        "state": status.state.value,
        "health": health_view(_health(status)),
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


def health_view(health: Health) -> JsonObject:
    return {
        "state": health.state.value,
        "message": health.message,
        "details": dict(health.details),
    }


def overall_health(states: list[HealthState]) -> HealthState:
    return next((state for state in _WORST if state in states), HealthState.UNKNOWN)


def report_summary(report: JsonObject) -> JsonObject:
    """One line of the list of kept boot reports."""
    return {key: report.get(key) for key in ("boot_id", "started", "state", "seconds")} | {
        "degraded": [entry["name"] for entry in report.get("degraded", ())],
        "failure": (report.get("failure") or {}).get("component"),
    }


def _health(status: ComponentStatus) -> Health:
    """The health to show. A component that does not serve is not checked: its failure is shown."""
    failure = status.failure
    if failure is None or status.state in _SERVING or status.health.state is HealthState.UNHEALTHY:
        return status.health
    why = failure.get("why")
    message = f"{failure['what']}: {why}" if why else str(failure["what"])
    return Health(HealthState.UNHEALTHY, message)
