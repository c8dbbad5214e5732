"""A table that is kept equal to its text."""

import pytest

from novacron.vm.networks.kernel.commands import CommandError, run
from novacron.vm.networks.kernel.nftables import Table

pytestmark = pytest.mark.usefixtures("own_network")

BODY = """set seen { type ipv4_addr; flags dynamic,timeout; }
map ports { type ifname : verdict; elements = { "a" : jump check }; }
chain check { ip saddr { 10.0.0.1, 10.0.0.2 } update @seen { ip saddr }; }
chain entry { type filter hook prerouting priority 0; iifname vmap @ports; }"""


@pytest.mark.parametrize(
    "damage",
    [
        "flush ruleset",
        "flush table bridge own",
        "flush chain bridge own check",
        "flush map bridge own ports",
        "insert rule bridge own entry accept",
        "add chain bridge own entry { policy drop; }",
        "add table bridge own { flags dormant; }",
    ],
)
def test_damage_is_repaired(damage):
    table = Table("bridge", "own")
    table.sync(BODY)
    intact = run("nft", "list ruleset")
    run("nft", damage)
    assert table.sync(BODY)
    assert run("nft", "list ruleset") == intact


def test_other_tables_and_dynamic_elements_are_left_alone():
    table = Table("bridge", "own")
    table.sync(BODY)
    run("nft", "add table bridge other; add element bridge own seen { 10.9.9.9 }")
    assert not table.sync(BODY)
    assert Table("bridge", "own").sync(BODY.replace("check", "test"))
    assert "10.9.9.9" in run("nft", "list ruleset")
    table.remove()
    assert run("nft", "list tables").split() == ["table", "bridge", "other"]


def test_text_that_does_not_load_leaves_the_old_rules():
    table = Table("bridge", "own")
    table.sync(BODY)
    intact = run("nft", "list ruleset")
    with pytest.raises(CommandError):
        table.sync("chain entry { jump absent; }")
    assert run("nft", "list ruleset") == intact
