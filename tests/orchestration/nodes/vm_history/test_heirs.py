"""Which VM others name once the one that they named is deleted, and what a restore may assume."""

import pytest

from novacron.orchestration.host.hooks import Origin
from novacron.orchestration.host.relations import without_dependency
from novacron.orchestration.nodes.vm_history.core import AwayVm
from novacron.orchestration.nodes.vm_history.heirs import with_heir
from novacron.orchestration.nodes.vm_history.returns import held_back, judge_origin, with_origin
from novacron.orchestration.sites.recovery.adaptation import former_of
from novacron.vm.spec import Firewall, FirewallRule, Vm
from tests.orchestration.nodes.vm_history.test_core import census, vm

DB = Vm(id="1", name="db", memory_bytes=1, autostart="always")
AWAY = AwayVm("1", "db", "p", "dr", True, {})


def left_as(name, **history):
    """The VM 2, which was restored from db, is at another site."""
    gone = DB.model_copy(update={"id": "2", "name": name, "ancestors": {"1": 5.0}, **history})
    return census(away=[AwayVm("2", name, "p", "dr", True, former_of(gone).model_dump())])


def web(*peers):
    rules = tuple(FirewallRule(peer_vm=id, peer_vm_name=name) for id, name in peers)
    named = dict.fromkeys(("after", "near", "away_from"), ("db",))
    whole = Vm(
        name="web", memory_bytes=1, related_ids={"db": "1"}, firewall=Firewall(rules=rules), **named
    )
    return without_dependency(whole, "1")


def copy(id, name):
    return vm(id, name, "1", instance="1")._replace(copied_from="1")


HEIRS = {
    "under its name": (census(vm("2", "db", "1")), "db"),
    "from the trash": (census(vm("2", "sql", "1", instance="1")), "sql"),
    "a copy that took its name": (census(copy("2", "db")), "db"),
    "beside an earlier copy": (census(copy("3", "old"), vm("2", "sql", "1", instance="1")), "sql"),
}
STRANGERS = {
    "a namesake": census(vm("2", "db")),
    "a drill": census(vm("2", "drill", "1")),
    "a copy from the trash": census(copy("2", "old")),
    "beside the original": census(vm("1", "old"), vm("2", "db", "1", instance="1")),
    "the original is at another site": census(vm("2", "db", "1"), away=[AWAY]),
    "in another project": census(vm("2", "shop_db", "1", instance="1")),
    "by old records": census(vm("2", "db", "1"), is_complete=False),
}


@pytest.mark.parametrize(("known", "name"), HEIRS.values(), ids=HEIRS)
def test_order_affinities_and_rules_name_the_heir(known, name):
    followed = with_heir(web(("1", "db")), "1", known)
    assert followed.after == followed.near == followed.away_from == (name,)
    assert (followed.related_ids, followed.former_after) == ({name: "2"}, {})
    assert followed.firewall == web(("2", name)).firewall


@pytest.mark.parametrize("known", STRANGERS.values(), ids=STRANGERS)
def test_nothing_passes_to_a_vm_that_has_not_taken_its_place(known):
    before = web(("1", "db"), ("gone-1", "db"))
    assert with_heir(before, "1", known) == before


@pytest.mark.parametrize("name", ["db", "db-restored"])
def test_an_upgrade_opens_no_firewall_to_a_vm_that_an_earlier_release_restored(name):
    before, earlier = web(("1", "db")), vm("2", name, "1", instance="1")
    followed = with_heir(before, "1", census(earlier._replace(inherits_rules=False)))
    assert followed.firewall == before.firewall


def test_a_rule_that_was_added_again_is_not_doubled():
    followed = with_heir(web(("1", "db"), ("2", "db")), "1", census(vm("2", "db", "1")))
    assert followed.firewall == web(("2", "db")).firewall


def test_a_rule_whose_peer_an_import_did_not_find_follows_only_within_its_first_project():
    before = web(("gone-1", "db"), ("gone-1", "shop_db"))
    followed = with_heir(before, "1", census(vm("2", "db", "1")))
    assert [rule.peer_vm for rule in followed.firewall.rules] == ["2", "gone-1"]


@pytest.mark.parametrize(
    ("known", "has_quorum", "silent", "doubt", "exists"),
    [
        (census(vm("1", "sql")), True, [], "still exists as sql", True),
        (census(vm("1", "shop_db")), True, [], "as a VM of another project", True),
        (census(vm("2", "db", "1")), True, [], "already come back as db", True),
        (census(away=[AWAY]), True, [], "is at site dr", True),
        (left_as("db"), True, [], "is at site dr", True),
        (left_as("sql", instance_id="1"), True, [], "is at site dr", True),
        (census(arriving={"1"}), True, [], "arriving", True),
        (census(away=[AWAY._replace(is_paired=False)]), True, [], "may still be at site", False),
        (census(is_complete=False), True, [], "no quorum", False),
        (census(), False, [], "no quorum", False),
        (census(), True, ["b"], "on b, which is unreachable", False),
    ],
)
def test_a_vm_does_not_start_by_itself_while_its_original_may_exist(
    known, has_quorum, silent, doubt, exists
):
    origin = judge_origin(known, DB, (), has_quorum, silent)
    held, [note] = held_back(with_origin(DB, DB, origin), origin)
    assert (held.autostart, doubt in note, bool(held.copied_from)) == ("last", True, exists)


@pytest.mark.parametrize("history", [{}, {"instance_id": "1", "copied_from": "1"}])
def test_a_drill_or_a_copy_at_another_site_is_not_the_original(history):
    assert judge_origin(left_as("drill", **history), DB, (), True, []) == Origin()


def test_a_vm_takes_the_place_of_those_that_came_back_before_it_but_not_their_backups():
    origin = judge_origin(census(vm("9", "drill")), DB, ["2", "9"], True, [])
    assert origin == Origin(predecessors=("2",))
    restored = DB.model_copy(update={"id": "3", "instance_id": "1", "ancestors": {"1": 5.0}})
    restored, notes = held_back(with_origin(restored, DB, origin), origin)
    assert (restored.ancestors, restored.autostart, notes) == ({"1": 5.0, "2": 5.0}, "always", [])
