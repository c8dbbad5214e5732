"""Which promises a VM takes along to another site."""

from types import SimpleNamespace

import pytest

from novacron.orchestration.host.promises import Promise
from novacron.orchestration.sites.recovery.departure_notes import change_of_departure
from novacron.vm.spec import Vm


@pytest.mark.parametrize("kind", ["start_order", "near", "away_from", "port"])
def test_a_reference_or_a_firewall_rule_ends_if_its_vm_stays_behind(kind):
    leaving = [Vm(name=name, memory_bytes=2**26) for name in ("web", "db")]
    travels = change_of_departure(leaving, SimpleNamespace(name="dr"), restarts=True).travels

    assert travels(Promise(kind, "", "db", "key"))
    assert not travels(Promise(kind, "", "mail", "key"))
    assert travels(Promise(kind, "", "mail", "key", why="mail is gone", is_suspended=True))
    assert travels(Promise("port", "", "tcp:8080"))
