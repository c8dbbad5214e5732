"""What a node knows of the others, and where it finds a machine."""

import time
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.state.gossip.store import GossipStore
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes import neighbours, vm_lookup
from novacron.orchestration.nodes.calls import HostQuery, HostReport
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.reports import HostGossip
from novacron.orchestration.nodes.status import HostStatus, parse_cpuinfo, read_host
from novacron.orchestration.nodes.vm_lookup import matches_vm
from novacron.tasks.events import Events
from novacron.vm.errors import VmInvalidError, VmNotFoundError, VmUnresponsiveError
from tests.orchestration.twins import Switchboard


class Host:
    """A node that says which machines it has, and can hang."""

    def __init__(self, board, name, *machines):
        self.vms = {machine: f"{machine}-on-{name}-0000" for machine in machines}
        self.hangs = False
        self.name = name
        self.asked = []
        self.neighbours = Neighbours(Node(name, name), board.node(name), self.tell)

    async def tell(self, asked):
        self.asked.append(asked.model_dump(exclude_none=True))
        if self.hangs:
            await trio.sleep_forever()
        vms = [{"id": id, "name": name, "state": "running"} for name, id in self.vms.items()]
        if asked.find is not None:
            return HostReport(
                vms=[vm for vm in vms if matches_vm(asked.find, vm["id"], vm["name"])]
            )
        host = HostStatus(self.name, self.name, "0.2.0").to_wire()
        return HostReport(host=host, number=7, vms=None if asked.number == 7 else vms)


class GossipingHost(Host):
    """One of the nodes in *hosts*, by their names, which report to each other."""

    def __init__(self, board, hosts, name):
        super().__init__(board, name)
        self.hosts = hosts
        self.events = Events()
        self.store = GossipStore(name, self)

    async def run(self):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.store.exchange.run)
            nursery.start_soon(self.neighbours.run)
            await HostGossip(self.store, self.neighbours, self.events, self.tell).run()

    async def tell(self, asked):
        return (await super().tell(asked)).model_copy(update={"number": self.events.number})

    def have(self, *names):
        self.vms = {name: name for name in names}
        self.events.publish("vm", "", "")

    @property
    def members_version(self):
        return tuple(self.hosts)

    def is_large(self):
        return False

    def nodes(self):
        return [{"node_id": name} for name in self.hosts]

    def session(self, other):
        async def request(method, body, *, within):
            host = self.hosts[other]
            return await host.store.exchange.handlers[method](host.session(self.name), body)

        peer = SimpleNamespace(max_frame_bytes=2**20)
        return SimpleNamespace(node_id=other, peer=peer, request=request)


@pytest.fixture
def board():
    return Switchboard()


async def test_a_machine_is_found_by_name_id_and_the_beginning_of_it(board):
    a, b = Host(board, "a", "web"), Host(board, "b", "db", "Mail")
    for reference in ("db", "DB", "db-on-b-0000", "db-o", "mail"):
        found = await vm_lookup.find_owner(a.neighbours, reference)
        assert found.node.name == "b", reference
    assert await vm_lookup.find_owner(a.neighbours, "printer") is None
    assert (await vm_lookup.find_owner(b.neighbours, "web")).node.name == "a"
    assert b.asked[-1] == {"find": "printer"}


async def test_equal_names_are_refused_with_all_that_may_be_meant(board):
    a = Host(board, "a")
    Host(board, "b", "web"), Host(board, "c", "web")
    with pytest.raises(VmInvalidError) as caught:
        await vm_lookup.find_owner(a.neighbours, "web")
    assert "web@b, web@c" in caught.value.why


async def test_a_machine_that_moves_is_one_machine(board):
    a, b, c = Host(board, "a"), Host(board, "b", "web"), Host(board, "c", "web")
    c.vms = b.vms
    assert (await vm_lookup.find_owner(a.neighbours, "web")).node.name in ("b", "c")


