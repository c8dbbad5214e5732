"""Decides which critical conditions of the other voters keep a host from going down.

The quorum check counts the voters that serve now. One with a full disk still does, but may fail
while the host is down, when the quorum needs it.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Collection
from typing import TYPE_CHECKING

from novacron.cli.client_errors import NodeUnreachableError
from novacron.cli.cluster.maintain.checks import ClusterChecks, Host
from novacron.cli.cluster.maintain.errors import describe_error
from novacron.cli.cluster_wide import warn
from novacron.errors import ApiError

if TYPE_CHECKING:
    from novacron import responses

_ENDANGERS_THE_VOTE = ("disk.", "cluster.", "component.degraded")
"""Of the degraded components, only the one that watches the data directory's disk is critical."""
_NOT_OF_THE_HOST = ("vm.", "alert.")
"""A VM's fault may have come with the drain, and an alert can outlast its cause by an hour."""
_NOT_REPORTED = ("node.unreachable", "node.unchecked")

Fault = tuple[str, str]
"""A reason's code and subject, without the figures that differ from node to node."""


class CriticalVoters:
    """Serves one run, and prints each warning once. *ignored* has the ids of --ignore-critical."""

    def __init__(self, cluster: ClusterChecks, ignored: Collection[str]) -> None:
        self._cluster = cluster
        self._ignored = ignored
        self._warned: set[tuple[str, Fault]] = set()
        self._own_faults: dict[str, set[Fault]] = defaultdict(set)
        """By host. They are kept because the host's drain may cure them."""

    def why_critical(self, host: Host, among: Collection[str] | None = None) -> str:
        """Return why the other voters, or those with the ids *among*, do not let *host* go down."""
        cluster: responses.ClusterView = self._cluster.get("cluster")
        voters = {one["node_id"] for one in cluster["voters"] if one["role"] == "voter"}
        voters = (voters if among is None else voters.intersection(among)) - {host.id}
        listed: responses.ClusterNodes = self._cluster.get("cluster/nodes")
        # The check of the quorum reports a node that is not up.
        nodes = {node["node_id"]: node for node in listed["nodes"] if node["status"] == "up"}
        if host.id in nodes and (own := nodes[host.id].get("condition")):
            self._own_faults[host.id].update(map(_fault_of, own["reasons"]))
        obstacles = (self._why_unfit(node, host) for id, node in nodes.items() if id in voters)
        return "; ".join(filter(None, obstacles))

    def _why_unfit(self, node: responses.ClusterNode, host: Host) -> str:
        voter = Host(node["node_id"], node["name"] or node["node_id"])
        way_past = f"to continue regardless, add `--ignore-critical {shlex.quote(voter.name)}`"
        try:
            reasons = self._read_reasons(voter, node.get("condition"))
        except NodeUnreachableError as error:
            return f"voter {voter.name} does not report its condition: {describe_error(error)}; {way_past}"
        causes = []
        for reason in reasons:
            if reason["severity"] != "critical":
                continue
            remedy = f" (on {voter.name}, {reason['remedy']})" if reason["remedy"] else ""
            cause = f"{reason['text']}{remedy}"
            if excuse := self._why_no_obstacle(voter, reason, host):
                text = f"voter {voter.name} is critical: {cause}. That is no obstacle, because {excuse}"
                self._warn_once(voter, _fault_of(reason), text)
            else:
                causes.append(cause)
        if not causes:
            return ""
        return f"voter {voter.name} is critical: {'; '.join(causes)}. If maintenance cures that, maintain {voter.name} alone first; {way_past}"

    def _why_no_obstacle(self, voter: Host, reason: responses.ConditionReason, host: Host) -> str:
        code = reason["code"]
        if voter.id in self._ignored:
            return "--ignore-critical names it"
        if code.startswith(_NOT_OF_THE_HOST):
            return "it does not endanger the quorum"
        # As with a stale mount on all hosts: if each waited for the others, none would be cured.
        is_shared = _fault_of(reason) in self._own_faults[host.id]
        if is_shared and not code.startswith(_ENDANGERS_THE_VOTE):
            return f"{host.name} has the same fault"
        return ""

    def _read_reasons(
        self, voter: Host, listed: responses.NodeCondition | None
    ) -> list[responses.ConditionReason]:
        """Return the reasons of the voter's condition. Raises NodeUnreachableError."""
        if listed is None:
            why = "the release of the connected node does not report conditions"
        elif any(one["code"] == "node.older" for one in listed["reasons"]):
            why = "its release does not report its condition"
        elif voter.id in self._ignored or not any(
            one["code"] in _NOT_REPORTED for one in listed["reasons"]
        ):
            return listed["reasons"]
        else:
            # The list waits only a second, and a voter in trouble is the likeliest to miss that.
            try:
                condition: responses.NodeCondition = self._cluster.get(voter.path("condition"))
            except NodeUnreachableError:
                raise
            except ApiError as error:
                why = describe_error(error)
            else:
                return condition["reasons"]
        text = f"cannot check whether voter {voter.name} is critical: {why}"
        self._warn_once(voter, ("node.unchecked", ""), text)
        return []

    def _warn_once(self, voter: Host, fault: Fault, text: str) -> None:
        if (voter.id, fault) not in self._warned:
            self._warned.add((voter.id, fault))
            warn(f"warning: {text}")


def _fault_of(reason: responses.ConditionReason) -> Fault:
    return reason["code"], reason["text"].partition(":")[0]
