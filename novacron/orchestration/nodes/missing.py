"""Nodes that are missing from a cluster-wide response, and why."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, Literal

from novacron.errors import NovaCronError, TransientError, UnavailableError
from novacron.orchestration.frame.peers import Node, PeerStartingError, UnknownRequestError
from novacron.record import Record
from novacron.vm.errors import VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

_UNKNOWN_OPERATION: Final = "api.stream"
"""The error code with which every release refuses a forwarded call that it does not know."""


class MissingNode(Record):
    node: Node
    reason: Literal["unreachable", "older", "failed"]
    why: str
    refused: bool = False
    """Whether a retry would get the same error, e.g. for an object that the node lacks."""

    def to_json(self) -> responses.MissingNode:
        return {
            "node_id": self.node.id,
            "name": self.node.name,
            "reason": self.reason,
            "why": self.why,
        }


def missing_from_timeout(node: Node, timeout_seconds: float) -> MissingNode:
    """Describe a *node* as missing from a cluster-wide response because it timed out."""
    return MissingNode(node, "unreachable", f"no response within {timeout_seconds:g} s")


def missing_from_error(node: Node, error: NovaCronError) -> MissingNode:
    """Describe a *node* as missing from a response because the call raised *error*."""
    if error.code == _UNKNOWN_OPERATION or isinstance(error.__cause__, UnknownRequestError):
        return MissingNode(
            node, "older", "the node's release lacks this operation; upgrade it", refused=True
        )
    if isinstance(error, VmUnresponsiveError | PeerStartingError):
        return MissingNode(node, "unreachable", error.why or error.what)
    refused = not isinstance(error, (TransientError, UnavailableError))
    return MissingNode(node, "failed", ": ".join(filter(None, (error.what, error.why))), refused)


def check_all_responded(thing: str, missing: Iterable[MissingNode]) -> None:
    """Raise VmUnresponsiveError if a *thing* that no node has reported may be on a *missing* one."""
    if silent := [one.node.name for one in missing if not one.refused]:
        raise VmUnresponsiveError(
            f"cannot find {thing}",
            why=f"no reachable node has it; unreachable: {', '.join(silent)}",
            remedy="try again; `novacron nodes` shows which nodes are up",
        )
