"""A node that asks for the differences from its version has the same list as one that asks for all."""

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes import list_versions
from novacron.orchestration.nodes.calls import HostReport
from novacron.orchestration.nodes.list_versions import ListVersions
from novacron.orchestration.nodes.neighbours import Neighbours
from novacron.orchestration.nodes.status import HostStatus
from tests.orchestration.twins import Switchboard


def vm(id, why="", uptime=1.0):
    return {"id": id, "name": id, "state": "running", "why": why, "uptime_seconds": uptime}


class Host:
    def __init__(self, board, name, *ids):
        self.name, self.number, self.cordoned = name, 7, False
        self.vms = [vm(id) for id in ids]
        self.versions = ListVersions()
        self.delays, self.sent = [], []
        self.spoil = lambda report: report
        self.neighbours = Neighbours(Node(name, name), board.node(name), self.report)

    async def report(self, query):
        host = HostStatus(self.name, self.name, "0.2.0", cordoned=self.cordoned).to_wire()
        if self.versions is None:  # An earlier release.
            return HostReport(host=host, number=self.number, vms=self.vms)
        update = {"host": None if query.host_number == self.number else host, "number": self.number}
        report = self.versions.report(self.vms, query.version).model_copy(update=update)
        self.sent.append(report)
        await trio.sleep(self.delays.pop() if self.delays else 0)
        return self.spoil(report)


@pytest.fixture
def hosts():
    board = Switchboard()
    return Host(board, "a"), Host(board, "b", "db", "web")


async def listed(a):
    [one] = await a.neighbours.query_all(vms_only=True)
    return one.state, {vm["id"]: vm["why"] for vm in one.vms}


STEPS = st.tuples(st.dictionaries(st.sampled_from("abcde"), st.sampled_from("xy")), st.integers(0))


@given(st.lists(STEPS, max_size=12))
def test_the_differences_from_any_earlier_version_give_the_list(steps):
    versions, known = ListVersions(), [("", {})]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(list_versions, "MAX_REMOVED", 2)
        for whys, choice in steps:
            version, before = known[choice % len(known)]
            report = versions.report([vm(*one) for one in whys.items()], version)
            kept = {id: why for id, why in before.items() if id not in (report.removed or ())}
            new = {one["id"]: one["why"] for one in report.vms or report.changed or ()}
            assert (new if report.vms is not None else kept | new) == whys
            known.append((report.version.id, whys))


@pytest.mark.parametrize("suffix", ["", "-", "-x", "--1", "-2", "-²", "-" + "9" * 5000])
def test_an_unknown_version_gets_the_whole_list(suffix):
    versions = ListVersions()
    run = versions.report([vm("db")], "").version.id.partition("-")[0]
    assert versions.report([vm("db")], run + suffix).vms == [vm("db")]


async def test_only_what_has_changed_is_sent_even_without_an_event(hosts):
    a, b = hosts
    await listed(a)
    b.vms = [vm("db", uptime=9.0), vm("web", uptime=9.0)]
    assert await listed(a) == ("answers", {"db": "", "web": ""})
    assert b.sent[-1].model_dump(exclude_none=True).keys() == {"number", "version"}
    b.vms[0] = vm("db", "frozen")
    assert await listed(a) == ("answers", {"db": "frozen", "web": ""})
    assert (b.sent[-1].vms, b.sent[-1].changed) == (None, [b.vms[0]])


async def test_the_host_comes_along_after_an_event(hosts):
    a, b = hosts
    await listed(a)
    b.cordoned, b.number = True, 8
    await listed(a)
    assert a.neighbours.cached()[0].host.cordoned


@pytest.mark.parametrize("versions", [ListVersions, lambda: None], ids=["this release", "earlier"])
async def test_a_restarted_node_sends_its_whole_list(hosts, versions):
    a, b = hosts
    await listed(a)
    b.versions, b.vms = versions(), [vm("mail"), vm("web")]
    assert await listed(a) == await listed(a) == ("answers", {"mail": "", "web": ""})


async def test_gossip_between_two_lists_changes_neither(hosts):
    a, b = hosts
    await listed(a)
    host = b.sent[0].host
    a.neighbours.receive_report("b", HostReport(host=host, number=7, vms=[vm("db", "older")]))
    assert await listed(a) == ("answers", {"db": "", "web": ""})


async def test_a_late_response_does_not_spoil_the_next_list(hosts, autojump_clock):
    a, b = hosts
    await listed(a)
    b.delays, b.vms = [0.5], [vm("db", "first")]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(listed, a)
        await trio.sleep(0.1)
        b.vms = [vm("db"), vm("mail")]
        await listed(a)
    assert await listed(a) == ("answers", {"db": "", "mail": ""})


async def test_a_list_that_lacks_vms_says_so_and_is_then_fetched_again(hosts):
    a, b = hosts
    await listed(a)
    b.vms.append(vm("mail"))
    b.spoil = lambda report: report.model_copy(update={"changed": None})
    assert (await listed(a))[0] == "silent"
    assert "2 of 3 VMs" in a.neighbours.cached()[0].why
    assert await listed(a) == ("answers", {"db": "", "web": "", "mail": ""})
