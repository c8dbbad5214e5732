"""``novacron cluster status`` promises no loss of data only where a fence holds."""

from novacron.cli.cluster.state import _format_failover_vms

RISK = "pool team has no fence: node-b runs an older release"


def status(pool_risks=(), **fields):
    vm = {"id": "1", "name": "db", "node": "a", "state": "running", "on_node_loss": "restart"}
    _, row, *notes = _format_failover_vms([vm | fields], [], list(pool_risks), []).splitlines()
    return " ".join(row.split()[4:]), notes


def test_a_fence_is_named_with_its_time():
    assert status(fence="locks", fence_seconds=90.0) == ("locks, up to 90 s none", [])
    assert status([RISK], fence="storage", fence_seconds=0.0) == ("storage none", [])


def test_without_a_fence_a_loss_is_possible_and_explained():
    assert status(fence="none", fence_risk=RISK) == ("none possible", [f"db: {RISK}"])


def test_a_vm_on_an_older_node_gets_the_risk_of_the_pools():
    assert status([RISK]) == ("- possible", [f"db: if its disks are there, {RISK}"])
