"""What a VM's record says about its migration."""

from __future__ import annotations

import pytest

from novacron.vm.spec import Move, Vm


@pytest.mark.parametrize(
    ("state", "arriving", "leaving", "migrating"),
    [
        (None, False, False, False),
        ("arriving", True, False, True),
        ("arrived", False, False, False),
        ("leaving", False, True, True),
    ],
)
def test_a_vm_migrates_while_it_arrives_or_leaves(state, arriving, leaving, migrating):
    move = state and Move(id="m", node="n", node_name="other", state=state)
    vm = Vm(id="a", name="web", memory_bytes=0, move=move)
    assert (vm.is_arriving, vm.is_leaving, vm.is_migrating) == (arriving, leaving, migrating)
    assert move is None or move.has_arrived is not migrating
