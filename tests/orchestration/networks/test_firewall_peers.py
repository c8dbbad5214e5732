"""How a firewall shows a peer that is no longer what it was."""

import pytest

from novacron.orchestration.networks.firewall_peers import name_peers
from novacron.orchestration.nodes.vm_history.core import AwayVm, Census, KnownVm
from novacron.vm.spec import Firewall, FirewallRule, Vm

RULE = FirewallRule(peer_vm="1", peer_vm_name="shop_db")
WEB = Vm(name="shop_web", memory_bytes=1, firewall=Firewall(rules=(RULE,)))


def having(id, name, ancestors=()):
    return Census({id: KnownVm(id, name, (), "b", "b", dict.fromkeys(ancestors, 1.0))}, {})


@pytest.mark.parametrize(
    ("census", "text", "note"),
    [
        (having("1", "shop_data"), "shop_data", ""),
        (having("1", "lab_data"), "lab_data (in another project)", ""),
        (having("2", "shop_db"), "shop_db (gone)", ""),
        (having("2", "shop_db", ["1"]), "shop_db (gone)", "restored as a new VM"),
        (
            Census({}, {"1": AwayVm("1", "shop_db", "p", "dr", True, {})}),
            "shop_db (gone)",
            "site dr",
        ),
    ],
)
def test_a_peer_has_its_present_name_only_for_those_who_may_see_it(census, text, note):
    attached = dict.fromkeys(census.vms, "shop_db")
    texts, notes = name_peers(WEB, census, attached, bool)
    assert texts == {"1": text}
    assert [note in one for one in notes] == ([True] if note else [])
    moved = WEB.model_copy(update={"name": "blog_web"})
    hidden = "a VM (gone)" if "gone" in text else "a VM (in another project)"
    assert name_peers(moved, census, attached, lambda name: "blog_" in name) == ({"1": hidden}, [])


def test_a_peer_that_the_catalog_still_lacks_is_not_gone():
    assert name_peers(WEB, Census({}, {}), {"1": "shop_db"}, bool) == ({"1": "shop_db"}, [])


def test_a_peer_that_only_the_catalog_has_matches_nothing():
    texts, [note] = name_peers(WEB, having("1", "shop_db"), {}, bool)
    assert texts == {"1": "shop_db (gone)"}
    assert "in no guest network" in note
