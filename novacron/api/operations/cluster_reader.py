"""Reads and merges the events, alerts and audit records that each node stores locally."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar, cast

import trio

from novacron.api.merging import NodePage, PageCursor, Row, merge
from novacron.api.operations.requests import Nothing, ReadAudit
from novacron.component import JsonObject
from novacron.errors import NovaCronError
from novacron.files import documents
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.frame.requests import ReadEvents
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.missing import (
    MissingNode,
    missing_from_error,
    missing_from_timeout,
)
from novacron.orchestration.nodes.neighbours import find_node

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Services
    from novacron.api.operations.requests import ReadClusterAudit
    from novacron.orchestration.frame.requests import ReadClusterEvents
    from novacron.orchestration.nodes.forwarder import Forwarder

TIMEOUT_SECONDS: Final = 3.0
AUDIT_TIMEOUT_SECONDS: Final = 6.0  # Longer, because an audit search reads files.
POLL_INTERVAL_SECONDS: Final = 0.5
"""Long-polling peers would use up a session's concurrent requests, which migrations need too."""
_EXHAUSTED: Final = 0  # The position in an audit log that has no older records.
_SEVERITIES: Final = {"critical": 0, "warning": 1}

_Part = TypeVar("_Part")
_Response = TypeVar("_Response")
Local = Callable[["Caller", Any], Awaitable[_Response]]
"""The handler that gives this node's part."""


class _NodeResults(Generic[_Part]):
    def __init__(self) -> None:
        self.parts: dict[Node, _Part] = {}
        self.missing: list[MissingNode] = []

    def missing_nodes_to_json(self) -> responses.MissingNodes:
        """Return the nodes that did not respond to a cluster-wide query as JSON, sorted by name."""
        return [one.to_json() for one in sorted(self.missing, key=lambda one: one.node.name)]


class ClusterReader:
    """Queries the nodes for one API call. Each peer checks the caller's permissions again."""

    def __init__(
        self, caller: Caller, own: Node, nodes: list[Node], forwarder: Forwarder | None
    ) -> None:
        self._caller = caller
        self._own = own
        self._nodes = nodes
        self._forwarder = forwarder

    @classmethod
    async def open(cls, services: Services, caller: Caller, only: str | None) -> ClusterReader:
        """Return a reader of all nodes, or of the node *only* (name or id; VmError if unknown)."""
        own = Node(services.identity.node_id, services.identity.node_name)
        known = services.network.nodes()[1:] if services.network is not None else []
        others = [Node(row["node_id"], row["name"] or row["node_id"][:8]) for row in known]
        forwarder = None
        orchestration = services.orchestration
        if orchestration is not None and orchestration.available:
            # A node with a broken component must still show its own alerts and audit log.
            with suppress(NovaCronError), trio.move_on_after(TIMEOUT_SECONDS):
                forwarder = (await orchestration.feature(Nodes).use()).forwarder
                own, others = orchestration.context.own, orchestration.context.peers.all_nodes()
        nodes = [own, *others]
        return cls(caller, own, [find_node(nodes, only)] if only else nodes, forwarder)

    async def read_merged_events(
        self, request: ReadClusterEvents, local: Local[responses.EventList]
    ) -> responses.ClusterEvents:
        cursor = PageCursor("e", request.cursor)
        filters = request.model_dump(include={"kind", "name"}, exclude_none=True)
        deadline = trio.current_time() + request.wait
        lost: set[Node] = set()
        while True:
            after = {node: cursor.position_of_node(node.id) or 0 for node in self._nodes}
            requests = {node: ReadEvents(after=after[node], **filters) for node in self._nodes}
            found = await self._gather("event.list", requests, local, _events_page, TIMEOUT_SECONDS)
            pages = {}
            for node, (page, has_gap) in found.parts.items():
                if has_gap and after[node]:
                    lost.add(node)
                # After a restart with its clock set back, a node's numbers are below the cursor's.
                renumbered = page.end < after[node]
                pages[node.id] = NodePage((), 0, 0.0) if renumbered else page
            merged = merge(pages, request.limit, newest_first=False)
            cursor.advance(merged.positions)
            if merged.rows or merged.more or lost or trio.current_time() >= deadline:
                return {
                    "events": merged.rows,
                    "cursor": str(cursor),
                    "more": merged.more,
                    "lost": sorted(node.name for node in lost),
                    "missing_nodes": found.missing_nodes_to_json(),
                }
            await trio.sleep_until(min(deadline, trio.current_time() + POLL_INTERVAL_SECONDS))

    async def read_merged_alerts(
        self, local: Local[responses.AlertList]
    ) -> responses.ClusterAlerts:
        from novacron.monitoring.alerts.grouping import with_groups

        requests = dict.fromkeys(self._nodes, Nothing())
        found = await self._gather(
            "alert.list", requests, local, _tag_alerts_with_node, TIMEOUT_SECONDS
        )
        parts = [found.parts[node] for node in sorted(found.parts, key=lambda node: node.name)]
        alerts = sorted((one for part in parts for one in part["alerts"]), key=_alert_sort_key)
        return {
            "alerts": with_groups(alerts),
            "receivers": [one for part in parts for one in part["receivers"]],
            "problems": [one for part in parts for one in part["problems"]],
            "missing_nodes": found.missing_nodes_to_json(),
        }

    async def read_merged_audit_log(
        self, request: ReadClusterAudit, local: Local[responses.AuditPage]
    ) -> responses.ClusterAudit:
        cursor = PageCursor("a", request.cursor)
        filters = request.model_dump(exclude={"cursor", "node"}, exclude_defaults=True)
        requests = {
            node: ReadAudit(before=cursor.position_of_node(node.id), **filters)
            for node in self._nodes
            if cursor.position_of_node(node.id) != _EXHAUSTED
        }
        found = await self._gather(
            "audit.list", requests, local, _audit_page, AUDIT_TIMEOUT_SECONDS
        )
        pages = {node.id: page for node, (page, _) in found.parts.items()}
        merged = merge(pages, request.limit, newest_first=True)
        cursor.advance(merged.positions)
        return {
            "records": merged.rows,
            "cursor": str(cursor),
            "more": merged.more,
            "damaged": sorted(node.name for node, (_, damaged) in found.parts.items() if damaged),
            "missing_nodes": found.missing_nodes_to_json(),
        }

    async def _gather(
        self,
        operation: str,
        requests: Mapping[Node, BaseModel],
        local: Local[_Response],
        read: Callable[[Node, _Response], _Part],
        timeout_seconds: float,
    ) -> _NodeResults[_Part]:
        """Query all nodes concurrently: this node through *local*, peers through *operation*."""
        found: _NodeResults[_Part] = _NodeResults()

        async def collect_node_result(node: Node) -> None:
            """Query one node and store its parsed response, or record the node as missing."""
            result = await self._query_node(node, operation, requests[node], local, timeout_seconds)
            if isinstance(result, MissingNode):
                found.missing.append(result)
                return
            try:
                found.parts[node] = read(node, result)
            except (KeyError, TypeError, ValueError) as exc:
                found.missing.append(MissingNode(node, "failed", f"invalid response: {exc!r}"))

        async with trio.open_nursery() as nursery:
            for node in requests:
                nursery.start_soon(collect_node_result, node)
        return found

    async def _query_node(
        self,
        node: Node,
        operation: str,
        request: BaseModel,
        local: Local[_Response],
        timeout_seconds: float,
    ) -> _Response | MissingNode:
        if node == self._own:
            with trio.move_on_after(timeout_seconds):
                try:
                    return await local(self._caller, request)
                except NovaCronError as exc:
                    return missing_from_error(node, exc)
            return missing_from_timeout(node, timeout_seconds)
        if self._forwarder is None:
            why = f"{self._own.name} cannot query other nodes while its component nodes is not running"
            return MissingNode(node, "unreachable", why)
        result = await self._forwarder.try_forward(
            node, operation, request, self._caller.principal, timeout_seconds
        )
        return cast("_Response | MissingNode", result)  # _gather reports a malformed one.


