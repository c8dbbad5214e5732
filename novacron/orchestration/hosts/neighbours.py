"""The other hosts of the cluster, and where a machine is.

The node that a machine is on is the truth about it. So the others are asked when it matters. In between, and when
they do not answer, their reports count, which come by gossip; nodes that send none are asked now and then.
"""

from __future__ import annotations

import difflib
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final, Literal

import trio

from novacron.errors import NovaCronError
from novacron.observe import Gauge
from novacron.orchestration.hosts.calls import HOST_READ, ROOM, Hearsay, HostQuery, HostReport, Room
from novacron.orchestration.hosts.status import HostStatus, read_host
from novacron.orchestration.hosts.vm_list import VmList
from novacron.orchestration.peer_calls import Empty
from novacron.orchestration.peers import Node, Peers, UnknownRequestError
from novacron.orchestration.references import SHORTEST, ambiguous_name
from novacron.record import Record
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnresponsiveError

PATIENCE: Final = 1.0
"""Seconds that a look at all takes at most."""
SHORT_PATIENCE: Final = 0.3
"""The same for a node that did not answer the last time and has no session: it is not to slow every
command down."""
LONG_PATIENCE: Final = 5.0
"""The same where nobody waits for it."""
EVERY: Final = 15.0
"""Seconds between two looks that nobody asked for, so that something is known of a node that fails."""
START_SECONDS: Final = 60.0
"""For so long after its start, this node expects to hear of the others' VMs."""
BEFORE: Final = "0.1.0"
"""The last release whose nodes know nothing of this."""

State = Literal["answers", "silent", "older"]
STATUS: Final[dict[State, str]] = {"answers": "up", "silent": "unknown", "older": "older"}
"""The fields of a host's status that callers see."""
NODES: Final = Gauge(
    "novacron_cluster_nodes",
    "Other nodes of the cluster. up: they answer this one. unknown: they do not, and others may see them. older: "
    "their release tells nothing of their machines.",
    ("status",),
)


class Neighbour(Record):
    """Another node, as far as it is known."""

    node: Node
    state: State
    why: str = ""
    """Why nothing is known now; else empty."""
    heard_at: float | None = None
    """When it answered last, in seconds since the epoch; None: never since this node started."""
    host: HostStatus | None = None
    """As it said last."""
    machines: VmList = VmList()
    """In short, as it said last."""
    number: int = 0
    """The version of this list, which grows when something changes there."""

    @property
    def status(self) -> str:
        return STATUS[self.state]


class Search(Record):
    """What the other nodes have under a name or id."""

    found: Mapping[str, tuple[Neighbour, str]]
    """Node and name by VM id; from its last report where a node does not answer."""
    reserving: Mapping[str, Node]
    """The nodes that are giving the name to a VM, by its id."""
    answered: Collection[str]
    """Ids of nodes."""


class _Report(Record):
    """A node's report by gossip, with all its VMs."""

    host: HostStatus | str
    """Or why it is invalid."""
    number: int
    vms: VmList


Answer = HostReport | Room | NovaCronError
"""A node's answer, or the reason why there is none."""


