"""A cluster of three installed hosts."""

from __future__ import annotations

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.host import guests
from tests.host.download import Download
from tests.host.guests import wait_for_counting
from tests.host.hosts import Host, Site, wait_for

OUTSIDE_ADDRESS = "192.0.2.80"
POST = """
import ssl, sys, urllib.request as web
request = web.Request(sys.argv[1], b"", {"Authorization": "Bearer " + open("api.token").read()})
web.urlopen(request, context=ssl.create_default_context(cafile="ca.pem"))
"""


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    with ThreadPoolExecutor() as pool:
        list(pool.map(Host.install, [site.add_host() for _ in range(3)]))
    site.form_cluster()
    guests.put_counter_image(site.hosts[0], "counter.qcow2")
    site.hosts[0].novacron("image import counter.qcow2 --pool team")
    return list(site.hosts)


@pytest.fixture(scope="module")
def db(hosts: list[Host]) -> str:
    """A fail-over VM on the last host."""
    create = "vm create db --image counter --memory 64M --pool team --on-node-loss restart"
    hosts[0].novacron(f"{create} --on {hosts[2].name}")
    wait_for_counting(hosts[2], "db")
    return "db"


def test_the_doctor_finds_etcd_and_the_shared_pool_in_order(hosts: list[Host]) -> None:
    assert {"etcd", "quorum", "pool team"} <= hosts[1].passed_checks()


def test_a_private_network_spans_the_hosts(hosts: list[Host]) -> None:
    options = f"--subnet 10.20.0.0/24 --outside-address {OUTSIDE_ADDRESS}"
    hosts[0].novacron(f"network create backend {options}")
    # The next test reboots this host.
    hosts[0].novacron(f"network edit backend --gateway-node {hosts[1].name}")
    wait_for(lambda: OUTSIDE_ADDRESS in hosts[1].run("ip address"), "the outside address")
    assert [node["why"] for node in hosts[2].json("network show backend")["nodes"]] == [""] * 3


def test_a_vm_migrates_with_its_disk_and_leaves_before_a_reboot(
    site: Site, hosts: list[Host]
) -> None:
    first, second, third = hosts
    guests.create_linux(first, "web", f"--disk 16M --on {first.name} --on-host-shutdown migrate")
    booted = guests.boot_id(first, "web")
    guests.in_guest(first, "web", "memory fill 16; echo moved >/dev/vda; sync")
    first.novacron(f"vm migrate web --to {second.name}")
    wait_for(lambda: not first.qemu_pids(), "the source's QEMU to end")
    # The node wrote into the private RAM of another user's process, from inside its sandbox.
    [pid] = second.qemu_pids()
    assert "memory-backend-ram" in second.run(f"tr '\\0' ' ' </proc/{pid}/cmdline")
    assert guests.in_guest(second, "web", "memory check").startswith("good")
    [plan] = second.json(f"vm migrate web --to {first.name} --dry-run")["plans"]
    assert plan["memory_bytes"] > 16 * 2**20

    second.shut_down("reboot")
    assert first.qemu_pids() or third.qemu_pids()
    second.boot()
    wait_for(
        lambda: second.qemu_pids() and not first.qemu_pids() and not third.qemu_pids(),
        "web to return",
    )
    assert guests.boot_id(second, "web") == booted
    assert guests.in_guest(second, "web", "memory check >/dev/null; head -n1 /dev/vda") == "moved"
    second.novacron("vm delete web --force")
    site.wait_for_voters()


def test_web_finds_db_and_a_download_goes_on_while_each_node_is_drained(
    site: Site, hosts: list[Host]
) -> None:
    def gateway(asked: Host) -> str | None:
        return asked.json("network show backend")["gateway_node"]

    first, rebooted, third = hosts
    guests.start_linux(third, "db", f"--network backend --ip 10.20.0.5 --on {third.name}")
    guests.start_linux(first, "web", f"--network backend --publish 0.0.0.0:80:80 --on {first.name}")
    first.novacron("vm firewall db allow tcp:80 --from web")
    page = "sudo novacron vm exec web -- wget -qO- http://db/cgi-bin/index.cgi"
    wait_for(lambda: "This is db" in first.attempt(page).stdout, "web to find db")

    with closing(Download(first, "web", site.add_client(), OUTSIDE_ADDRESS)) as download:
        for host in first, rebooted, third:
            host.novacron("node drain")
            wait_for(lambda host=host: not host.qemu_pids(), f"the VMs to leave {host.name}")
            wait_for(lambda host=host: gateway(host) not in (host.name, None), "another gateway")
            download.wait_for_more()
            host.novacron("node uncordon")
        download.finish()
    assert "This is db" in first.run(page)

    for vm in "web", "db":
        first.novacron(f"vm delete {vm} --force")
    wait_for(lambda: not first.json("network show backend")["nics"], "the addresses to be released")
    first.novacron("network delete backend")
    for host in hosts:
        left = "ip -o link | grep ': nc' || pgrep dnsmasq || sudo nft list tables | grep novacron"
        wait_for(lambda host=host, left=left: not host.succeeds(left), "the network to go")


