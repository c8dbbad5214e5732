"""Reconciles etcd's membership on the leader, one change at a time.

etcd's member list is the source of truth. Each pass reads it again, so a new leader resumes
whatever a crash interrupted.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable
from typing import Final, Protocol

import trio

from novacron.address import host_of
from novacron.cluster.state.errors import VoterRefusedError
from novacron.cluster.state.etcd.member import Member
from novacron.cluster.state.etcd.member import Seat as EtcdSeat
from novacron.cluster.state.keepers import KeeperList
from novacron.cluster.state.messages import (
    SEAT,
    About,
    Seating,
    pack,
    raise_failure,
    unpack,
)
from novacron.cluster.state.store import StateStore
from novacron.cluster.state.voters.core import REPLACED_AFTER, Node, Seat, Step, next_step
from novacron.errors import NovaCronError
from novacron.network import Network

logger = logging.getLogger("novacron.state")

KEEPERS: Final = "cluster/keepers"
"""Holds the node ids of the voters and learners; its revision orders the lists."""
_COMING: Final = {
    "found": "migrating the cluster state to etcd on {}",
    "add": "adding {} as a learner",
    "start": "starting the learner on {}",
    "promote": "promoting {} to voter",
    "remove": "removing {} from etcd",
}
EVERY: Final = 2.0
AGAIN: Final = 0.5
MOST_ASKED: Final = 12
"""Non-members asked in each pass whether they can vote."""
ANSWER: Final = 40.0


class Seats(Protocol):
    """The operations on this node's own etcd."""

    @property
    def member(self) -> Member | None:
        """The local etcd client; None while the state is in the node's file."""
        ...

    @property
    def runs(self) -> bool:
        """Whether the local etcd process is running."""
        ...

    @property
    def founds(self) -> bool:
        """Whether this node's file holds the cluster's state rather than a standalone one."""
        ...

    def about(self) -> About: ...

    async def admit(self, node_id: str) -> None:
        """Let a new learner connect to this node's etcd peer port."""
        ...

    async def found(self) -> None:
        """Start the first etcd member on this node and migrate the state file into it."""
        ...