class Neighbours:
    """Args:
    report: Reports on this node's host and VMs.
    """

    def __init__(
        self, own: Node, peers: Peers, report: Callable[[HostQuery], Awaitable[HostReport]]
    ) -> None:
        self.own = own
        self._peers = peers
        self._report = report
        self._known: dict[str, Neighbour] = {}
        self._reports: dict[str, _Report] = {}
        """The last of each node that has come by gossip."""
        self._started_at = time.monotonic()
        HOST_READ.serve(peers, self._answer)

    async def run(self) -> None:
        """Keep in mind what the others are like."""
        while True:
            seen = self._peers.sees()
            questions: dict[str, HostQuery] = {}
            for one in self.known():
                id = one.node.id
                reported = self._reports[id].number if id in self._reports else None
                if one.state == "answers" and id in seen and reported == one.number:
                    self._known[id] = one._replace(heard_at=time.time())
                else:
                    # The reports bring what changes without an event.
                    changes_only = True if id in self._reports else None
                    questions[id] = HostQuery(number=one.number or None, changes_only=changes_only)
            await self._look(LONG_PATIENCE, questions)
            await trio.sleep(EVERY)

    def hear(self, id: str, report: HostReport | None) -> None:
        """Take what a node says of itself unasked, perhaps by way of others; None: it says nothing any more."""
        if report is None:
            self._reports.pop(id, None)
            return
        vms = self._reports[id].vms if id in self._reports else VmList()
        self._reports[id] = _read(report, vms)
        self._take_report(id)

    def _take_report(self, id: str) -> None:
        node = next((node for node in self._peers.all() if node.id == id), None)
        if node is None:
            return
        before, report = self._known.get(id, Neighbour(node, "silent")), self._reports[id]
        if report.number < before.number:
            # An answer was quicker.
            return
        one = self._reported(node, report)
        if id not in self._peers.sees():
            why = before.why or "there is no session with it"
            one = one._replace(state="silent", why=why, heard_at=before.heard_at)
        self._known[id] = one

    def known(self) -> Sequence[Neighbour]:
        """The others as they were heard of last, by name. Waits for nobody."""
        found = [
            self._known.get(node.id, Neighbour(node, "silent", "it was not asked yet"))
            for node in self._peers.all()
        ]
        return sorted(found, key=lambda one: (one.node.name.lower(), one.node.id))

    def why_down(self, id: str) -> str:
        """Why asking this node is pointless: it failed to answer, and has no session. Else empty."""
        one = self._known.get(id)
        if one is None or one.state != "silent" or id in self._peers.sees():
            return ""
        return one.why or "there is no session with it"

    async def look(self, patience: float = PATIENCE) -> Sequence[Neighbour]:
        """The same once all have answered, or *patience* is over."""
        await self._look(patience, {node.id: HostQuery() for node in self._peers.all()})
        return self.known()

    async def look_for_changes(self) -> Sequence[Neighbour]:
        """As :meth:`look`, at a cost that does not grow with the VMs. Each is as of its last event, so
        figures such as its uptime are old."""
        questions = {
            one.node.id: HostQuery(number=one.number or None, changes_only=True)
            for one in self.known()
        }
        await self._look(PATIENCE, questions)
        return self.known()

    async def _look(self, patience: float, questions: Mapping[str, HostQuery]) -> None:
        earlier = dict(self._reports)
        # An answer builds on the version that was asked with, whatever comes meanwhile.
        lists = {id: one.machines for id, one in self._known.items()}
        answers = await self._ask_all(questions, patience)
        self._known = {
            node.id: self._judged(node, answers[node.id], lists.get(node.id, VmList()))
            if node.id in answers
            else self._known[node.id]._replace(node=node)
            for node in self._peers.all()
            if node.id in answers or node.id in self._known
        }
        for id, one in self._known.items():
            # What has come while the slowest was waited for may be newer than an answer.
            report = self._reports.get(id)
            if report and report is not earlier.get(id) and report.number > one.number:
                self._take_report(id)
        states = Counter(one.state for one in self._known.values())
        for state, status in STATUS.items():
            NODES.set(states[state], status)
        unheard = [id for id, one in self._known.items() if one.heard_at is None]
        if unheard:
            await self._ask_about(unheard)

    def _judged(self, node: Node, answer: Answer, vms: VmList) -> Neighbour:
        before = self._known.get(node.id, Neighbour(node, "silent"))
        if isinstance(answer, NovaCronError):
            why = answer.why if isinstance(answer, UnknownRequestError) else str(answer)
            return before._replace(node=node, state="silent", why=why)
        if isinstance(answer, Room):
            return _of_an_older_release(node, answer)
        return self._reported(node, _read(answer, vms))

    def _reported(self, node: Node, report: _Report) -> Neighbour:
        if isinstance(report.host, str):
            before = self._known.get(node.id, Neighbour(node, "silent"))
            return before._replace(node=node, state="silent", why=report.host)
        return Neighbour(node, "answers", "", time.time(), report.host, report.vms, report.number)

    async def _ask_about(self, unheard: Sequence[str]) -> None:
        """Ask the others about nodes that have not answered since this one started."""
        others = [id for id, one in self._known.items() if one.state == "answers"]
        question = HostQuery(about=tuple(unheard))
        answers = await self._ask_all(dict.fromkeys(others, question), SHORT_PATIENCE)
        reports = [answer for answer in answers.values() if isinstance(answer, HostReport)]
        for heard in (heard for report in reports for heard in report.about or ()):
            one = self._known.get(heard.id)
            if one is not None and heard.heard_at > (one.heard_at or 0.0):
                # A later release may describe hosts in another way; only this hint is lost by that.
                with suppress(TypeError, ValueError, KeyError):
                    if one.node.id not in self._reports:
                        one = one._replace(host=read_host(heard.host), machines=VmList(heard.vms))
                    self._known[one.node.id] = one._replace(heard_at=heard.heard_at)

    async def _answer(self, node: str, query: HostQuery) -> HostReport:
        if query.about is None:
            return await self._report(query)
        known = [self._known[id] for id in query.about if id in self._known]
        return HostReport(
            about=tuple(
                Hearsay(
                    id=one.node.id,
                    heard_at=one.heard_at,
                    host=one.host.to_wire(),
                    vms=list(one.machines),
                )
                for one in known
                if one.heard_at is not None and one.host is not None
            )
        )

    async def _ask_all(
        self, questions: Mapping[str, HostQuery], patience: float
    ) -> dict[str, Answer]:
        """The answers that arrive within *patience*, by node id."""
        answers: dict[str, Answer] = {}
        seen = self._peers.sees()

        async def ask(id: str, question: HostQuery) -> None:
            before = self._known.get(id)
            gone = before is not None and before.state == "silent" and id not in seen
            within = min(patience, SHORT_PATIENCE) if gone and patience <= PATIENCE else patience
            answers[id] = VmUnresponsiveError(f"it did not answer within {within:g} s")
            with trio.move_on_after(within):
                try:
                    answers[id] = await self._ask(id, question)
                except NovaCronError as exc:
                    answers[id] = exc

        async with trio.open_nursery() as nursery:
            for id, question in questions.items():
                nursery.start_soon(ask, id, question)
        return answers

    async def _ask(self, id: str, question: HostQuery) -> HostReport | Room:
        try:
            return await HOST_READ.call(self._peers, id, question)
        except UnknownRequestError:
            # One that starts knows neither.
            return await ROOM.call(self._peers, id, Empty())

    def find(self, reference: str) -> Node:
        """The node of that name or id, or whose id begins so; maybe this one.

        Raises:
          VmNotFoundError: none is known.
          VmInvalidError: several are meant.
        """
        return find_node([self.own, *self._peers.all()], reference)

    # --- Where a machine is ----------------------------------------------------------------------

    async def search(self, reference: str) -> Search:
        """Ask all nodes for the VMs that *reference* may mean."""
        answers = await self._ask_all(
            {node.id: HostQuery(find=reference) for node in self._peers.all()}, PATIENCE
        )
        found: dict[str, tuple[Neighbour, str]] = {}
        reserving, answered = {}, set()
        # One that moves may be on two; the one that answers counts.
        asked = [one for one in self.known() if one.node.id in answers]
        for one in sorted(
            asked, key=lambda one: not isinstance(answers[one.node.id], NovaCronError)
        ):
            answer = answers[one.node.id]
            if isinstance(answer, NovaCronError):
                one = one._replace(state="silent", why=str(answer))
                matching = [vm for vm in one.machines if is_meant(reference, vm)]
            elif isinstance(answer, Room):
                matching = []
            else:
                one, matching = one._replace(state="answers"), answer.vms or []
                answered.add(one.node.id)
                if answer.reserving is not None:
                    reserving[answer.reserving] = one.node
            found |= {vm["id"]: (one, vm["name"]) for vm in matching}
        return Search(found, reserving, answered)

    async def owner(
        self,
        reference: str,
        still_has_name: Callable[[Neighbour, str, str], bool] = lambda *_: True,
    ) -> Neighbour | None:
        """The node that has the machine *reference*; None: nobody has one that is called anything like it.

        Args:
          still_has_name: Whether the VM with this id and name, of a node that does not answer, competes with
            others of its name.

        Raises:
          VmNotFoundError: none has it that can be asked.
          VmInvalidError: several have one of that name.
          VmUnresponsiveError: one had it and does not answer, or has not answered yet after this one's start.
        """
        for one in self.known():
            # By its whole id there is nothing to compare, and it may be asked for often.
            if one.state == "answers" and one.machines.get(reference) is not None:
                return one
        search = await self.search(reference)
        found = search.found
        wanted = reference.lower()
        found = {id: pair for id, pair in found.items() if pair[1].lower() == wanted} or found
        found = {
            id: (one, name)
            for id, (one, name) in found.items()
            if one.state == "answers" or still_has_name(one, id, name)
        } or found
        if not found:
            mute = [one for one in self.known() if one.node.id not in search.answered]
            unheard = [one.node.name for one in mute if one.host is None]
            if unheard and time.monotonic() - self._started_at < START_SECONDS:
                # A client that waits out a restart must not conclude that its VM is deleted.
                raise VmUnresponsiveError(
                    f"cannot find the VM {reference} yet",
                    why=f"this node has just started, and has not heard from {', '.join(unheard)}",
                    remedy="try again; `novacron nodes` shows which nodes are up",
                )
            self._check_unknown(reference, [one.node.name for one in mute])
            return None
        if len(found) > 1:
            vms = [(id, name, one.node.name) for id, (one, name) in found.items()]
            raise ambiguous_name(reference, vms)
        [(one, name)] = found.values()
        if one.state != "answers" and one.node.id not in self._peers.sees():
            # One that is busy and has a session is asked all the same: that takes its time.
            raise VmUnresponsiveError(
                f"{name} is on {one.node.name}, which does not answer",
                why=one.why,
                remedy="`novacron nodes` says who sees that node",
            )
        return one

    def _check_unknown(self, reference: str, mute: Sequence[str]) -> None:
        """Return where this node can say as well that there is no such machine."""
        names = {
            vm["name"].lower(): f"{vm['name']} on {one.node.name}"
            for one in self.known()
            for vm in one.machines
        }
        near = difflib.get_close_matches(reference.lower(), names, 1)
        if near or mute:
            raise VmNotFoundError(
                f"there is no virtual machine {reference}",
                why=f"neither here nor on the nodes that answer; {', '.join(mute)} cannot be asked"
                if mute
                else "",
                remedy=f"did you mean {names[near[0]]}? `novacron vm list` shows all"
                if near
                else "`novacron vm list` shows what there is",
            )