def test_a_failover_vm_outlives_restarts_and_an_upgrade(hosts: list[Host], db: str) -> None:
    host = hosts[2]
    pids = host.qemu_pids()
    for unit in "novacron", "novacron-launcher":
        host.run(f"sudo systemctl restart {unit}")
        wait_for_counting(host, db)
        assert host.qemu_pids() == pids, unit
    host.upgrade()
    wait_for_counting(host, db)
    assert host.qemu_pids() == pids
    assert host.state(db) == "running"


def test_a_vm_fails_over_when_its_host_loses_power(site: Site, hosts: list[Host], db: str) -> None:
    *survivors, lost = hosts
    site.wait_for_voters()
    written = wait_for_counting(lost, db)
    lost.cut_power()
    [heir] = wait_for(lambda: [host for host in survivors if host.qemu_pids()], "the fail-over")
    assert wait_for_counting(heir, db) > written
    assert heir.json("vm show db")["taken_from"] == lost.name

    lost.boot()
    site.wait_for_voters()
    wait_for(lambda: not lost.json("vm list --here")["vms"], "the old host to give up its record")
    assert not lost.qemu_pids()
    heir.novacron("vm stop db --force")
    assert not heir.qemu_pids()


def test_the_cluster_outlives_its_first_node(site: Site, hosts: list[Host]) -> None:
    first, second, third = hosts
    token = first.novacron("token create laptop --role admin --cluster")
    (third.home / "api.token").write_text(token)
    third.put(first.path("/var/lib/novacron/pki/ca.pem"), "ca.pem")

    def remote(host: Host, arguments: str) -> str:
        """The command line of a client on another host, which has only the token and the CA."""
        access = f"--address {host.address}:7400 --token-file api.token --ca-file ca.pem"
        return f"novacron {arguments} {access}"

    create = f"--image counter --memory 64M --pool team --on {first.name}"
    third.run(remote(first, f"vm create protected {create} --on-node-loss restart"))
    third.run(remote(first, f"vm create plain {create}"))
    written = {vm: wait_for_counting(first, vm) for vm in ("protected", "plain")}
    first.cut_power()
    site.members.remove(first)

    wait_for(lambda: second.qemu_pids() or third.qemu_pids(), "the fail-over")
    remove = remote(second, f"node remove {first.name}")
    wait_for(lambda: third.succeeds(remove), "the survivors to miss the first node")

    new = site.add_host()
    new.install()
    new.prepare_for_failover()
    new.follow("Administrators")
    guests.put_counter_image(new, "own.qcow2")
    new.novacron("image import own.qcow2")
    new.novacron("vm create own --image own --memory 64M")
    pids = new.qemu_pids()

    def join(token: str) -> str:
        return f"echo {shlex.quote(token)} | novacron cluster join --token-file -"

    add = remote(second, f"cluster add {new.name}")
    expired = third.run(f"{add} --ttl 1s; sleep 1")
    assert "expired" in new.attempt(join(expired)).stderr
    assert new.json("config explain api.listen_address")["source"] == "default"
    assert new.state("own") == "running"

    token = third.run(add)
    new.run(join(token))
    node = new.main_pid("novacron")
    new.run(join(token))
    assert (new.main_pid("novacron"), new.qemu_pids()) == (node, pids)
    assert "cluster-settings.json" in new.run("novacron config explain network.seeds")
    site.members.append(new)
    site.wait_for_voters()

    serial = new.json("certificate show")["serial"]
    third.run(f"python3 -c {shlex.quote(POST)} https://{new.address}:7400/api/v1/certificate/renew")
    assert new.json("certificate show")["serial"] != serial

    third.run(remote(second, f"vm recover plain --on {new.name}"))
    for vm, before in written.items():
        assert wait_for_counting(second, vm) > before
    listed = json.loads(third.run(remote(new, "vm list --json")))
    vms = listed["vms"] + listed["elsewhere"]
    assert {vm["name"] for vm in vms if vm["state"] == "running"} == {*written, "own"}
