"""Reconciles etcd's membership on the leader, one change at a time.

Each pass rereads etcd's member list, the source of truth, so a new leader resumes after a crash.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from typing import Final, Protocol

import trio

from novacron.cluster.state.errors import VoterRefusedError
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.etcd.member import MemberInfo as EtcdSeat
from novacron.cluster.state.messages import (
    ASSIGN_MEMBER_METHOD,
    MemberConfig,
    VoterReport,
    encode_message_body,
    raise_for_error,
    unpack,
)
from novacron.cluster.state.store import StateStore
from novacron.cluster.state.voter_list import VoterList
from novacron.cluster.state.voters.core import (
    REPLACE_AFTER_SECONDS,
    MemberState,
    Node,
    Step,
    next_step,
)
from novacron.errors import NovaCronError
from novacron.network import Network
from novacron.pacing.retry import seconds_to_tick
from novacron.parsing.address import host_of

logger = logging.getLogger("novacron.state")

VOTER_LIST_KEY: Final = "cluster/keepers"
"""Holds the node ids of the voters and learners; its revision orders the lists."""
_STEP_DESCRIPTIONS: Final = {
    "found": "migrating the cluster state to etcd on {}",
    "add": "adding {} as a learner",
    "start": "starting the learner on {}",
    "promote": "promoting {} to voter",
    "remove": "removing {} from etcd",
}
RECONCILE_INTERVAL_SECONDS: Final = 2.0
RETRY_SECONDS: Final = 0.5
MAX_CANDIDATES: Final = 12
"""Non-members asked in each pass whether they can vote."""
REQUEST_TIMEOUT_SECONDS: Final = 40.0


class LocalEtcd(Protocol):
    @property
    def member(self) -> Member | None:
        """The local etcd client; None while the state is in the node's file."""

    @property
    def is_etcd_running(self) -> bool:
        """Whether the local etcd process is running."""

    @property
    def hosts_cluster_file(self) -> bool:
        """Whether this node's file holds the cluster's state rather than a standalone one."""

    def status_report(self) -> VoterReport:
        """Return this node's report on its etcd member and its ability to vote."""

    async def admit_learner(self, node_id: str) -> None:
        """Let a new learner connect to this node's etcd peer port."""

    async def migrate_to_etcd(self) -> None:
        """Start the first etcd member on this node and migrate the state file into it."""


