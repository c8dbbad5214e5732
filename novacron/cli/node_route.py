"""Takes a context's calls to a node that works, and keeps its list of nodes current."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any, Protocol

from novacron.cli.client_errors import NodeUnreachableError, ResourceMissingError
from novacron.cli.known_nodes import KnownNodes
from novacron.cli.node_search import NodeSearch
from novacron.cli.output.tables import cell
from novacron.errors import ApiError
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.address import host_of, is_address, is_loopback, join_address, split_address

if TYPE_CHECKING:
    from http.client import HTTPConnection

    from novacron import responses
    from novacron.cli.context_file import Context
    from novacron.cli.endpoint import ApiEndpoint
    from novacron.cli.node_choice import Choice

PATIENCE_SECONDS = hang_timeout(2.0)  # For a handshake, before other nodes are tried too.
LATER_PATIENCE_SECONDS = hang_timeout(10.0)
"""Once a command has reached a node, which may now hold parts of its work, such as an upload."""
OTHER_NODE_SECONDS = hang_timeout(3.0)
REFRESH_SECONDS = 24 * 3600.0  # Lists of VMs and of nodes reveal a new node earlier, at no cost.
RETRY_SECONDS = 600.0  # After a refresh that failed.
RETURN_SECONDS = 3600.0  # Then the context's own node is tried again.

CLUSTER_SECRETS = ("ncl_", "ncs_", "ncc_", "ncm_")
"""How the secrets begin that every node accepts: logins, cluster tokens and members' tokens."""


class NodeReader(Protocol):
    """A client that stays with one node."""

    address: str

    def get(self, path: str, *, timeout_seconds: float) -> Any: ...


class NodeRoute:
    """The node that the calls of one command go to. *home* is the address in the context."""

    def __init__(self, context: Context, home: str, choice: Choice) -> None:
        self.known = known = KnownNodes(context)
        self.context, self.home, self._choice = context, home, choice
        stays_away = choice == "any" and _is_recent(known.moved_at, RETURN_SECONDS)
        self.current = (known.substitute if stays_away else "") or home
        self._has_refreshed = False
        self._has_connected = False

    @property
    def can_move(self) -> bool:
        return self._choice != "only" and bool(self._others())

    def connect(self, endpoint: ApiEndpoint, timeout_seconds: float) -> HTTPConnection:
        """Connect *endpoint* to the current node or another; if this raises, nothing was sent."""
        endpoint.address = first = self.current
        can_move = self.can_move
        if can_move:
            endpoint.unreachable_remedy = "check this computer's network, and that a node runs"
        elif self._others():
            endpoint.unreachable_remedy = "this command is about that node, so it goes to no other: see `novacron nodes`, then name a node or add --cluster if the command allows it, or use a context for another one"
        patience = LATER_PATIENCE_SECONDS if self._has_connected else PATIENCE_SECONDS
        patience = min(patience, timeout_seconds) if can_move else timeout_seconds
        began = time.monotonic()
        try:
            connection = endpoint.connect(patience)
        except NodeUnreachableError as error:
            if not can_move:
                raise
            # Behind a slow link the node may merely need longer, so it stays in the race.
            again = [(first, timeout_seconds)] if time.monotonic() - began >= patience else []
            endpoint.address, connection = self._search(endpoint, again, error)
            if endpoint.address != first:
                self._move(first, endpoint.address, error)
        self._has_connected = True
        if endpoint.address == self.home:
            self.forget_substitute()
        connection.sock.settimeout(timeout_seconds)
        return connection

    def _others(self) -> list[str]:
        listed = [address for node in self.known.nodes for address in node.addresses]
        if not is_loopback(host_of(self.home)):
            # That would be this computer, and not the node's host.
            listed = [one for one in listed if not is_loopback(host_of(one))]
        ordered = dict.fromkeys((self.home, self.known.substitute, *listed))
        return [one for one in ordered if one and one != self.current]

    def _search(
        self, endpoint: ApiEndpoint, again: list[tuple[str, float]], error: ApiError
    ) -> tuple[str, HTTPConnection]:
        others, search = self._others(), NodeSearch(endpoint)
        if found := search.run([*again, *((one, OTHER_NODE_SECONDS) for one in others)]):
            return found
        error = search.failures.get(endpoint.address, error)
        why = f"{error.why}; no other node responded either"
        if example := next((one for one in others if one in search.failures), None):
            why += f", such as {self._describe(example)}: {search.failures[example].why}"
        raise NodeUnreachableError(error.what, why=why, remedy=error.remedy) from error

    def _move(self, before: str, address: str, error: ApiError) -> None:
        known, self.current = self.known, address
        if self._choice != "any" or address != known.substitute:
            span = "from now on" if self._choice == "any" else "instead"
            notice = f"{self._describe(before)} is unreachable ({error.why}); using {self._describe(address)} {span}"
            print(f"novacron: {cell(notice)}", file=sys.stderr, flush=True)
        if address != self.home:
            known.substitute, known.moved_at = address, time.time()
            known.save()

    def _describe(self, address: str) -> str:
        name = self.known.home_name if address == self.home else self.known.name_at(address)
        return f"{name} at {address}" if name else address

    def forget_substitute(self) -> None:
        """Have the next command begin with the context's own node."""
        if self.known.substitute:
            self.known.substitute = ""
            self.known.save()

    def is_outdated(self, path: str, response: Any) -> bool:
        """Return whether to refresh the list, given the *response* to ``GET`` *path*."""
        known = self.known
        if known.check_failed:
            is_due = not _is_recent(known.checked_at, RETRY_SECONDS)
        else:
            is_due = not _is_recent(known.checked_at, REFRESH_SECONDS)
            is_due = is_due or self._shows_other_nodes(path.partition("?")[0], response)
        return is_due and not self._has_refreshed and known.is_writable()

    def _shows_other_nodes(self, path: str, response: Any) -> bool:
        if path not in ("cluster/vms", "cluster/nodes"):
            return False
        listed = {one.get("node_id") for one in response.get("nodes", ())}
        ids = {one.id for one in self.known.nodes}
        # The list of VMs omits the node that responds.
        return listed != ids if path == "cluster/nodes" else not listed <= ids

    def refresh(self, client: NodeReader) -> None:
        """Ask the node of *client* for the list. Never fails a command."""
        known, self._has_refreshed = self.known, True
        try:
            known.update(_fetch_nodes(client))
            known.check_failed = False
            if client.address == self.home and known.nodes:
                known.home_name = known.nodes[0].name
        except (ApiError, KeyError, TypeError):
            known.check_failed = True
        known.checked_at = time.time()
        known.save()


def _fetch_nodes(client: NodeReader) -> list[responses.NodeApi]:
    try:
        listing: responses.ApiAddresses = client.get(
            "cluster/api-addresses", timeout_seconds=OTHER_NODE_SECONDS
        )
        return listing["nodes"]
    except ResourceMissingError:
        members: responses.NodeList = client.get("nodes", timeout_seconds=OTHER_NODE_SECONDS)
    # Release 0.2.0 (b6d326f0) lists only peer addresses. Nodes mostly share the API's port.
    port = split_address(client.address)[1]
    return [
        {
            "node_id": one["node_id"],
            "name": one["name"],
            "addresses": [join_address(host_of(one["address"]), port)]
            if is_address(one["address"])
            else [],
            "reported": False,
        }
        for one in members["nodes"]
    ]


def _is_recent(moment: float, seconds: float) -> bool:
    return 0 <= time.time() - moment < seconds
