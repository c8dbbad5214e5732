"""What the plan of `node remove` names."""

from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.hooks import HeldSiteCopy
from novacron.orchestration.nodes.removal import change_of_removal
from novacron.orchestration.nodes.vm_catalog.records import VmRecord


def record(name, node, on_node_loss="wait", **more):
    return VmRecord(
        name=name, node=node, node_name=node, spec={"on_node_loss": on_node_loss}, **more
    )


def test_only_what_needs_the_node_is_lost_with_it():
    records = [
        record("local", "b", obstacle="its disk is in pool local"),
        record("pci", "b", obstacle="it has a PCI device", pool_ids={"team": "1"}),
        record("shared", "b", pool_ids={"team": "1"}),
        record("restarting", "b", "restart", pool_ids={"team": "1"}),
        record("replicated", "a", holder="b"),
        record("other", "a"),
    ]
    copies = [HeldSiteCopy("theirs", "dr", "local")]
    change = change_of_removal(Node("b", "b"), {one.name: one for one in records}, copies)
    assert (change.vms, change.concerns) == ({"local": None}, ["replicated"])
    named = [(one.vm, one.kind) for one in change.endings]
    assert named == [("local", "vm"), ("pci", "vm"), ("shared", "vm"), ("theirs", "stored_copy")]
    assert "vm recover shared" in change.endings[2].title