async def test_a_node_that_hangs_keeps_its_machines_and_holds_nobody_up(board, autojump_clock):
    a, b, c = Host(board, "a"), Host(board, "b", "db"), Host(board, "c", "web")
    await a.neighbours.query_all()
    b.hangs = True
    for patience in (
        neighbours.QUERY_TIMEOUT_SECONDS,
        neighbours.QUERY_TIMEOUT_SECONDS,
        neighbours.SHORT_TIMEOUT_SECONDS,
    ):
        if patience == neighbours.SHORT_TIMEOUT_SECONDS:
            assert (await vm_lookup.find_owner(a.neighbours, "db")).node.name == "b", (
                "it may be busy"
            )
            board.nodes["a"].round_trips = dict
        began = trio.current_time()
        hangs, answers = await a.neighbours.query_all()
        assert trio.current_time() - began == pytest.approx(patience)
        assert (hangs.state, answers.state) == ("silent", "answers")
        assert [vm["name"] for vm in hangs.vms] == ["db"]
    with pytest.raises(VmUnresponsiveError, match="db is on b"):
        await vm_lookup.find_owner(a.neighbours, "db")
    with pytest.raises(VmNotFoundError) as caught:
        await vm_lookup.find_owner(a.neighbours, "mail")
    assert "unreachable: b" in caught.value.why
    b.hangs = False
    assert (await vm_lookup.find_owner(a.neighbours, "db")).state == "answers"
    assert len(c.asked) > 1


async def test_a_node_that_has_just_started_calls_no_vm_unknown(board, autojump_clock, monkeypatch):
    a, b = Host(board, "a"), Host(board, "b", "db")
    b.hangs = True
    with pytest.raises(VmUnresponsiveError):
        await vm_lookup.find_owner(a.neighbours, "db")
    monkeypatch.setattr(neighbours, "START_SECONDS", 0.0)
    with pytest.raises(VmNotFoundError):
        await vm_lookup.find_owner(a.neighbours, "db")


async def test_what_has_not_changed_is_not_told_again(board, autojump_clock):
    a, b = Host(board, "a"), Host(board, "b", "db")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(a.neighbours.run)
        await trio.sleep(2.5 * neighbours.POLL_INTERVAL_SECONDS)
        nursery.cancel_scope.cancel()
    assert b.asked == [{}, {"number": 7}, {"number": 7}]
    [found] = a.neighbours.cached()
    assert [vm["name"] for vm in found.vms] == ["db"]


async def test_a_node_that_reports_is_not_asked_and_one_of_a_release_before_is(
    board, autojump_clock
):
    hosts, questions = {}, []
    a, b = hosts["a"], hosts["b"] = [GossipingHost(board, hosts, name) for name in "ab"]
    older = Host(board, "c", "mail")

    async def known():
        await trio.sleep(0.5)
        return [(one.state, {vm["name"] for vm in one.vms}) for one in a.neighbours.cached()]

    async with trio.open_nursery() as nursery:
        nursery.start_soon(a.run)
        nursery.start_soon(b.run)
        for names in ({f"vm{number}" for number in range(150)}, {"vm7", "db"}):
            b.have(*names)
            assert await known() == [("answers", names), ("answers", {"mail"})]
        await trio.sleep(5)  # Until the tombstones are collected.
        older.asked.clear()
        board.passing = lambda *place: questions.append(place)
        before = b.store.exchange.replica.versions_by_owner()
        await trio.sleep(2 * neighbours.POLL_INTERVAL_SECONDS)
        assert questions.count(("host.read", "request")) == len(older.asked) == 4
        assert b.store.exchange.replica.versions_by_owner() == before
        # What comes by way of others is no sign that it would answer.
        board.nodes["a"].round_trips = dict
        b.have("web")
        assert (await known())[0] == ("silent", {"web"})
        nursery.cancel_scope.cancel()


