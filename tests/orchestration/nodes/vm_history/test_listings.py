"""Which node a list shows for a VM that several sources have."""

from types import SimpleNamespace

import pytest

from novacron.api.operations.remote_vms import list_remote_vms
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.nodes.neighbours import Neighbour
from novacron.orchestration.nodes.vm_history.listings import Listings
from novacron.orchestration.nodes.vm_list import VmList


def without_leftovers(own, neighbours, stranded=(), catalog=None, asked="own"):
    """*catalog* has the node of each VM, and *asked* is the node that lists them."""
    records = {
        id: SimpleNamespace(name="web", node=node, node_name=node)
        for id, node in (catalog or {}).items()
    }
    context = SimpleNamespace(
        own=Node(asked, asked), cluster=SimpleNamespace(view=lambda _: records)
    )
    return Listings(own, neighbours, stranded).without_leftovers(context)


def web(state="running", **fields):
    return {"id": "1", "name": "web", "state": state, **fields}


def having(node, vm, state="answers"):
    return Neighbour(Node(node, node), state, vms=VmList([vm]))


def shown(neighbours, stranded=(), recorded=""):
    """Return the list's only entry."""
    listings = without_leftovers([], neighbours, stranded, {"1": recorded} if recorded else {})
    [vm] = list_remote_vms(listings.neighbours, listings.stranded)
    return vm


@pytest.mark.parametrize("left_over", ["unknown", "stopped"])
@pytest.mark.parametrize("order", [1, -1])
def test_the_node_that_took_a_vm_over_is_believed_before_the_catalog(left_over, order):
    nodes = [having("b", web(left_over)), having("a", web("paused", taken_from="b"))]
    assert shown(nodes[::order], recorded="b")["node"] == "a"


@pytest.mark.parametrize("state", ["answers", "silent"])
@pytest.mark.parametrize("recorded", "ab")
def test_the_catalog_decides_between_equal_nodes(state, recorded):
    nodes = [having(node, web(), state) for node in "ab"]
    assert shown(nodes, recorded=recorded)["node"] == recorded


def test_two_nodes_without_a_record_choose_the_same_one():
    on_a = without_leftovers([web()], [having("b", web())], asked="a")
    on_b = without_leftovers([web()], [having("a", web())], asked="b")
    assert (on_a.own, [*on_a.neighbours[0].vms]) == ([], [web()])
    assert (on_b.own, [*on_b.neighbours[0].vms]) == ([web()], [])


def test_a_node_that_responds_beats_the_catalog_and_a_last_report():
    nodes = [having("a", web("stopped")), having("b", web(), "silent")]
    assert shown(nodes, [web("unknown", node="b", why="lost")], "b") == web("stopped", node="a")


def test_a_stranded_vm_keeps_the_details_of_only_its_own_nodes_last_report():
    nodes = [having("a", web(addresses=["10.0.0.1"]), "silent")]
    for node, addresses in (("a", ["10.0.0.1"]), ("b", None)):
        vm = shown(nodes, [web("unknown", node=node, why="lost")], node)
        assert (vm["node"], vm["why"], vm.get("addresses")) == (node, "lost", addresses)


def test_a_record_without_an_entry_hides_no_last_report():
    nodes = [having(node, web(), "silent") for node in "ab"]
    assert shown(nodes, recorded="c")["state"] == "unknown"