def find_node(nodes: Sequence[Node], reference: str) -> Node:
    """As :meth:`Neighbours.find`, among *nodes*."""
    wanted = reference.lower()
    found = (
        [node for node in nodes if node.id == wanted]
        or [node for node in nodes if node.name.lower() == wanted]
        or [node for node in nodes if len(wanted) >= SHORTEST and node.id.startswith(wanted)]
    )
    if len(found) == 1:
        return found[0]
    if found:
        raise VmInvalidError(
            f"{reference} may be any of several nodes",
            why=f"their ids are {', '.join(node.id for node in found)}",
            remedy="give the beginning of its id",
        )
    raise VmNotFoundError(
        f"there is no node {reference}",
        why=f"known are {', '.join(node.name for node in nodes)}",
        remedy="`novacron nodes` lists them",
    )


def is_meant(reference: str, machine: Mapping[str, str]) -> bool:
    """Whether *reference* may be *machine*: its name, its id, or the beginning of that."""
    wanted = reference.lower()
    return machine["name"].lower() == wanted or (
        len(wanted) >= SHORTEST and machine["id"].startswith(wanted)
    )


def _read(report: HostReport, vms: VmList) -> _Report:
    """*vms*: the list that the changes in *report* build on."""
    if report.vms is not None:
        vms = VmList(report.vms)
    elif report.changed or report.removed:
        vms = vms.updated(report.changed or (), report.removed or ())
    try:
        return _Report(read_host(report.host or {}), report.number, vms)
    except (TypeError, ValueError, KeyError) as exc:
        return _Report(f"invalid host report: {exc}", report.number, vms)


def _of_an_older_release(node: Node, room: Room) -> Neighbour:
    host = HostStatus(
        node.id, node.name, BEFORE, cordoned=room.cordoned, memory_limit_bytes=room.free_bytes
    )
    why = f"its release, {BEFORE}, does not tell other nodes of its machines"
    return Neighbour(node, "older", why, time.time(), host)
