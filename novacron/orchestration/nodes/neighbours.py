"""Tracks the cluster's other hosts and their VMs.

A VM's node is the authority on it, so peers are queried when it matters. Otherwise, and when they
do not respond, their gossiped reports apply; nodes that send none are polled.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Literal

import trio

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.frame.controller import loop_pass
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import Node, Peers, PeerStartingError, UnknownRequestError
from novacron.orchestration.nodes.calls import HOST_READ, ROOM, Hearsay, HostQuery, HostReport, Room
from novacron.orchestration.nodes.status import HostStatus, read_host
from novacron.orchestration.nodes.vm_list import VmList
from novacron.pacing import clock, stalls
from novacron.record import Record
from novacron.tasks.references import MIN_ID_PREFIX_LENGTH
from novacron.units import VmId
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnresponsiveError

if TYPE_CHECKING:
    from novacron import responses

QUERY_TIMEOUT_SECONDS: Final = 1.0
SHORT_TIMEOUT_SECONDS: Final = 0.3
"""For a node that missed the last query and has no session, so that commands stay fast."""
POLL_TIMEOUT_SECONDS: Final = 5.0
POLL_INTERVAL_SECONDS: Final = 15.0
"""Background polling keeps a last known state for a node that fails."""
START_SECONDS: Final = 60.0
"""For this long after its start, the node may not know the VMs of all peers."""
MAX_SAMPLE: Final = 6
"""Nodes to ask where any few will do, or where a response only improves a guess."""
NOT_QUERIED: Final = "not queried yet"
LEGACY_RELEASE: Final = "0.1.0"
"""The version of every release without host reports; some later ones state it too."""

State = Literal["answers", "silent", "older"]
STATUS: Final[dict[State, responses.Status]] = {
    "answers": "up",
    "silent": "unknown",
    "older": "older",
}
"""The status that the API shows for each state."""
NODES: Final = Gauge(
    "novacron_cluster_nodes",
    "Other nodes of the cluster, by status. up: reachable from this node. unknown: unreachable from this node, though others may reach them. older: their release does not report VMs.",
    ("status",),
)
UNREACHABLE: Final = Gauge(
    "novacron_node_unreachable", "1 for each other node whose status is unknown.", ("peer",)
)


class Neighbour(Record):
    """The last known state of another node."""

    node: Node
    state: State
    why: str = ""
    """Why there is no current report; otherwise empty."""
    heard_at: float | None = None
    """Time of the last response, in seconds since the epoch; None if none since startup."""
    host: HostStatus | None = None
    vms: VmList = VmList()
    number: int = 0
    """Version of the VM list; increases with every change."""
    listed_at: float | None = None
    """The node's clock at its response. If set, it outdates the uptimes in :attr:`vms`."""

    @property
    def status(self) -> responses.Status:
        """The node's status as the API shows it: up, unknown or older."""
        return STATUS[self.state]


class _Report(Record):
    """A node's report by gossip, with all its VMs."""

    host: HostStatus | str
    """The host's status, or why it is invalid."""
    number: int
    vms: VmList
    listed_at: float | None = None


QueryResult = HostReport | Room | NovaCronError