def _origin(node: Node) -> responses.OnNode:
    return {"node": node.name, "node_id": node.id}


def _events_page(
    node: Node, response: responses.EventList
) -> tuple[NodePage[responses.ClusterEvent], bool]:
    """Return a node's page of events, and whether earlier events were lost."""
    rows: list[Row[responses.ClusterEvent]] = [
        Row(float(event["time"]), int(event["number"]) - 1, {**event, **_origin(node)})
        for event in response["events"]
    ]
    return NodePage(rows, int(response["next"])), bool(response["lost"])


def _audit_page(node: Node, response: responses.AuditPage) -> tuple[NodePage[JsonObject], bool]:
    """Return a node's page of audit records, and whether corrupt records were skipped."""
    rows = [
        Row(
            documents.parse_time(record["time"]),
            int(record["seq"]) + 1,
            {**record, **_origin(node)},
        )
        for record in response["records"]
    ]
    if (position := response["next"]) is None:
        return NodePage(rows, _EXHAUSTED), bool(response["damaged"])
    if (at := response["next_time"]) is None:
        raise ValueError("the next page has no time")
    return NodePage(rows, int(position), float(at)), bool(response["damaged"])


def _tag_alerts_with_node(node: Node, response: responses.AlertList) -> responses.ClusterAlerts:
    origin = _origin(node)
    return {
        "alerts": [{**one, **origin} for one in sorted(response["alerts"], key=_alert_sort_key)],
        "receivers": [{**receiver, **origin} for receiver in response["receivers"]],
        "problems": [{"problem": problem, **origin} for problem in response["problems"]],
        "missing_nodes": [],
    }


def _alert_sort_key(alert: responses.Alert) -> tuple[bool, int, float]:
    severity = _SEVERITIES.get(alert["severity"], len(_SEVERITIES))
    return alert["state"] != "firing", severity, float(alert["since"])
