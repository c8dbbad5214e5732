"""What ``vm list`` says of a VM that once failed over from a node that is unreachable."""

from __future__ import annotations

import pytest

from novacron.cli.vm.show import _format_vm_list

HEARD_AT = 1.7e9


@pytest.mark.parametrize(
    ("state", "why", "taken_at", "note"),
    [
        ("running", "", HEARD_AT + 20, "web failed over from a, which is lost"),
        ("running", "", HEARD_AT - 3600, None),
        ("unknown", "waiting for a quorum", HEARD_AT + 20, "web is unknown: waiting for a quorum"),
    ],
)
def test_only_the_present_loss_of_a_node_explains_a_running_vm(
    state: str, why: str, taken_at: float, note: str | None
) -> None:
    vm = {"name": "web", "node": "b", "state": state, "why": why, "cpus": 1, "memory_bytes": 2**30}
    vm |= {"publish": [], "addresses": [], "uptime_seconds": None}
    vm |= {"taken_from": "a", "taken_at": taken_at}
    nodes = [{"name": "a", "status": "unknown", "heard_at": HEARD_AT}]
    _, _, _, *notes, _ = _format_vm_list([vm], nodes).splitlines()
    assert notes == ([note] if note else [])