class Neighbours:
    """Queries the other nodes and caches their reports. *report* builds this node's own."""

    def __init__(
        self, own: Node, peers: Peers, report: Callable[[HostQuery], Awaitable[HostReport]]
    ) -> None:
        self.own = own
        self._peers = peers
        self._report = report
        self._known: dict[str, Neighbour] = {}
        self._reports: dict[str, _Report] = {}
        self._versions: dict[str, tuple[str, VmList]] = {}
        """Each node's last response to :meth:`query_all`, which gossip does not replace."""
        self._called: dict[str, object] = {}
        """A mark of the last call that each node has served, until a later query has ended."""
        self._started_at = clock.monotonic()
        HOST_READ.serve(peers, self._serve_host_query)

    async def run(self) -> None:
        """Poll the other nodes in the background to keep their cached state current."""
        while True:
            seen = self._peers.round_trips()
            questions: dict[str, HostQuery] = {}
            for one in self.cached():
                id = one.node.id
                reported = self._reports[id].number if id in self._reports else None
                if one.state == "answers" and id in seen and reported == one.number:
                    self._known[id] = one._replace(heard_at=clock.wall())
                else:
                    # Gossip carries the changes that raise no event.
                    changes_only = True if id in self._reports else None
                    questions[id] = HostQuery(number=one.number or None, changes_only=changes_only)
            with loop_pass():
                await self._refresh_node_states(POLL_TIMEOUT_SECONDS, questions)
            await trio.sleep(POLL_INTERVAL_SECONDS)

    def receive_report(self, id: str, report: HostReport | None) -> None:
        """Store a node's gossiped report; None withdraws it."""
        if report is None:
            self._reports.pop(id, None)
            return
        vms = self._reports[id].vms if id in self._reports else VmList()
        self._reports[id] = _parse_report(report, vms)
        self._apply_gossiped_report(id)

    def _apply_gossiped_report(self, id: str) -> None:
        """Update the cached host status and VM list of a peer from its latest gossip."""
        node = next((node for node in self._peers.all_nodes() if node.id == id), None)
        if node is None:
            return
        before, report = self._known.get(id, Neighbour(node, "silent")), self._reports[id]
        if report.number < before.number:
            # A direct response was newer.
            return
        one = self._state_from_report(node, report)
        if id not in self._peers.round_trips():
            why = before.why or "no session with the node"
            one = one._replace(state="silent", why=why, heard_at=before.heard_at)
        self._known[id] = one

    def pool_names(self) -> set[str]:
        return {pool.name for one in self.cached() if one.host for pool in one.host.pools}

    def cached(self, projects: Collection[str] | None = None) -> Sequence[Neighbour]:
        """Return the last known state of the other nodes, sorted by name, without querying them.

        With *projects*, each has only the VMs of those.
        """
        found = [
            self._known.get(node.id) or Neighbour(node, "silent", NOT_QUERIED)
            for node in self._peers.all_nodes()
        ]
        if projects is not None:
            found = [one._replace(vms=one.vms.of_projects(projects)) for one in found]
        return sorted(found, key=lambda one: (one.node.name.lower(), one.node.id))

    def last_listed(self, node: str, id: VmId) -> responses.VmSummary | None:
        """Return the entry of a VM in the last report of *node*, if that has one."""
        return self._known[node].vms.get(id) if node in self._known else None

    def why_down(self, id: str) -> str:
        """Return why a node is known to be down (no response, no session), or an empty string."""
        one = self._known.get(id)
        if one is None or one.state != "silent" or id in self._peers.round_trips():
            return ""
        return one.why or "no session with the node"

    async def query_all(
        self, timeout_seconds: float = QUERY_TIMEOUT_SECONDS, *, vms_only: bool = False
    ) -> Sequence[Neighbour]:
        """Query all other nodes and return their state, waiting at most *timeout_seconds*.

        With *vms_only*, a host's figures that change without an event may be stale.
        """
        ids = [node.id for node in self._peers.all_nodes()]
        self._versions = {id: self._versions.get(id) or ("", VmList()) for id in ids}
        questions = {
            id: HostQuery(version=version, host_number=self._host_number(id) if vms_only else None)
            for id, (version, _) in self._versions.items()
        }
        await self._refresh_node_states(timeout_seconds, questions)
        return self.cached()

    def _host_number(self, id: str) -> int | None:
        one = self._known.get(id)
        return one.number if one is not None and one.state == "answers" else None

    def note_call(self, id: str) -> None:
        """Have the next query for changes include a node: its report may lack a call's effect."""
        self._called[id] = object()

    def _in_doubt(self) -> set[str]:
        """Return the ids of the nodes for which no gossiped report can stand in."""
        seen = self._peers.round_trips()
        return {
            one.node.id
            for one in self.cached()
            if _is_in_doubt(one, one.node.id in seen, one.node.id in self._reports)
        }

    async def query_changes(self, only: Collection[str] | None = None) -> Sequence[Neighbour]:
        """Query the other nodes for changed VMs only; figures such as uptime may be stale.

        With *only*, ask just the nodes with those ids, and those whose reports are in doubt or
        may lack the effect of a call. The others are returned as they last reported.
        """
        marks = dict(self._called)
        if only is None:
            only = [node.id for node in self._peers.all_nodes()]
        found = await self._query_changes({*only, *marks, *self._in_doubt()}, QUERY_TIMEOUT_SECONDS)
        self._called = {id: mark for id, mark in self._called.items() if mark is not marks.get(id)}
        return found

    async def survivors(self, lost: Collection[str]) -> Sequence[Neighbour]:
        """Return the nodes that are not *lost*, after briefly asking a few that are in doubt."""
        asked = sample(self._in_doubt().difference(lost))
        found = await self._query_changes(asked, SHORT_TIMEOUT_SECONDS)
        return [one for one in found if one.node.id not in lost]

    async def _query_changes(self, ids: Collection[str], seconds: float) -> Sequence[Neighbour]:
        cached = self.cached()
        if not (asked := [one for one in cached if one.node.id in ids]):
            return cached
        questions = {
            one.node.id: HostQuery(number=one.number or None, changes_only=True) for one in asked
        }
        await self._refresh_node_states(seconds, questions)
        return self.cached()

    async def query_projects(self, projects: Collection[str]) -> Sequence[Neighbour]:
        """Like :meth:`query_all` for only the VMs of *projects*, and at the cost of only those."""
        questions = {
            one.node.id: HostQuery(
                number=one.number or None,
                changes_only=True,
                projects=tuple(projects),
                host_number=self._host_number(one.node.id),
            )
            for one in self.cached()
        }
        reports = await self._refresh_node_states(QUERY_TIMEOUT_SECONDS, questions)

        def with_current_vms(one: Neighbour) -> Neighbour:
            report = reports.get(one.node.id)
            if isinstance(report, HostReport) and report.of_projects is not None:
                one = self._state_from_report(one.node, _parse_report(report, VmList(), one.host))
                if one.state == "answers":
                    return one._replace(vms=VmList(report.of_projects))
            return one._replace(vms=one.vms.of_projects(projects))

        return [with_current_vms(one) for one in self.cached()]

    async def _refresh_node_states(
        self, timeout_seconds: float, questions: Mapping[str, HostQuery]
    ) -> Mapping[str, QueryResult]:
        earlier = dict(self._reports)
        # A delta applies to the version that was requested, whatever arrives meanwhile.
        lists = {id: one.vms for id, one in self._known.items()}
        lists |= {id: self._versions[id][1] for id, q in questions.items() if q.version is not None}
        responses = await self._query_nodes(questions, timeout_seconds)
        self._known = {
            node.id: self._state_from_response(
                node, responses[node.id], lists.get(node.id, VmList())
            )
            if node.id in responses
            else self._known[node.id]._replace(node=node)
            for node in self._peers.all_nodes()
            if node.id in responses or node.id in self._known
        }
        for id, one in self._known.items():
            # Gossip that arrived during the wait may be newer than a response.
            report = self._reports.get(id)
            if report and report is not earlier.get(id) and report.number > one.number:
                self._apply_gossiped_report(id)
        states = Counter(one.state for one in self._known.values())
        for state, status in STATUS.items():
            NODES.set(states[state], status)
        UNREACHABLE.values.clear()
        for one in self._known.values():
            if one.state == "silent":
                UNREACHABLE.set(1, one.node.name)
        unheard = [id for id, one in self._known.items() if one.heard_at is None]
        if unheard:
            await self._query_indirectly(unheard)
        return responses

    def _state_from_response(self, node: Node, response: QueryResult, vms: VmList) -> Neighbour:
        """Build a peer's state from its response to a host query, or from the query's error."""
        before = self._known.get(node.id, Neighbour(node, "silent"))
        if isinstance(response, NovaCronError):
            responded = isinstance(response, UnknownRequestError | PeerStartingError)
            why = response.why if responded else str(response)
            return before._replace(node=node, state="silent", why=why)
        if isinstance(response, Room):
            return _neighbour_of_old_release(node, response)
        if response.of_projects is not None:
            return before._replace(node=node)  # It does not bring the cached list up to date.
        report = _parse_report(response, vms, before.host)
        if (version := response.version) is not None:
            if version.count != len(report.vms):
                self._versions.pop(node.id, None)
                why = f"invalid host report: it has {len(report.vms)} of {version.count} VMs"
                return before._replace(node=node, state="silent", why=why)
            self._versions[node.id] = version.id, report.vms
        return self._state_from_report(node, report)

    def _state_from_report(self, node: Node, report: _Report) -> Neighbour:
        """Build a peer's cached state from the host status and VM list that it reported."""
        if isinstance(report.host, str):
            before = self._known.get(node.id, Neighbour(node, "silent"))
            return before._replace(node=node, state="silent", why=report.host)
        host, number, vms, listed_at = report
        return Neighbour(node, "answers", "", clock.wall(), host, vms, number, listed_at)

    async def _query_indirectly(self, unheard: Sequence[str]) -> None:
        """Ask reachable peers about the nodes that have not responded since this one started."""
        others = sample([id for id, one in self._known.items() if one.state == "answers"])
        question = HostQuery(about=tuple(unheard))
        responses = await self._query_nodes(dict.fromkeys(others, question), SHORT_TIMEOUT_SECONDS)
        reports = [answer for answer in responses.values() if isinstance(answer, HostReport)]
        for heard in (heard for report in reports for heard in report.about or ()):
            one = self._known.get(heard.id)
            if one is not None and heard.heard_at > (one.heard_at or 0.0):
                # A later release may describe hosts in another way; only this hint is lost by that.
                with suppress(TypeError, ValueError, KeyError):
                    if one.node.id not in self._reports:
                        one = one._replace(host=read_host(heard.host), vms=VmList(heard.vms))
                    self._known[one.node.id] = one._replace(heard_at=heard.heard_at)

    async def _serve_host_query(self, node: str, query: HostQuery) -> HostReport:
        """Answer a peer with this host's status and VMs, or with those cached of other nodes."""
        if query.about is None:
            return await self._report(query)
        known = [self._known[id] for id in query.about if id in self._known]
        return HostReport(
            about=tuple(
                Hearsay(
                    id=one.node.id,
                    heard_at=one.heard_at,
                    host=one.host.to_wire(),
                    vms=list(one.vms),
                )
                for one in known
                if one.heard_at is not None and one.host is not None
            )
        )

    async def _query_nodes(
        self, questions: Mapping[str, HostQuery], timeout_seconds: float
    ) -> dict[str, QueryResult]:
        """Query nodes concurrently; return each one's response or error, by node id."""
        responses: dict[str, QueryResult] = {}
        seen = self._peers.round_trips()

        async def query_with_timeout(id: str, question: HostQuery) -> None:
            before = self._known.get(id)
            is_down = before is not None and before.state == "silent" and id not in seen
            limit_seconds = (
                min(timeout_seconds, SHORT_TIMEOUT_SECONDS)
                if is_down and timeout_seconds <= QUERY_TIMEOUT_SECONDS
                else timeout_seconds
            )
            responses[id] = VmUnresponsiveError(f"no response within {limit_seconds:g} s")
            with stalls.move_on_after(limit_seconds):
                try:
                    responses[id] = await self._query_node(id, question)
                except NovaCronError as exc:
                    responses[id] = exc

        async with trio.open_nursery() as nursery:
            for id, question in questions.items():
                nursery.start_soon(query_with_timeout, id, question)
        return responses

    async def _query_node(self, id: str, question: HostQuery) -> HostReport | Room:
        """Ask a peer for its host status and VMs; fall back to asking for free capacity."""
        try:
            return await HOST_READ.call(self._peers, id, question)
        except UnknownRequestError:
            return await ROOM.call(self._peers, id, Empty())

    async def ask_for_vm(
        self, reference: str, only: Collection[str] | None = None
    ) -> Mapping[str, QueryResult]:
        """Ask all nodes, or *only* those with these ids, for matching VMs. Caches nothing."""
        ids = [node.id for node in self._peers.all_nodes() if only is None or node.id in only]
        return await self._query_nodes(
            dict.fromkeys(ids, HostQuery(find=reference)), QUERY_TIMEOUT_SECONDS
        )

    def is_connected(self, id: str) -> bool:
        return id in self._peers.round_trips()

    @property
    def has_just_started(self) -> bool:
        """Whether this node may not have heard from every peer yet."""
        return clock.monotonic() - self._started_at < START_SECONDS

    def find(self, reference: str) -> Node:
        """Return the node, possibly this one, with that name, id or id prefix.

        Raises VmNotFoundError if none matches, VmInvalidError if several do.
        """
        return find_node([self.own, *self._peers.all_nodes()], reference)