async def test_of_an_answer_and_a_report_the_newer_counts(board, autojump_clock):
    a, b, slow = Host(board, "a"), Host(board, "b", "db"), Host(board, "c")
    host = (await b.tell(HostQuery())).host
    await a.neighbours.query_all()
    a.neighbours.receive_report("b", HostReport(host=host, vms=[], number=6))
    assert a.neighbours.cached()[0].vms
    slow.hangs = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(a.neighbours.query_all)
        await trio.sleep(neighbours.QUERY_TIMEOUT_SECONDS / 2)
        a.neighbours.receive_report("b", HostReport(host=host, vms=[], number=8))
    assert not a.neighbours.cached()[0].vms


async def test_a_node_that_has_just_started_hears_from_others_of_one_that_is_gone(board):
    a, b, c = Host(board, "a"), Host(board, "b", "db"), Host(board, "c")
    await c.neighbours.query_all()
    board.nodes["b"].methods.clear()
    gone, _ = await a.neighbours.query_all()
    assert (gone.state, [vm["name"] for vm in gone.vms]) == ("silent", ["db"])
    assert gone.heard_at <= time.time()
    assert b.asked == [{"version": ""}]


async def test_a_node_that_starts_is_no_older_release(board):
    a, other = Host(board, "a"), board.node("b")
    [found] = await a.neighbours.query_all()
    assert (found.state, found.heard_at) == ("silent", None)

    async def room(node, body):
        return {"cordoned": True, "free_bytes": 5}

    other.register_handler("vm.room", room)
    [found] = await a.neighbours.query_all()
    assert (
        found.state,
        found.host.version,
        found.host.memory_limit_bytes - found.host.memory_committed_bytes,
    ) == ("older", "0.1.0", 5)
    assert found.host.cordoned


async def test_what_means_nothing_here_is_said_and_breaks_nothing(board):
    a, other = Host(board, "a"), board.node("b")

    async def nonsense(node, body):
        return {"host": {"id": "b", "name": "b", "version": "9", "pools": 7}, "vms": []}

    other.register_handler("host.read", nonsense)
    [found] = await a.neighbours.query_all()
    assert (found.state, "invalid" in found.why) == ("silent", True)

    async def wrong_type(node, body):
        return {"host": 7}

    other.register_handler("host.read", wrong_type)
    [found] = await a.neighbours.query_all()
    assert (found.state, "invalid" in found.why) == ("silent", True)


def test_a_host_is_read_back_and_what_newer_releases_add_is_ignored():
    host = HostStatus("a", "node-a", "0.2.0", labels={"rack": "3"}, memory_limit_bytes=9)
    assert read_host(host.to_wire() | {"colour": "red"}) == host._replace(pools=[], images=[])
    with pytest.raises(ValueError, match=r"cpus .* int"):
        read_host(host.to_wire() | {"cpus": "many"})


def test_the_first_processor_stands_for_the_host():
    found = parse_cpuinfo("model name\t: Fast 9\nflags\t\t: sse avx2\n\nmodel name\t: Slow 1\n")
    assert (found.model, found.features) == ("Fast 9", ["avx2", "sse"])


def test_a_node_is_named_by_name_id_or_the_beginning_of_it(board):
    a = Host(board, "aaaa1").neighbours
    board.node("bbbb1"), board.node("bbbb2")
    assert a.find("AAAA1") == a.own == a.find("aaaa")
    with pytest.raises(VmInvalidError):
        a.find("bbbb")
    with pytest.raises(VmNotFoundError, match="node x"):
        a.find("x")


async def test_a_node_that_stalls_does_not_blame_the_one_that_it_has_asked(board, autojump_clock):
    a, b = Host(board, "a"), Host(board, "b", "db")
    tell = b.neighbours._report

    async def tell_after_a_stall(asked):
        autojump_clock.jump(2 * neighbours.POLL_TIMEOUT_SECONDS)
        await trio.sleep(0.01)
        return await tell(asked)

    b.neighbours._report = tell_after_a_stall
    [other] = await a.neighbours.query_all()
    assert (other.state, [vm["name"] for vm in other.vms]) == ("answers", ["db"])