class Growth:
    """Adds, promotes and removes etcd members while this node is the leader.

    Args:
      is_removal_confirmed: Whether a voter has confirmed a node's removal.
    """

    def __init__(
        self,
        own: str,
        network: Network,
        keepers: KeeperList,
        seats: Seats,
        store: StateStore,
        wanted: int,
        is_removal_confirmed: Callable[[str], bool],
    ) -> None:
        self._is_removal_confirmed = is_removal_confirmed
        self._own = own
        self._store = store
        self._network = network
        self._keepers = keepers
        self._seats = seats
        self._wanted = wanted
        self._served: dict[str, float] = {}
        """When each node last responded (key ``node``) and its etcd last served (``node/etcd``)."""
        self._even_since = 0.0
        self.expelled: set[str] = set()
        """Nodes whose certificate was revoked."""
        self.leads = False
        self.last = Step("none", "", "")
        self.coming = ""
        """A description of the last step, for operators."""

    async def run(self) -> None:
        while True:
            try:
                done = await self._pass()
            except NovaCronError as exc:
                done = self.leads = False
                logger.debug("cannot reconcile the etcd membership: %s", exc)
            if not done:
                await trio.sleep(EVERY)

    async def _pass(self) -> bool:
        """Make at most one membership change; return whether to check again at once."""
        member = self._seats.member
        rows: list[EtcdSeat] = []
        if member is not None:
            if not self._seats.runs:
                self.leads = False
                return False
            standing = await member.standing()
            self.leads = standing.leader != 0 and standing.leader == standing.id
            if not self.leads:
                self._served.clear()
                self._even_since = 0.0
                return False
            rows = await member.seats()
        elif not self._seats.founds or len(self._network.nodes()) < 2:
            return False
        else:
            self.leads = True
        said = await self._survey(rows)
        seats = [self._seat(row, said) for row in rows]
        if member is not None:
            await self._publish(seats)
        step = next_step(
            self._own,
            self._nodes(said),
            seats,
            wanted=self._wanted,
            even_for=self._even_for(seats),
        )
        if step[:2] != self.last[:2] and step.kind != "none":
            logger.info("etcd membership change: %s %s: %s", step.kind, step.node, step.why)
        self.last = step
        self.coming = self._told(step)
        if step.kind == "none":
            return False
        try:
            await self._do(step, member, rows, said)
        except VoterRefusedError as exc:
            # The learner is behind or the last change is too recent; etcd accepts it shortly.
            self.coming = f"{self._told(step)}; deferred by etcd: {exc.why}"
            await trio.sleep(AGAIN)
        return True

    def _told(self, step: Step) -> str:
        if step.kind == "none":
            return step.why
        name = self._network.members.name_of(step.node)
        return f"{_COMING[step.kind].format(name)}: {step.why}"

    # --- Observation - -----------------------------------------------------------------------------

    async def _survey(self, rows: list[EtcdSeat]) -> dict[str, About]:
        """Fetch status reports from the members and some candidate nodes."""
        said = {self._own: self._seats.about()}
        seated = [row.name for row in rows if row.name]
        others = [row["node_id"] for row in self._network.nodes()[1:]]
        spare = [node for node in others if node not in seated][:MOST_ASKED]

        async def ask(node: str) -> None:
            if self._network.session(node) is None:
                try:
                    with trio.move_on_after(1.0):
                        await self._network.reach(node)
                except NovaCronError:
                    return
            about = await self._keepers.ask(node)
            if about is not None:
                said[node] = about

        async with trio.open_nursery() as nursery:
            for node in {*seated, *spare} - {self._own}:
                nursery.start_soon(ask, node)
        now = trio.current_time()
        # A node that has joined again is no longer expelled.
        self.expelled -= said.keys()
        for node, about in said.items():
            self._served[node] = now
            if about.state == "serves":
                self._served[f"{node}/etcd"] = now
        return said

    def _away(self, name: str) -> float:
        now = trio.current_time()
        return now - self._served.setdefault(name, now - 0.001)

    def _nodes(self, said: dict[str, About]) -> list[Node]:
        newest = max((_minor(about.version) for about in said.values()), default=(0, 0))
        found = []
        for row in self._network.nodes():
            node, name = row["node_id"], row["name"] or row["node_id"][:8]
            about = said.get(node)
            if about is None:
                found.append(Node(node, name, self._away(node), "the node is unreachable"))
                continue
            why = about.why_not
            if not why and _minor(about.version) < newest:
                why = f"etcd {about.version} is older than on the other nodes"
            found.append(Node(node, name, 0.0, why))
        return found

    def _seat(self, row: EtcdSeat, said: dict[str, About]) -> Seat:
        node = row.name or next(
            (node for node, about in said.items() if about.url == row.peer_url), ""
        )
        about = said.get(node)
        started = about is not None and about.member == row.id
        gone = node in self.expelled or (about is not None and bool(row.name) and not started)
        if node == self._own:
            away, started, gone = 0.0, True, False
        elif row.learner:
            # A learner does not serve until it has caught up, which it does by itself.
            away = 0.0 if about is not None else self._away(node)
        else:
            away = 0.0 if about and about.state == "serves" else self._away(f"{node}/etcd")
        removed = (
            about is None
            and node in self._network.members.removed
            # Any peer can claim a removal, and must not gain a vote by that.
            and (away >= REPLACED_AFTER or self._is_removal_confirmed(node) or self._has_heir(row))
        )
        return Seat(node, row.learner, started or bool(row.name), away, gone, removed)

    def _has_heir(self, row: EtcdSeat) -> bool:
        """Return whether another node connects from the member's IP, as after a reinstall."""
        host = host_of(row.peer_url.removeprefix("https://"))
        return any(
            session.node_id != row.name and host_of(session.stream.peer_address) == host
            for session in self._network.sessions()
        )

    def _even_for(self, seats: list[Seat]) -> float:
        voters = sum(not seat.learner for seat in seats)
        now = trio.current_time()
        if voters % 2 or not voters:
            self._even_since = now
        return now - (self._even_since or now)

    async def _publish(self, seats: list[Seat]) -> None:
        """Store the voter list if it has changed, and announce it to all nodes."""
        nodes = tuple(sorted(seat.node for seat in seats if seat.started and not seat.learner))
        copies = tuple(sorted(seat.node for seat in seats if seat.started and seat.learner))
        value = json.dumps([nodes, copies]).encode()
        entry = await self._store.get(KEEPERS)
        if entry is not None and entry.value == value:
            revision = entry.revision
        else:
            revision = await self._store.put(KEEPERS, value)
        await self._keepers.announce(revision, nodes, copies)

    # --- Actions ---- ------------------------------------------------------------------------------

    async def _do(
        self, step: Step, member: Member | None, rows: list[EtcdSeat], said: dict[str, About]
    ) -> None:
        if step.kind == "found":
            await self._seats.found()
            return
        assert member is not None
        if step.kind == "add":
            await member.add_learner(said[step.node].url)
        elif step.kind == "start":
            cluster = ",".join(f"{row.name or step.node}={row.peer_url}" for row in rows)
            (row,) = (row for row in rows if not row.name)
            await self._seats.admit(step.node)
            await self._tell(step.node, Seating(row.peer_url, cluster, False, row.id))
        else:
            row = next(row for row in rows if self._seat(row, said).node == step.node)
            if step.kind == "promote":
                await member.promote(row.id)
            else:
                await member.remove(row.id)
                if step.node not in said:
                    # Dialling a dead node would delay its successor; it finds out if it returns.
                    return
                try:
                    await self._tell(step.node, None)
                except NovaCronError as exc:
                    # The node learns it from the voter list instead.
                    logger.info(
                        "cannot notify node %s of its removal from etcd: %s", step.node, exc
                    )

    async def _tell(self, node: str, seating: Seating | None) -> None:
        session = self._network.session(node) or await self._network.reach(node)
        body = pack({"seating": None if seating is None else seating._asdict()})
        raise_failure(unpack(await session.request(SEAT, body, within=ANSWER)))


def _minor(version: str) -> tuple[int, int]:
    parts = [int(part) for part in version.split(".")[:2] if part.isdecimal()]
    return (parts[0], parts[1]) if len(parts) == 2 else (0, 0)