class MembershipReconciler:
    """Adds, promotes and removes etcd members while this node is the leader."""

    def __init__(
        self,
        own: str,
        network: Network,
        voter_list: VoterList,
        local: LocalEtcd,
        store: StateStore,
        max_voters: int,
        is_removal_confirmed: Callable[[str], bool],
    ) -> None:
        self._is_removal_confirmed = is_removal_confirmed
        self._own = own
        self._store = store
        self._network = network
        self._voter_list = voter_list
        self._local = local
        self._max_voters = max_voters
        self._last_seen: dict[str, float] = {}
        """When each node last responded (key ``node``) and its etcd last served (``node/etcd``)."""
        self._even_since = 0.0
        self._is_complete = False
        """Whether the last pass found all voters up, so that no other node need be asked."""
        self.expelled: set[str] = set()
        """Nodes whose certificate was revoked."""
        self.is_leader = False
        self.last_step = Step("none", "", "")
        self.pending_change = ""
        """A description of the last step, for operators."""

    async def run(self) -> None:
        """Reconcile etcd's membership in a loop, one change at a time."""
        while True:
            try:
                done = await self._reconcile_once()
            except NovaCronError as exc:
                done = self.is_leader = False
                logger.debug("cannot reconcile the etcd membership: %s", exc)
            if not done:
                await trio.sleep(seconds_to_tick(trio.current_time(), RECONCILE_INTERVAL_SECONDS))

    async def _reconcile_once(self) -> bool:
        """Make at most one membership change; return whether to check again at once."""
        member = self._local.member
        rows: list[EtcdSeat] = []
        if member is not None:
            if not self._local.is_etcd_running:
                self.is_leader = False
                return False
            status = await member.get_etcd_status()
            self.is_leader = status.leader != 0 and status.leader == status.id
            if not self.is_leader:
                self._last_seen.clear()
                self._even_since = 0.0
                return False
            rows = await member.seats()
        elif not self._local.hosts_cluster_file or len(self._network.nodes()) < 2:
            return False
        else:
            self.is_leader = True
        reports = await self._collect_reports(rows)
        members = [self._member_state_from_reports(row, reports) for row in rows]
        if member is not None:
            await self._publish_voter_list(members)
        step = next_step(
            self._own,
            self._node_states_from_reports(reports),
            members,
            max_voters=self._max_voters,
            even_seconds=self._seconds_with_even_voters(members),
        )
        if step[:2] != self.last_step[:2] and step.kind != "none":
            logger.info("etcd membership change: %s %s: %s", step.kind, step.node, step.why)
        self.last_step = step
        serving = [one for one in members if one.is_up and not (one.learner or one.removed)]
        self._is_complete = len(serving) == len(members) == self._max_voters
        self.pending_change = self._describe_membership_step(step)
        if step.kind == "none":
            return False
        try:
            await self._apply_membership_step(step, member, rows, reports)
        except VoterRefusedError as exc:
            # The learner is behind or the last change is too recent; etcd accepts it shortly.
            self.pending_change = (
                f"{self._describe_membership_step(step)}; deferred by etcd: {exc.why}"
            )
            await trio.sleep(RETRY_SECONDS)
        return True

    def _describe_membership_step(self, step: Step) -> str:
        if step.kind == "none":
            return step.why
        name = self._network.members.name_of(step.node)
        return f"{_STEP_DESCRIPTIONS[step.kind].format(name)}: {step.why}"

    async def _collect_reports(self, rows: list[EtcdSeat]) -> dict[str, VoterReport]:
        """Fetch status reports from the members and some candidate nodes."""
        reports = {self._own: self._local.status_report()}
        member_nodes = [row.name for row in rows if row.name]
        others = [row["node_id"] for row in self._network.nodes()[1:]]
        spare = [node for node in others if node not in member_nodes][:MAX_CANDIDATES]
        if self._is_complete and self._network.is_large():
            spare = []

        async def fetch_voter_report(node: str) -> None:
            """Connect to *node* and collect its etcd member status, if it responds."""
            if self._network.session(node) is None:
                try:
                    with trio.move_on_after(1.0):
                        await self._network.reach(node)
                except NovaCronError:
                    return
            report = await self._voter_list.fetch_report(node)
            if report is not None:
                reports[node] = report

        async with trio.open_nursery() as nursery:
            for node in {*member_nodes, *spare} - {self._own}:
                nursery.start_soon(fetch_voter_report, node)
        now = trio.current_time()
        # A node that has joined again is no longer expelled.
        self.expelled -= reports.keys()
        for node, report in reports.items():
            self._last_seen[node] = now
            if report.state == "serves":
                self._last_seen[f"{node}/etcd"] = now
        return reports

    def _seconds_since_last_seen(self, name: str) -> float:
        now = trio.current_time()
        return now - self._last_seen.setdefault(name, now - 0.001)

    def _node_states_from_reports(self, reports: dict[str, VoterReport]) -> list[Node]:
        newest = max(
            (_parse_major_minor_version(report.version) for report in reports.values()),
            default=(0, 0),
        )
        found = []
        for row in self._network.nodes():
            node, name = row["node_id"], row["name"] or row["node_id"][:8]
            report = reports.get(node)
            if report is None:
                found.append(
                    Node(node, name, self._seconds_since_last_seen(node), "the node is unreachable")
                )
                continue
            why = report.why_not
            if not why and _parse_major_minor_version(report.version) < newest:
                why = f"etcd {report.version} is older than on the other nodes"
            found.append(Node(node, name, 0.0, why))
        return found

    def _member_state_from_reports(
        self, row: EtcdSeat, reports: dict[str, VoterReport]
    ) -> MemberState:
        node = row.name or next(
            (node for node, report in reports.items() if report.url == row.peer_url), ""
        )
        report = reports.get(node)
        started = report is not None and report.member == row.id
        gone = node in self.expelled or (report is not None and bool(row.name) and not started)
        if node == self._own:
            down_seconds, started, gone = 0.0, True, False
        elif row.learner:
            # A learner does not serve until it has caught up, which it does by itself.
            down_seconds = 0.0 if report is not None else self._seconds_since_last_seen(node)
        else:
            down_seconds = (
                0.0
                if report and report.state == "serves"
                else self._seconds_since_last_seen(f"{node}/etcd")
            )
        removed = (
            report is None
            and node in self._network.members.removed
            # Any peer can claim a removal, and must not gain a vote by that.
            and (
                down_seconds >= REPLACE_AFTER_SECONDS
                or self._is_removal_confirmed(node)
                or self._is_address_reused(row)
            )
        )
        return MemberState(
            node, row.learner, started or bool(row.name), down_seconds, gone, removed
        )

    def _is_address_reused(self, row: EtcdSeat) -> bool:
        """Return whether another node connects from the member's IP, as after a reinstall."""
        host = host_of(row.peer_url.removeprefix("https://"))
        return any(
            session.node_id != row.name and host_of(session.stream.peer_address) == host
            for session in self._network.sessions()
        )

    def _seconds_with_even_voters(self, members: list[MemberState]) -> float:
        """Return how long etcd has had an even number of voting members."""
        voters = sum(not member.learner for member in members)
        now = trio.current_time()
        if voters % 2 or not voters:
            self._even_since = now
        return now - (self._even_since or now)

    async def _publish_voter_list(self, members: list[MemberState]) -> None:
        """Store the voter list if it has changed, and announce it to all nodes."""
        nodes = tuple(
            sorted(member.node for member in members if member.started and not member.learner)
        )
        copies = tuple(
            sorted(member.node for member in members if member.started and member.learner)
        )
        value = json.dumps([nodes, copies]).encode()
        entry = await self._store.get(VOTER_LIST_KEY)
        if entry is not None and entry.value == value:
            revision = entry.revision
        else:
            revision = await self._store.put(VOTER_LIST_KEY, value)
        await self._voter_list.announce(revision, nodes, copies)

    async def _apply_membership_step(
        self,
        step: Step,
        member: Member | None,
        rows: list[EtcdSeat],
        reports: dict[str, VoterReport],
    ) -> None:
        if step.kind == "found":
            await self._local.migrate_to_etcd()
            return
        assert member is not None
        if step.kind == "add":
            await member.add_learner(reports[step.node].url)
        elif step.kind == "start":
            cluster = ",".join(f"{row.name or step.node}={row.peer_url}" for row in rows)
            (row,) = (row for row in rows if not row.name)
            await self._local.admit_learner(step.node)
            await self._ask_node_to_start_or_leave(
                step.node, MemberConfig(row.peer_url, cluster, False, row.id)
            )
        else:
            row = next(
                row
                for row in rows
                if self._member_state_from_reports(row, reports).node == step.node
            )
            if step.kind == "promote":
                await member.promote(row.id)
            else:
                await member.remove(row.id)
                if step.node not in reports:
                    # Dialling a dead node would delay its successor; it finds out if it returns.
                    return
                try:
                    await self._ask_node_to_start_or_leave(step.node, None)
                except NovaCronError as exc:
                    # The node learns it from the voter list instead.
                    logger.info(
                        "cannot notify node %s of its removal from etcd: %s", step.node, exc
                    )

    async def _ask_node_to_start_or_leave(self, node: str, config: MemberConfig | None) -> None:
        """Ask a node to start an etcd member with *config*, or to remove its member if None."""
        session = self._network.session(node) or await self._network.reach(node)
        body = encode_message_body({"seating": None if config is None else config._asdict()})
        raise_for_error(
            unpack(
                await session.request(ASSIGN_MEMBER_METHOD, body, within=REQUEST_TIMEOUT_SECONDS)
            )
        )


def _parse_major_minor_version(version: str) -> tuple[int, int]:
    parts = [int(part) for part in version.split(".")[:2] if part.isdecimal()]
    return (parts[0], parts[1]) if len(parts) == 2 else (0, 0)
