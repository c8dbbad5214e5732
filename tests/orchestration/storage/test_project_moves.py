"""The firewall of an imported VM, whose archive may name any VM by its id."""

from __future__ import annotations

import pytest

from novacron.orchestration.storage.project_moves import without_foreign_peers
from novacron.vm.spec import Firewall, FirewallRule, Vm

RULES = (*(FirewallRule(peer_vm=id) for id in "123"), FirewallRule(peer_cidr="192.0.2.0/24"))


@pytest.mark.parametrize(
    ("name", "names", "peers"),
    [
        ("shop_web", {"1": "shop_db", "2": "db"}, ["1", "gone-2", "gone-3", None]),
        ("web", {"1": "shop_db", "2": "db"}, ["gone-1", "2", "gone-3", None]),
        ("web", {"2": "db"}, ["1", "2", "3", None]),
    ],
)
def test_a_foreign_peer_becomes_like_an_unknown_one(name, names, peers) -> None:
    vm = without_foreign_peers(
        Vm(name=name, memory_bytes=2**26, firewall=Firewall(rules=RULES)), names
    )
    assert [rule.peer_vm for rule in vm.firewall.rules] == peers
    assert without_foreign_peers(vm, names) == vm