def find_node(nodes: Sequence[Node], reference: str) -> Node:
    """Return the one of *nodes* with that name, id or id prefix."""
    lowered = reference.lower()
    found = (
        [node for node in nodes if node.id == lowered]
        or [node for node in nodes if node.name.lower() == lowered]
        or [
            node
            for node in nodes
            if len(lowered) >= MIN_ID_PREFIX_LENGTH and node.id.startswith(lowered)
        ]
    )
    if len(found) == 1:
        return found[0]
    if found:
        raise VmInvalidError(
            f"ambiguous node reference {reference}",
            why=f"the reference matches the ids {', '.join(node.id for node in found)}",
            remedy="use a unique id prefix",
        )
    raise VmNotFoundError(
        f"node {reference} not found",
        why=f"the known nodes are {', '.join(node.name for node in nodes)}",
        remedy="list the nodes with `novacron nodes`",
        missing="node",
    )


def sample(ids: Collection[str]) -> list[str]:
    return random.sample([*ids], min(len(ids), MAX_SAMPLE))


def _is_in_doubt(one: Neighbour, is_connected: bool, gossips: bool) -> bool:
    """Return whether a query may tell more of a node than its reports have."""
    if one.state == "silent" or (host := one.host) is None:
        return is_connected or one.why == NOT_QUERIED
    return not (is_connected and gossips and host.reserves_names and host.is_probed)


def _parse_report(report: HostReport, vms: VmList, host: HostStatus | None = None) -> _Report:
    """Parse a host report, applying its changes to *vms*; *host* stands in if it has none."""
    if report.vms is not None:
        vms = VmList(report.vms)
    elif report.changed or report.removed:
        vms = vms.with_changes(report.changed or (), report.removed or ())
    try:
        if report.host is not None or host is None:
            host = read_host(report.host or {})
        return _Report(host, report.number, vms, report.version.time if report.version else None)
    except (TypeError, ValueError, KeyError) as exc:
        return _Report(f"invalid host report: {exc}", report.number, vms)


def _neighbour_of_old_release(node: Node, room: Room) -> Neighbour:
    """Build the state of a peer whose old release reports only its cordon and free memory."""
    host = HostStatus(
        node.id,
        node.name,
        LEGACY_RELEASE,
        cordoned=room.cordoned,
        memory_limit_bytes=room.free_bytes,
    )
    why = f"release {LEGACY_RELEASE} does not report its VMs to other nodes"
    return Neighbour(node, "older", why, clock.wall(), host)
