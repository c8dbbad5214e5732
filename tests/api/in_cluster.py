"""What a node's stand-in has to do with other nodes: the real code, on lines between stand-ins."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

from novacron.ml.engine import MlEngine
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.names import VmNameGuard
from novacron.orchestration.nodes.calls import HostQuery, HostReport
from novacron.orchestration.nodes.forwarder import Forwarder
from novacron.orchestration.nodes.names import VmNameRegistry
from novacron.orchestration.nodes.neighbours import Neighbours, matches_vm
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.peers import Node
from novacron.security import Principal
from tests.orchestration.twins import Line

TASK_ID = "c0ffee00-3c1d-4d5a-8a5e-6f2b7c8d9e0f"


class NetworkStandIn:
    name = "network"

    def __init__(self) -> None:
        self.retired: list[str] = []

    def statistics(self) -> Mapping[str, Any]:
        peer = {
            "node_id": "other",
            "address": "192.0.2.9:40000",
            "advertised": "192.0.2.9:7401",
            "role": "acceptor",
            "state": "open",
            "seconds": 12.5,
            "round_trip_seconds": 0.001,
            "round_trip_minimum_seconds": 0.001,
            "jitter_seconds": None,
            "loss": 0.0,
            "clock_offset_seconds": 0.0,
            "pings": 3,
        }
        return {"peers": [peer], "seeds": [], "sessions": 1}

    def nodes(self) -> list[dict[str, Any]]:
        own = {"node_id": "self", "name": "one", "address": "", "seen_seconds": 0.0}
        other = {
            "node_id": "other",
            "name": "two",
            "address": "192.0.2.9:7401",
            "seen_seconds": 1.5,
        }
        rows = [own | {"state": "this node"}, other | {"state": "connected"}]
        return [row for row in rows if row["node_id"] not in self.retired]

    async def find_witnesses(self, node_id: str) -> list[str]:
        return []

    async def remove_member(self, node_id: str) -> bool:
        self.retired.append(node_id)
        return True


class HostStandIn:
    def __init__(self, line: Line) -> None:
        self.line = line

    async def status(self) -> HostStatus:
        name, sees = self.line.name, self.line.round_trips()
        return HostStatus("self", name, "0.1.0", memory_limit_bytes=2**34, sees=sees)


class PlacingStandIn:
    """One other node, which would be better."""

    def __init__(self, orchestration: Any) -> None:
        self._orchestration = orchestration
        self.vms_named: list[bool] = []
        """Whether the caller named this node, of each machine that was created."""

    async def create(
        self, wanted: Any, caller: str, principal: Principal, *, here: bool
    ) -> dict[str, Any]:
        self.vms_named.append(here)
        task = await self._orchestration.vms.create(wanted, caller)
        return {"task": self._orchestration.tasks.view(task.id)}

    async def plan_new(self, wanted: Any, *, here: bool) -> dict[str, Any]:
        return self._placement(wanted.name)

    async def edit(self, wanted: Any) -> Any:
        return await self._orchestration.vms.edit(wanted)

    async def plan(self, wanted: Any) -> dict[str, Any]:
        await self._orchestration.vms.view(wanted.vm)
        return self._placement(wanted.vm)

    def _placement(self, name: str) -> dict[str, Any]:
        candidate = {"node": "two", "node_id": "other", "share": 0.5, "costs": {"fullness": 2.0}}
        unfit = {"node": "one", "node_id": "self", "why": "it is cordoned"}
        return {
            "vm": name,
            "node": "two",
            "decided_by": "room",
            "candidates": [candidate],
            "excluded": [unfit],
        }


class RebalancingStandIn:
    async def plan(self, wanted: Any, principal: Principal) -> dict[str, Any]:
        return {"moves": [], "refused": []}

    async def enqueue_rebalance(self, wanted: Any, caller: str, principal: Principal) -> Any:
        return SimpleNamespace(id=TASK_ID)


class LearningStandIn:
    """The real engine, with models that are never swapped."""

    async def engine(self) -> MlEngine:
        engine = MlEngine(Path("/nonexistent"), print, None)
        for served in engine.models:
            served.promote = served.rollback = AsyncMock()
            served.view = AsyncMock(return_value=await served.view())
        return engine

    async def train(self, arguments: Any, caller: str) -> Any:
        return SimpleNamespace(id=TASK_ID)


class StrandedStandIn:
    """No VM has lost its node, but any may be recovered."""

    async def find(self, reference: str, node: str, *, live_first: bool = True) -> None:
        return None

    async def view(self, id: str) -> None:
        return None

    async def list(self, neighbours: Any) -> Any:
        return []

    async def resolve_id(self, reference: str) -> str:
        return reference


class FailoverStandIn:
    stranded = StrandedStandIn()
    recovery = forecast = property(lambda self: self)

    async def submit(self, id: str, request: Any, caller: str) -> Any:
        return SimpleNamespace(id=TASK_ID)

    def node_removed(self, node: str) -> Any:
        return []

    async def simulate_losses(self, voters: Any) -> Any:
        return []

    def __init__(self) -> None:
        self.given_up: list[str] = []

    def suspect_nodes(self) -> Collection[str]:
        return ("b",)

    async def declare_lost(self, node: str) -> None:
        self.given_up.append(node)


class InCluster:
    vms: Any
    tasks: Any

    def join(self, line: Line) -> None:
        self.peers = line
        self.host = HostStandIn(line)
        self.neighbours = Neighbours(Node(line.name, line.name), line, self.tell)
        inventory = Inventory(None, print)
        self.names = VmNameRegistry(inventory, VmNameGuard(inventory), self.neighbours, line)
        self.forwarder = Forwarder(
            line, self.neighbours, self.names, self.vms, self.tasks, self.trash
        )
        self.scheduler = PlacingStandIn(self)
        self.rebalancer = RebalancingStandIn()
        self.predictor = LearningStandIn()
        self.failover = FailoverStandIn()

    async def tell(self, asked: HostQuery) -> HostReport:
        vms = [vm for vm in self.vms.list() if asked.find is None or matches_vm(asked.find, vm)]
        return HostReport(host=(await self.host.status()).to_wire(), vms=vms)
