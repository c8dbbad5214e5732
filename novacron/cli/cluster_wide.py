"""Helpers for commands that list items from all nodes."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from novacron.cli.client import NodeClient, ResourceMissingError
from novacron.cli.options import Option, flag
from novacron.cli.output.tables import cell
from novacron.pacing.timeouts import hang_timeout

if TYPE_CHECKING:
    from novacron import responses

# Covers a long poll on the node plus its wait for the other nodes.
TIMEOUT_SECONDS = hang_timeout(20.0)


def all_nodes_option(rows: str) -> Option:
    """Declare ``--cluster``, which makes a command list its *rows* (e.g. "events") from all nodes."""
    # Not `cluster`: a command with that set to false runs with the rights of the node's user.
    help = f"list the {rows} of all nodes, and report unreachable nodes"
    return flag("--cluster", help, dest="all_nodes")


def read_cluster(client: NodeClient, subject: str, query: Mapping[str, Any]) -> Any:
    """Send ``GET /cluster/SUBJECT``, with ``--node`` as a filter; raise ApiError on failure."""
    parameters = {**query, "node": client.node}
    non_empty = {name: value for name, value in parameters.items() if value not in (None, "")}
    node, client.node = client.node, ""
    try:
        return client.get(
            f"cluster/{subject}?{urlencode(non_empty)}", "", timeout_seconds=TIMEOUT_SECONDS
        )
    except ResourceMissingError as exc:
        if not exc.what.startswith("there is nothing at"):
            raise
        raise ResourceMissingError(
            f"the node at {client.address} cannot show the {subject} of other nodes",
            why="the node runs an older release",
            remedy="upgrade the node, or connect to an upgraded node with --address",
        ) from exc
    finally:
        client.node = node


def warn(text: str) -> None:
    """Print *text* to standard error, with control characters replaced."""
    print(cell(text), file=sys.stderr)


def format_warnings(response: Mapping[str, Any]) -> str:
    """Return the lines to append about the nodes that cannot use a new setting of the cluster."""
    return "".join(f"\nwarning: {cell(one)}" for one in response.get("warnings", ()))


def missing_notes(response: Mapping[str, Any], rows: str) -> list[str]:
    """Return a warning for each node whose *rows* are missing; older releases report none."""
    missing: list[responses.MissingNode] = response.get("missing_nodes", [])
    return [cell(f"the {rows} of {node['name']} are missing: {node['why']}") for node in missing]


def warn_missing_nodes(response: Mapping[str, Any], rows: str) -> None:
    """Warn on stderr of nodes missing from a response. Under ``--watch``, print notes instead."""
    for note in missing_notes(response, rows):
        warn(note)
