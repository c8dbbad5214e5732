"""Fail-over on real NFS, with whole nodes under the package's units: no late write arrives.

Its name keeps it out of the other suites, since it boots three kernels: ``make test-nfs``.
Each test is a step that repairs its fault afterwards, so any of them can be run by name. Their
order is the quickest.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests.host.manual import CHECKOUT
from tests.lab.cluster.kernels import LAN
from tests.lab.machine.command import find
from tests.lab.nfs.faults import Fault
from tests.lab.nfs.guests import Guest, add_pool
from tests.lab.nfs.hosts import LOCKED, NFS3, UNFENCED, Host, Hosts, open_hosts, wait_until
from tests.lab.nfs.server import LONG_LEASE_SECONDS, SHARE, SHORT_LEASE_SECONDS

pytestmark = pytest.mark.timeout(3600)

FAIL_OVER = "--on-node-loss restart"
WATCHDOG_SECONDS = 10
"""The timeout for which the launcher asks the device."""
RESET_SECONDS = 9 + WATCHDOG_SECONDS + 6
"""By then, a VM's lease has lapsed and a watchdog that is not fed has reset its host."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Hosts]:
    with open_hosts(find(CHECKOUT)) as hosts:
        hosts.connect()
        hosts.form_cluster()
        add_pool(hosts, LOCKED)
        yield hosts


@pytest.fixture
def hosts(cluster: Hosts) -> Iterator[Hosts]:
    yield cluster
    cluster.repair()


@contextlib.contextmanager
def running(hosts: Hosts, name: str, pool: str, host: Host, options: str) -> Iterator[Guest]:
    with contextlib.closing(Guest(hosts, name, pool, host, options)) as guest:
        try:
            guest.wait_writing(host)
            yield guest
        finally:
            # A later step must not find this VM's writes in flight.
            guest.host.command(f"vm stop {name} --force")


def fence_of(host: Host, guest: Guest) -> str:
    [vm] = [vm for vm in host.ask("cluster status")["vms"] if vm["name"] == guest.name]
    return vm["fence"]


def assert_fence_is_named(hosts: Hosts, guest: Guest, fence: str) -> None:
    for host in hosts.all:
        wait_until(lambda host=host: fence_of(host, guest) == fence, f"{host.name} to say {fence}")
    lines = hosts.c.command("cluster status").stdout.splitlines()
    assert [line for line in lines if line.startswith(f"{guest.name} ") and fence in line]


@pytest.fixture(scope="class")
def db(cluster: Hosts) -> Iterator[Guest]:
    with running(cluster, "db", LOCKED, cluster.a, FAIL_OVER) as guest:
        yield guest


