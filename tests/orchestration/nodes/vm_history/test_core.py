"""What became of a VM."""

import pytest

from novacron.orchestration.nodes.vm_history.core import (
    AwayVm,
    Census,
    KnownVm,
    ancestors_of,
    locate,
)


def vm(id, name, *ancestors, instance=None, node="a"):
    times = {ancestor: float(at) for at, ancestor in enumerate(ancestors)}
    return KnownVm(id, name, (), node, node, times, instance, inherits_rules=True)


def census(*vms, away=(), **more):
    return Census({one.id: one for one in vms}, {one.id: one for one in away}, **more)


CASES = {
    "moved": ([vm("1", "shop_sql")], "here", {"1": "shop_sql"}),
    "created again or cloned": ([vm("2", "db")], "deleted", {"1": "db"}),
    "restored": ([vm("2", "DB", "1", instance="1")], "restored", {"2": "DB"}),
    "restored twice, renamed": ([vm("3", "sql", "1", "2", instance="1")], "restored", {"3": "sql"}),
    "restored at two sites": ([vm("2", "sql", "1", instance="0")], "restored", {"2": "sql"}),
    "a drill that has come back": ([vm("2", "drill", "1", instance="2")], "deleted", {"1": "db"}),
    "a copy took its name": ([vm("2", "db", "1")], "restored", {"2": "db"}),
    "a drill": ([vm("2", "drill", "1")], "deleted", {"1": "db"}),
    "a restored drill": ([vm("3", "drill", "1", "2", instance="2")], "deleted", {"1": "db"}),
    "claimed by a project": ([vm("2", "shop_db", "1", instance="1")], "deleted", {"1": "db"}),
    "from its ancestor's backup": ([vm("2", "db", "0", instance="0")], "deleted", {"2": "db"}),
    "a namesake that was restored at another site": (
        [vm("2", "db", instance="0")._replace(ancestors=ancestors_of("2", {}, "0"))],
        "deleted",
        {"1": "db"},
    ),
    "renamed beside a copy": ([vm("1", "old"), vm("2", "db", "1")], "here", {"1": "old"}),
    "restored while its node is lost": (
        [vm("1", "db", node="lost"), vm("2", "db", "1", instance="1")],
        "here",
        {"1": "db", "2": "db"},
    ),
}


@pytest.mark.parametrize(("vms", "state", "followed"), CASES.values(), ids=CASES)
def test_what_protects_a_vm_follows_its_fate(vms, state, followed):
    assert census(*vms).fate("1", "db").state == state
    assert census(*vms).follow({"1": "db"}) == census(*vms).follow(followed) == followed
    assert census(*vms).follow({"1": "db"}, node="b") == {"1": "db"}


def test_old_records_prove_no_deletion():
    unsure = census(vm("2", "db", "1", instance="1"), is_complete=False)
    assert (unsure.fate("1", "db").state, unsure.follow({"1": "db"})) == ("unknown", {"1": "db"})


def test_a_vm_at_another_site_has_no_successor_until_that_site_is_revoked():
    away, copy = AwayVm("1", "db", "p", "dr", True, {}), vm("2", "db", "1")
    for local in (copy, vm("1", "db")):
        assert census(local, away=[away]).fate("1", "db") == ("away", "db", None, "dr")
    assert census(copy, away=[away._replace(is_paired=False)]).fate("1", "db").vm == copy


def test_a_vm_that_failed_over_is_on_its_new_node_alone():
    old, new = vm("1", "db", node="lost"), vm("1", "db", node="b")
    assert locate([], {"1": new}, [old]) == {"1": new}
    assert locate([new], {"1": old}, [old]) == {"1": new}
    assert locate([old, new], {"1": new}, []) == locate([new, old], {"1": new}, []) == {"1": new}


def test_a_vm_from_another_site_is_not_its_own_ancestor():
    assert ancestors_of("1", {}, "1") == {}
