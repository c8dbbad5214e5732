"""Nodes whose part of a cluster-wide answer is missing, and why."""

from __future__ import annotations

from typing import Final, Literal

from novacron.component import JsonObject
from novacron.errors import NovaCronError, TransientError, UnavailableError
from novacron.orchestration.peers import Node, UnknownRequestError
from novacron.record import Record
from novacron.vm.errors import VmUnresponsiveError

_UNKNOWN_OPERATION: Final = "api.stream"
"""The error code with which every release refuses a forwarded call that it does not know."""


class MissingNode(Record):
    node: Node
    reason: Literal["unreachable", "older", "failed"]
    why: str
    refused: bool = False
    """Whether asking again would get the same error, as for something that the node does not have."""

    def view(self) -> JsonObject:
        return {
            "node_id": self.node.id,
            "name": self.node.name,
            "reason": self.reason,
            "why": self.why,
        }


def timed_out(node: Node, timeout_seconds: float) -> MissingNode:
    return MissingNode(node, "unreachable", f"no answer within {timeout_seconds:g} s")


def missing_after(node: Node, error: NovaCronError) -> MissingNode:
    """*node* is missing because asking it raised *error*."""
    if error.code == _UNKNOWN_OPERATION:
        return MissingNode(
            node, "older", "its release cannot answer this; upgrade it", refused=True
        )
    if isinstance(error, VmUnresponsiveError) or isinstance(error.__cause__, UnknownRequestError):
        return MissingNode(node, "unreachable", error.why or error.what)
    refused = not isinstance(error, (TransientError, UnavailableError))
    return MissingNode(node, "failed", ": ".join(filter(None, (error.what, error.why))), refused)