class TestNfs4:
    def test_cluster_status_names_the_locks_as_the_fence(self, hosts: Hosts, db: Guest) -> None:
        db.wait_protected()
        assert db.lock_holders() == {db.host.name}
        assert_fence_is_named(hosts, db, "locks")

    def test_share_cut_for_less_than_the_lease(self, hosts: Hosts, db: Guest) -> None:
        """The VM is down for about as long as the share, whatever its size."""
        hosts.use_lease(LONG_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.cut(SHARE)
        fault.wait_for_takeover()
        assert fault.victim.name in db.lock_holders()
        fault.victim.plug(SHARE)
        fault.note("the share is back")
        fault.assert_fails_over_under_locks()

    def test_cable_out_for_less_than_the_lease(self, hosts: Hosts, db: Guest) -> None:
        """A second VM goes through the same fault and check without a fence, and is damaged."""
        hosts.use_lease(LONG_LEASE_SECONDS)
        add_pool(hosts, UNFENCED)
        fault = Fault(hosts, db)
        with running(hosts, "control", UNFENCED, fault.victim, FAIL_OVER) as control:
            control.wait_protected()
            assert_fence_is_named(hosts, control, "none")
            fault.cut(LAN, SHARE, beside=control)
            in_flight = control.latest()[0] + 1
            control.wait_writing(*fault.others)
            fault.note(f"control has written on {control.host.name}")
            fault.wait_for_takeover()
            assert fault.victim.name in db.lock_holders(), "the lease has ended already"
            fault.victim.plug(LAN, SHARE)
            fault.note("the cable is back")
            fault.wait_for_successor()
            fault.migrate_and_end()
            assert control.damage() == {in_flight: "replaced"}
        fault.assert_no_harm()

    def test_server_restarted(self, hosts: Hosts, db: Guest) -> None:
        fault = Fault(hosts, db)
        host, qemus = fault.victim, fault.victim.qemus(db.id)
        hosts.server.restart(SHORT_LEASE_SECONDS)
        db.wait_writing(host)
        fault.note("db writes on")
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault.assert_no_harm()
        assert db.lock_holders() == {host.name}
        assert host.qemus(db.id) == qemus

    def test_only_the_clusters_link_cut(self, hosts: Hosts, db: Guest) -> None:
        """The host's kernel keeps renewing its NFS lease, so only the pool can tell it."""
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.victim.unplug(LAN)
        fault.assert_fails_over_under_locks()

    def test_only_the_node_hung(self, hosts: Hosts, db: Guest) -> None:
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.victim.hang_node()
        fault.assert_fails_over_under_locks()

    def test_cable_out_for_more_than_the_lease(self, hosts: Hosts, db: Guest) -> None:
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.cut(LAN, SHARE)
        fault.assert_fails_over_under_locks()

    def test_server_restarted_while_the_cable_is_out(self, hosts: Hosts, db: Guest) -> None:
        """The server has forgotten the locks, and their host returns too late to reclaim them."""
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.cut(LAN, SHARE)
        hosts.server.restart(SHORT_LEASE_SECONDS)
        fault.assert_fails_over_under_locks()

    def test_power_cut(self, hosts: Hosts, db: Guest) -> None:
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.cut(LAN, SHARE)  # So the test has read all that the guest has confirmed.
        fault.victim.power_off()
        fault.assert_fails_over_under_locks()

    def test_share_cut_for_more_than_the_lease(self, hosts: Hosts, db: Guest) -> None:
        hosts.use_lease(SHORT_LEASE_SECONDS)
        fault = Fault(hosts, db)
        fault.cut(SHARE)
        fault.assert_fails_over_under_locks()


def test_a_vm_without_fail_over_migrates_with_a_snapshot(hosts: Hosts) -> None:
    """Its QEMU uses the page cache, of which each host has its own."""
    with running(hosts, "cached", LOCKED, hosts.a, "") as cached:
        hosts.a.novacron("vm snapshot cached before --no-memory")
        cached.wait_writing(hosts.a)
        cached.migrate(hosts.b)
        hosts.b.novacron("vm stop cached --force")
        assert cached.damage() == {}


@pytest.fixture(scope="class")
def old(cluster: Hosts) -> Iterator[Guest]:
    add_pool(cluster, NFS3)
    cluster.turn_on_watchdog(cluster.a)
    with running(cluster, "old", NFS3, cluster.a, FAIL_OVER) as guest:
        yield guest


class TestNfs3WithWatchdog:
    """Only node-a has its watchdog on."""

    @pytest.fixture
    def fault(self, hosts: Hosts, old: Guest) -> Fault:
        if old.wait_writing(*hosts.all) is not hosts.a:
            old.migrate(hosts.a)
        old.wait_protected()
        assert hosts.a.is_watchdog_armed()
        return Fault(hosts, old)

    @pytest.mark.usefixtures("fault")
    def test_cluster_status_names_the_watchdog_as_the_fence(self, hosts: Hosts, old: Guest) -> None:
        assert_fence_is_named(hosts, old, "watchdog")

    def test_a_lost_quorum_resets_nobody(self, hosts: Hosts, old: Guest, fault: Fault) -> None:
        for host in hosts.a, hosts.b:
            host.unplug(LAN)
        hosts.let_pass(RESET_SECONDS)
        assert hosts.a.has_power
        hosts.repair()
        old.wait_writing(*hosts.all)
        assert hosts.a.has_power
        fault.assert_no_harm()

    def test_a_restart_of_the_units_resets_nobody(
        self, hosts: Hosts, old: Guest, fault: Fault
    ) -> None:
        """As in an upgrade, the VM runs on."""
        qemus = hosts.a.qemus(old.id)
        hosts.a.shell("systemctl reload novacron-launcher")
        hosts.a.shell("systemctl restart novacron-launcher novacron-network novacron")
        hosts.let_pass(WATCHDOG_SECONDS + 3)
        assert hosts.a.has_power
        fault.assert_no_harm()
        assert hosts.a.qemus(old.id) == qemus

    def test_a_clean_stop_resets_nobody(self, hosts: Hosts, old: Guest, fault: Fault) -> None:
        hosts.a.shell("systemctl stop novacron")
        hosts.let_pass(RESET_SECONDS)
        assert hosts.a.has_power
        fault.assert_no_harm()
        hosts.a.shell("systemctl stop 'novacron*'")
        hosts.let_pass(WATCHDOG_SECONDS + 3)
        assert hosts.a.has_power

    def test_cable_out_resets_the_host_before_the_successor_writes(
        self, hosts: Hosts, old: Guest, fault: Fault
    ) -> None:
        fault.cut(LAN, SHARE)
        wait_until(
            lambda: old.writer_among(*fault.others) or not hosts.a.has_power, "the watchdog's reset"
        )
        writer = old.writer_among(*fault.others)
        fault.note("the watchdog has reset node-a" if writer is None else "node-a is not reset")
        fault.wait_for_successor()
        # The server keeps the locks of node-a until that host mounts the pool again.
        fault.migrate_and_end()
        fault.assert_no_harm()
        assert writer is None
        assert "Kernel panic" not in hosts.a.console.read_text(errors="replace")
