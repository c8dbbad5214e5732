"""Which promises a VM takes along to another site."""

import pytest

from novacron.orchestration.host.promises import Promise
from novacron.orchestration.migration.messages import Lack
from novacron.orchestration.networks.firewall_rules import rule_id
from novacron.orchestration.sites.recovery.site_changes import change_of_departure
from novacron.vm.spec import Firewall, FirewallRule, Snapshot, Vm


@pytest.mark.parametrize("kind", ["start_order", "near", "away_from"])
def test_a_reference_ends_if_its_vm_stays_behind(kind):
    leaving = [Vm(name=name, memory_bytes=2**26) for name in ("web", "db")]
    travels = change_of_departure(leaving, "dr", restarts=True).travels

    assert travels(Promise(kind, "", "db", "key"))
    assert not travels(Promise(kind, "", "mail", "key"))
    assert travels(Promise(kind, "", "mail", "key", why="mail is gone", is_suspended=True))
    assert travels(Promise("port", "", "tcp:8080"))


DR = "dr"


def test_a_firewall_rule_ends_if_its_vm_stays_behind():
    db = Vm(id="db-id", name="db", memory_bytes=2**26)
    along, behind = (FirewallRule(peer_vm=id) for id in (db.id, "mail-id"))
    web = Vm(name="web", memory_bytes=2**26, firewall=Firewall(rules=(along, behind)))
    travels = change_of_departure([web, db], DR).travels

    assert travels(Promise("port", "", "a VM of another project", rule_id(along)))
    assert not travels(Promise("port", "", "mail", rule_id(behind)))
    assert travels(Promise("port", "", "mail", rule_id(behind), why="mail is gone"))


def test_what_the_other_site_cannot_keep_ends_once():
    web = Vm(id="web-id", name="web", memory_bytes=2**26, after=("db", "mail"))
    lacks = [
        Lack(kind="start_order", subject=name, title=f"its start after {name}: they are apart")
        for name in web.after
    ]
    leaving = [web, Vm(name="db", memory_bytes=2**26)]
    change = change_of_departure(leaving, DR, verdicts={web.id: lacks})

    assert [one.title for one in change.endings] == [
        "its start after db at site dr: they are apart"
    ]
    assert not change.unknown


def test_the_snapshot_of_a_round_is_no_loss():
    snapshots = Snapshot(name="monday", disks={}), Snapshot(name="site", disks={}, temporary=True)
    web = Vm(name="web", memory_bytes=2**26, snapshots=snapshots)

    assert [one.subject for one in change_of_departure([web], DR).losses] == ["monday"]


def test_the_plan_says_so_if_the_other_site_has_not_judged_a_vm():
    web = Vm(name="web", memory_bytes=2**26, on_node_loss="restart")
    [unknown] = change_of_departure([web], DR, verdicts={web.id: None}).unknown

    assert "site dr has not said" in unknown
    assert not change_of_departure([web], DR).unknown
