"""Operations that say how the node is, and what it knows of its machine and its neighbours."""

from __future__ import annotations

import platform
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from novacron import __version__
from novacron.api.errors import NotHereError
from novacron.api.operations.operation import Group, Operation
from novacron.api.views import (
    component_view,
    health_view,
    node_status,
    overall_health,
    report_summary,
)
from novacron.component import Component, HealthDepth, JsonObject

if TYPE_CHECKING:
    from novacron.api.operations import requests
    from novacron.api.operations.caller import Caller
    from novacron.network import Network


class Status(Group):
    async def status(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The node: identity, state, addresses, what is degraded and why, warnings, how many virtual
        machines it has in which state and what they run on."""
        found = node_status(self._services.node, self._services.identity.node_id)
        orchestration = self._services.orchestration
        if orchestration is not None and orchestration.available:
            found["vms"] = orchestration.overview()
        return found

    async def version(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The release that runs, and on what."""
        return {
            "version": __version__,
            "python": platform.python_version(),
            "api": "v1",
            "node_id": self._services.identity.node_id,
        }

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

    async def health(self, caller: Caller, request: requests.Health) -> JsonObject:
        """Health of every component, and of the node as its worst. Shallow answers at once and may
        be 5 s old; deep may take 1 s, full 5 s."""
        found = await self._services.node.health(HealthDepth[request.depth.upper()])
        return {
            "state": overall_health([health.state for health in found.values()]).value,
            "depth": request.depth,
            "components": {name: health_view(health) for name, health in found.items()},
        }

    async def components(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every component: state, health, dependencies, attempts, the last failure."""
        return {
            "components": [component_view(status) for status in self._services.node.components()]
        }

    async def component(self, caller: Caller, request: requests.OfComponent) -> JsonObject:
        """One component, with its figures where it has any."""
        status = self._services.node.component(request.name)
        return component_view(status, self._component(request.name))

    async def boot(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The report of this boot: phases, components, attempts, checkpoints, critical path."""
        return self._services.node.report()

    async def boots(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The boots whose reports are kept, newest first."""
        reports, problems = await trio.to_thread.run_sync(self._services.reports.newest)
        return {
            "reports": [report_summary(report.data) for report in reports],
            "unreadable": [str(problem) for problem in problems],
        }

    async def kept_boot(self, caller: Caller, request: requests.OfBoot) -> JsonObject:
        """A kept boot report, by its boot id or the first four or more characters of one."""
        report = await trio.to_thread.run_sync(self._services.reports.find, request.boot_id)
        return report.data

    async def configuration(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every key's value, without secrets; where they came from, and their digest."""
        loaded = self._services.configuration
        return {
            "digest": loaded.digest,
            "files": [str(path) for path in loaded.files],
            "values": loaded.redacted(),
        }

    async def key(self, caller: Caller, request: requests.OfKey) -> JsonObject:
        """One key: value, default, source, meaning, what is accepted."""
        return asdict(self._services.configuration.explain(request.key))

    async def environment(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """What is known about the machine, one fact a probe."""
        return {"facts": _plain(self._services.environment.facts())}

    async def refresh(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Ask the machine again, and answer with the new facts."""
        await self._services.environment.refresh()
        return {"facts": _plain(self._services.environment.facts())}

    async def mode(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """The network mode of the node, whether it was measured or forced, and why; each path with
        what was measured of it and the score of each mode; the latest switches. What was not measured
        is null."""
        return self._services.environment.mode_report()

    async def peers(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Sessions with other nodes, their measured links, and the configured seeds."""
        figures = self._network("peers").statistics()
        return {"peers": figures["peers"], "seeds": figures["seeds"]}

    async def nodes(self, caller: Caller, request: requests.Nothing) -> JsonObject:
        """Every node of the cluster that this one knows, itself first: name, id, where it listens, and how
        long ago any node had a session with it."""
        return {"nodes": self._network("nodes").nodes()}

    def table(self) -> tuple[Operation, ...]:
        row = partial(Operation, forgiving=True)
        report = "BootReport"
        return (
            row("status", "status.read", "GET", "/status", self.status, answer="NodeStatus"),
            row("version", "status.read", "GET", "/version", self.version, answer="Version"),
            row("whoami", "access.read", "GET", "/whoami", self.whoami, answer="CallerView"),
            row("health", "health.read", "GET", "/health", self.health, "Health", "NodeHealth"),
            row(
                "component.list",
                "components.read",
                "GET",
                "/components",
                self.components,
                answer="ComponentList",
            ),
            row(
                "component.read",
                "components.read",
                "GET",
                "/components/{name}",
                self.component,
                "OfComponent",
                "ComponentView",
            ),
            row("boot.read", "boot.read", "GET", "/boot", self.boot, answer=report),
            row("boot.list", "boot.read", "GET", "/boot/reports", self.boots, answer="BootList"),
            row(
                "boot.report",
                "boot.read",
                "GET",
                "/boot/reports/{boot_id}",
                self.kept_boot,
                "OfBoot",
                report,
            ),
            row(
                "configuration.list",
                "configuration.read",
                "GET",
                "/configuration",
                self.configuration,
                answer="ConfigurationView",
            ),
            row(
                "configuration.read",
                "configuration.read",
                "GET",
                "/configuration/{key}",
                self.key,
                "OfKey",
                "KeyView",
            ),
            row(
                "environment.read",
                "environment.read",
                "GET",
                "/environment",
                self.environment,
                answer="Facts",
            ),
            row(
                "environment.refresh",
                "environment.refresh",
                "POST",
                "/environment/refresh",
                self.refresh,
                answer="Facts",
            ),
            row("peer.list", "peers.read", "GET", "/peers", self.peers, answer="PeerList"),
            row("node.list", "peers.read", "GET", "/nodes", self.nodes, answer="NodeList"),
            row("mode.read", "mode.read", "GET", "/mode", self.mode, answer="ModeReport"),
        )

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
