"""``novacron cluster maintain`` says when its host dies, where the VMs are, and how to resume."""

from __future__ import annotations

import pytest

from novacron.cli.client_errors import NodeBusyError
from novacron.cli.cluster.maintain.errors import RESUME
from tests.cli.cluster.simulated_cluster import Vm
from tests.cli.cluster.test_maintain import FAILED, PLACES, is_as_before
from tests.cli.cluster.test_maintain import cluster as cluster
from tests.cli.cluster.test_maintain import maintain as maintain


def once(cluster, hook, subject, action):
    """Call *action* the first time that the cluster's *hook* gets *subject*."""

    def call(seen):
        if seen == subject:
            setattr(cluster, hook, lambda seen: None)
            action()

    setattr(cluster, hook, call)


def cut_power_at(cluster, hook, change, name):
    once(cluster, hook, change, lambda: cluster.cut_power(name))


@pytest.mark.parametrize(
    ("change", "place"),
    [
        ("cordon c", "VM app: failed over, running on a"),
        ("drain c", "VM app: running on a"),
        ("undrain c", "VM app: failed over, running on a"),
    ],
)
def test_a_host_that_dies_is_reported_with_its_vms(cluster, maintain, change, place):
    cut_power_at(cluster, "after_change", change, "c")
    assert maintain("c") == FAILED
    assert "c is down: no other node sees it" in maintain.out, "before the run gives up"
    for words in ("novacron: c is down", place, RESUME):
        assert words in maintain.err
    assert "web" not in maintain.err
    cluster.power_on("c")
    assert (maintain("c"), cluster.commands) == (0, ["c"])
    assert not cluster.nodes["c"].cordon


def test_the_vms_that_a_drain_had_not_moved_are_told_apart_and_return(cluster, maintain):
    cluster.vms["old"] = Vm("old", "c", on_node_loss="stop")

    def die_early():
        cluster.vms["app"].node = cluster.vms["old"].node = "c"
        cluster.cut_power("c")

    once(cluster, "after_change", "drain c", die_early)
    assert maintain("c") == FAILED
    assert "VM app: last seen on c, not failed over yet" in maintain.out
    assert "VM app: failed over, running on a" in maintain.err
    assert "VM old: last seen on c, without fail-over" in maintain.err
    cluster.power_on("c")
    assert maintain("c") == 0
    assert cluster.places() == PLACES | {"old": "c"}


@pytest.mark.parametrize(("status", "reboot"), [(255, True), (255, False), (0, False), (1, True)])
def test_a_host_that_dies_during_the_command_is_reported(cluster, maintain, status, reboot):
    cluster.on_command = lambda name: cluster.cut_power(name) or status
    assert maintain("c", reboot=reboot) == FAILED
    for words in ("novacron: c is down", "VM app: running on a", RESUME):
        assert words in maintain.err
    assert maintain("c", reboot=reboot) == FAILED
    assert "waiting" not in maintain.out, "a host that is expected to be down is no news"
    assert "novacron: c is down" in maintain.err


def test_a_host_that_dies_while_its_vms_migrate_back_is_reported(cluster, maintain):
    cordon = cluster.nodes["c"].cordon = {"reason": "new disks", "until": None}
    cut_power_at(cluster, "after_change", "vms/app/migrate", "c")
    assert maintain("c") == FAILED
    for words in ("novacron: c is down", "VM app: failed over, running on a"):
        assert words in maintain.err
    cluster.power_on("c")
    assert (maintain("c"), cluster.commands) == (0, ["c"])
    assert (cluster.places(), cluster.nodes["c"].cordon) == (PLACES, cordon)


def test_a_host_that_dies_in_the_last_check_does_not_count_as_maintained(cluster, maintain):
    def arm():
        cut_power_at(cluster, "before_read", "nodes/c/status", "c")

    once(cluster, "after_change", "undrain c", arm)
    assert maintain("c") == FAILED
    assert "novacron: c is down" in maintain.err
    cluster.power_on("c")
    assert (maintain("c"), cluster.commands) == (0, ["c"])
    assert is_as_before(cluster)


@pytest.mark.parametrize("host", ["a", "c"])
@pytest.mark.parametrize("step", ["cordon", "drain", "undrain"])
def test_without_the_connected_node_nothing_is_claimed_about_vms(cluster, maintain, host, step):
    cut_power_at(cluster, "after_change", f"{step} {host}", "a")
    assert maintain(host) == FAILED
    assert "a is down or unreachable" in maintain.out
    for words in ("novacron: a is down or unreachable", "could not be checked", RESUME):
        assert words in maintain.err
    assert "running on" not in maintain.out + maintain.err
    cluster.power_on("a")
    assert (maintain(host), cluster.commands) == (0, [host])


@pytest.mark.parametrize("seen_by", ["a", "b"])
def test_a_host_that_a_node_still_sees_is_not_called_down(cluster, maintain, seen_by):
    cluster.nodes["c"].seen_by = [seen_by]
    cut_power_at(cluster, "after_change", "drain c", "c")
    assert maintain("c") == FAILED
    assert "novacron: c does not respond" in maintain.err
    assert "is down" not in maintain.out + maintain.err


def test_a_run_outlasts_a_short_outage(cluster, maintain):
    def cut_for_a_moment():
        cluster.cut_power("c")
        once(cluster, "before_read", "cluster/vms", lambda: cluster.power_on("c"))

    once(cluster, "after_change", "drain c", cut_for_a_moment)
    assert maintain("c") == 0
    assert "c is down" in maintain.out
    assert "c: the outage is over; VM app: running on a" in maintain.out
    assert is_as_before(cluster)


def test_a_busy_connected_node_does_not_end_the_outage(cluster, maintain):
    def refuse(path):
        if path == "cluster/nodes" and 20 <= cluster.now < 30:
            raise NodeBusyError("too many requests")

    cluster.before_read = refuse
    cut_power_at(cluster, "after_change", "drain c", "c")
    assert maintain("c") == FAILED
    assert "the outage is over" not in maintain.out


def test_a_planned_reboot_is_not_reported_as_an_outage(cluster, maintain):
    assert maintain() == 0
    assert "down" not in maintain.out
    assert "outage" not in maintain.out


def test_a_task_that_fails_says_how_to_resume(cluster, maintain):
    def fail():
        cluster._task[1].update(state="failed", error={"what": "the node has restarted"})

    once(cluster, "before_read", "tasks/1?wait=5.0&version=1", fail)
    assert maintain("c") == "cli.task_failed"
    assert RESUME in maintain.err
