"""A cluster of three installed hosts."""

from __future__ import annotations

import json
import re
import select
import shlex
import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from bench.browser import launch_chromium
from bench.lab.netns import Namespace
from guest.build import build
from novacron.placement.moves import AUTOMATIC
from tests import identity_provider, npm
from tests.host import balancing, guests
from tests.host.download import Download
from tests.host.growth import guest_size
from tests.host.guests import wait_for_counting
from tests.host.hosts import CLIENT_ADDRESS, DATA, DEADLINE_SECONDS, HOME, Host, Site, wait_for
from tests.host.proxy import put_behind_nginx
from tests.host.second_network import FIRST, TwoNetworks
from tests.host.witnessed import Witnessed
from tests.integration import member_visit
from tests.model.cluster.site import fill
from tests.model.cluster.witness import build_image

OUTSIDE_ADDRESS = "192.0.2.80"
DATA_DISK = "16g"
"""Of the second host, which a test fills."""
PAST_THE_LEASE = 40
"""A witnessed guest needs 13 seconds for that many numbers."""
SPINNING_GUESTS = 6
LEASE_TROUBLE = re.compile("VM frozen|node lost:|node sends no heartbeats")
POST = """
import ssl, sys, urllib.request as web
request = web.Request(sys.argv[1], b"", {"Authorization": "Bearer " + open("api.token").read()})
web.urlopen(request, context=ssl.create_default_context(cafile="ca.pem"))
"""


@pytest.fixture(scope="module")
def hosts(site: Site) -> list[Host]:
    with ThreadPoolExecutor() as pool:
        added = [site.add_host(data_disk=size) for size in ("", DATA_DISK, "")]
        for host in added:
            host.show_boot_id_to_node()
        list(pool.map(Host.install, added))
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


@pytest.fixture(scope="module")
def client(site: Site) -> Namespace:
    return site.add_client()


def test_the_doctor_finds_etcd_and_the_shared_pool_in_order(hosts: list[Host]) -> None:
    assert {"etcd", "quorum", "pool team"} <= hosts[1].passed_checks()


def test_a_private_network_spans_the_hosts(hosts: list[Host]) -> None:
    options = f"--subnet 10.20.0.0/24 --outside-address {OUTSIDE_ADDRESS}"
    hosts[0].novacron(f"network create backend {options}")
    # The next test reboots this host.
    hosts[0].novacron(f"network edit backend --gateway-node {hosts[1].name}")
    wait_for(lambda: OUTSIDE_ADDRESS in hosts[1].run("ip address"), "the outside address")
    assert [node["why"] for node in hosts[2].json("network show backend")["nodes"]] == [""] * 3


def test_a_vm_migrates_with_its_disk_grows_and_leaves_before_a_reboot(
    site: Site, hosts: list[Host]
) -> None:
    first, second, third = hosts
    options = "--disk 16M --max-cpus 2 --max-memory 1G --on-host-shutdown migrate"
    guests.create_linux(first, "web", f"{options} --on {first.name}")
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

    grown = guest_size(second, "web").plus(1, 128)
    assert "restart" not in first.novacron("vm edit web --cpus 2 --memory 320M")
    wait_for(lambda: guest_size(second, "web") == grown, "the guest to grow")
    # Linux takes memory from its highest zone first, which is the DIMM.
    guests.in_guest(second, "web", "memory fill 16")

    second.shut_down("reboot")
    assert first.qemu_pids() or third.qemu_pids()
    second.boot()
    wait_for(
        lambda: second.qemu_pids() and not first.qemu_pids() and not third.qemu_pids(),
        "web to return",
    )
    assert guests.boot_id(second, "web") == booted
    assert guest_size(second, "web") == grown
    assert guests.in_guest(second, "web", "memory check >/dev/null && head -n1 /dev/vda") == "moved"
    second.novacron("vm delete web --force")
    site.wait_for_voters()


def test_web_finds_db_and_a_download_goes_on_while_each_node_is_drained(
    hosts: list[Host], client: Namespace
) -> None:
    def gateway(asked: Host) -> str | None:
        return asked.json("network show backend")["gateway_node"]

    first, rebooted, third = hosts
    guests.start_linux(third, "db", f"--network backend --ip 10.20.0.5 --on {third.name}")
    guests.start_linux(first, "web", f"--network backend --publish 0.0.0.0:80:80 --on {first.name}")
    first.novacron("vm firewall db allow tcp:80 --from web")
    page = "sudo novacron vm exec web -- wget -qO- http://db/cgi-bin/index.cgi"
    wait_for(lambda: "This is db" in first.attempt(page).stdout, "web to find db")

    with closing(Download(first, "web", client, OUTSIDE_ADDRESS)) as download:
        for host in first, rebooted, third:
            host.novacron("node drain")
            wait_for(lambda host=host: not host.qemu_pids(), f"the VMs to leave {host.name}")
            wait_for(lambda host=host: gateway(host) not in (host.name, None), "another gateway")
            download.wait_for_more()
            host.novacron("node uncordon")
        download.finish()
    assert "This is db" in first.run(page)


def test_a_rule_that_names_a_published_port_limits_its_clients(
    hosts: list[Host], client: Namespace
) -> None:
    admitted, other = "192.0.2.101", CLIENT_ADDRESS
    client.configure(f"address add {admitted}/24 dev eth0")

    def port_rules() -> list[str]:
        rules = hosts[1].json("vm firewall web")["effective"]
        return [rule["action"] for rule in rules if rule["origin"] == "published"]

    def other_connects() -> bool:
        """Its request is sent first, so the admitted client's answer ends the wait for it."""
        port = OUTSIDE_ADDRESS, 80
        with client.entered(), socket.socket() as early:
            early.bind((other, 0))
            early.setblocking(False)
            early.connect_ex(port)
            with socket.create_connection(port, DEADLINE_SECONDS, (admitted, 0)) as late:
                late.sendall(b"GET /cgi-bin/index.cgi HTTP/1.0\r\n\r\n")
                assert late.recv(1)
            return bool(select.select([], [early], [], 0)[1])

    hosts[1].novacron("vm firewall web allow tcp:22 --from db")
    assert port_rules() == ["allow"]
    wait_for(other_connects, "the port to admit everyone")
    hosts[1].novacron(f"vm firewall web allow tcp:80 --from {admitted}")
    assert port_rules() == ["deny"]
    wait_for(lambda: not other_connects(), "the port to admit only one client")


def test_a_guest_in_two_networks_resolves_the_names_of_both(hosts: list[Host]) -> None:
    def resolves(vm: str) -> bool:
        lookup = "nslookup -type=a cache.storage.internal 10.20.0.1; true"
        return "10.21.0.7" in guests.in_guest(hosts[0], vm, lookup)

    hosts[0].novacron("network create storage --subnet 10.21.0.0/24")
    options = "--image counter --pool team --memory 64M --network storage --ip 10.21.0.7"
    hosts[0].novacron(f"vm create cache {options} --no-start")
    hosts[0].novacron("vm nic add web --network storage")
    wait_for(lambda: resolves("web"), "the gateway of backend to name cache")
    assert not resolves("db")


def test_deleted_networks_leave_nothing_on_the_hosts(hosts: list[Host]) -> None:
    first = hosts[0]
    for vm in "web", "db", "cache":
        first.novacron(f"vm delete {vm} --force")
    for name in "backend", "storage":
        show = f"network show {name}"
        wait_for(lambda show=show: not first.json(show)["nics"], "the addresses to be released")
        first.novacron(f"network delete {name}")
    for host in hosts:
        left = "ip -o link | grep ': nc' || pgrep dnsmasq || sudo nft list tables | grep novacron"
        wait_for(lambda host=host, left=left: not host.succeeds(left), "the network to go")


def test_busy_guests_spread_out_and_stay(site: Site, hosts: list[Host]) -> None:
    """matrix/test_balancing.py also waits until nothing but the loads keeps them there."""
    first, vms = hosts[0], ("busy-1", "busy-2", "busy-3")
    balancing.set_cpu_capacity(site, balancing.SMALL_CAPACITY)
    guests.put_spinning_image(first, "busy.raw")
    first.novacron("image import busy.raw --kind disk --pool team")
    first.novacron("network create work --subnet 10.22.0.0/24")  # VMs on the user network stay.
    for vm in vms:
        options = f"--image busy --pool team --memory 32M --on {first.name} --no-start"
        first.novacron(f"vm create {vm} {options} --network work")
    first.novacron(f"vm start {' '.join(vms)}")
    first.novacron(f"rebalance --auto on --interval {balancing.INTERVAL_SECONDS}s")
    moves = balancing.wait_until_spread(hosts)
    balancing.wait_for_check_after(first, moves, AUTOMATIC.history_seconds)
    first.novacron("rebalance --auto off --interval 5m")
    first.novacron(f"vm delete --force {' '.join(vms)}")
    first.novacron("image delete busy")
    wait_for(lambda: not first.json("network show work")["nics"], "the addresses to be released")
    first.novacron("network delete work")
    balancing.set_cpu_capacity(site, 0)


def test_the_watchdog_has_real_time_priority_and_its_vm_has_none(
    hosts: list[Host], db: str
) -> None:
    host = hosts[2]
    [qemu] = host.qemu_pids()
    launcher = host.run(f"ps -o ppid= -p {qemu}")
    assert set(host.run(f"ps -L -o cls= -p {qemu}").split()) == {"TS"}
    assert host.run(f"grep 'realtime priority' /proc/{qemu}/limits").split()[-2:] == ["0", "0"]
    priority = host.run(f"ps -o cls= -o rtprio= -p {launcher}").split()
    # With real-time group scheduling, the kernel may refuse it even to root.
    trial = host.attempt(f"sudo chrt --rr --reset-on-fork --pid 1 {launcher}")
    if "Operation not permitted" in trial.stderr:
        assert host.finding("watchdog")["code"] == "watchdog.no_priority"
        return
    assert priority == ["RR", "1"]
    # A launcher from an earlier release has none, and the package only reloads it.
    host.run(f"sudo chrt --other --pid 0 {launcher}")
    host.run("sudo systemctl reload novacron-launcher")
    assert host.finding("watchdog")["status"] == "ok"
    assert host.qemu_pids() == {qemu}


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


def at_once(action: Callable[[Host], object], hosts: list[Host]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(action, hosts))


@pytest.fixture(scope="module")
def witnessed(site: Site, hosts: list[Host]) -> Iterator[Witnessed]:
    """On the second host a VM with a replica, and on the third one in the shared pool."""
    first, second, third = hosts
    first.put(build_image(site.directory), "witness.raw")
    first.novacron("image import witness.raw --kind disk --pool team")
    first.novacron("image import witness.raw --kind disk --name local-witness")
    common = "--memory 64M --on-node-loss restart"
    first.novacron(
        f"vm create mail --image local-witness --replicate 2s {common} --on {second.name}"
    )
    first.novacron(f"vm create shop --image witness --pool team {common} --on {third.name}")
    with closing(Witnessed(site, hosts, "mail", "shop")) as found:
        found.wait_until_protected()
        yield found


def test_a_host_whose_guests_use_all_its_cpus_keeps_its_lease(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    """Where these hosts get no CPU controller, the node competes with each guest, not with their sum."""
    busy, spinners = hosts[2], [f"spin-{number}" for number in range(SPINNING_GUESTS)]
    before = witnessed.starts(), witnessed.places()
    guests.put_spinning_image(busy, "spin.raw")
    busy.novacron("image import spin.raw --kind disk")
    for vm in spinners:
        busy.novacron(f"vm create {vm} --image spin --memory 32M --on {busy.name} --no-start")
    since = busy.run("date +@%s")
    with busy.with_one_cpu() as cpu:
        busy.novacron(f"vm start {' '.join(spinners)}")
        began = psutil.cpu_times(percpu=True)[cpu]
        # The other host's guest is the clock: those here get too little CPU time.
        number = witnessed.boots()["mail"][-1].number + 2 * PAST_THE_LEASE
        wait_for(lambda: witnessed.boots()["mail"][-1].number > number, "two leases to pass")
        ended = psutil.cpu_times(percpu=True)[cpu]
    assert ended.idle - began.idle < 0.02 * (sum(ended) - sum(began)), "the CPU was not full"
    busy.novacron(f"vm delete --force {' '.join(spinners)}")
    assert (witnessed.starts(), witnessed.places()) == before
    for host in hosts:
        journal = host.run(f"sudo journalctl --unit novacron --since {since} --output cat")
        assert [line for line in journal.splitlines() if LEASE_TROUBLE.search(line)] == []
    witnessed.wait_until_protected()


def test_no_guest_notices_the_loss_of_one_of_two_links(
    site: Site, hosts: list[Host], witnessed: Witnessed
) -> None:
    """The other faults are in matrix/test_two_networks.py."""
    networks = TwoNetworks(site)
    with networks.no_guest_disturbed(witnessed):
        networks.tell_nodes()
        with networks.silent(hosts[2], FIRST):
            witnessed.wait_for_writes(PAST_THE_LEASE)
        networks.wait_until_up()
        for host in hosts:
            host.novacron("node address --remove")


def test_a_full_disk_pauses_its_guests_and_allows_the_remedies(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    first, full, _ = hosts
    before = witnessed.starts()
    full.novacron("vm create old --disk 16M --memory 64M --on " + full.name)
    full.mount_data_disk("2g")
    fill(full.path(f"{DATA}/filler"))
    wait_for(lambda: full.state("mail") == "paused", "the guest to be paused")
    assert full.name in first.json("vm show mail")["why"]

    full.run("sudo systemctl restart novacron")
    wait_for(lambda: full.state("old") == "paused", "the node to find its guests")
    full.novacron("vm stop old --force")
    full.novacron("vm delete old --force")
    full.novacron("node drain")
    wait_for(lambda: witnessed.places()["mail"] != full.name, "the guest to go on elsewhere")
    audited = full.novacron("audit export")
    assert all(f'"{action}"' in audited for action in ("vm.stop", "vm.delete", "node.drain"))
    full.novacron("audit verify")

    full.run(f"sudo rm {DATA}/filler")
    full.mount_data_disk(DATA_DISK)
    findings = "sudo novacron doctor --json"
    wait_for(lambda: "disk.full" not in full.attempt(findings).stdout, "the node to see the space")
    full.novacron("node undrain")
    wait_for(lambda: witnessed.places()["mail"] == full.name, "the guest to return")
    witnessed.wait_until_protected()
    assert witnessed.starts() == before


def test_maintenance_reboots_one_host_after_another_and_no_guest_notices(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    first, *others = hosts
    before, places = witnessed.starts(), witnessed.places()
    # The hosts have no sshd: a file asks for the reboot, and 255 is ssh's dropped connection.
    run = shlex.quote(f"touch {HOME}/{{host}}.reboot; exit 255")
    names = " ".join(host.name for host in others)
    with ThreadPoolExecutor() as pool:
        command = pool.submit(
            first.json, f"cluster maintain {names} --reboot --run {run} --timeout 5m"
        )
        for host in others:
            asked = first.home / f"{host.name}.reboot"
            wait_for(lambda asked=asked: asked.exists() or command.done(), f"{host.name}'s turn")
            assert asked.exists(), command.result()
            assert not host.qemu_pids()
            host.reboot()
        assert command.result()["maintained"] == [host.name for host in others]
    witnessed.wait_until_protected()
    assert (witnessed.starts(), witnessed.places()) == (before, places)


def test_one_command_shuts_the_cluster_down_and_each_vm_starts_where_it_was(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    with witnessed.shut_down_and_started_once():
        hosts[0].novacron("cluster shutdown --yes")
        for host in hosts:
            wait_for(lambda host=host: host.main_pid("novacron") == "0", f"{host.name} to stop")
            assert not host.qemu_pids()
        at_once(Host.shut_down, hosts)
        at_once(Host.boot, hosts)


def test_guests_shut_down_cleanly_when_all_hosts_power_off_at_once(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    with witnessed.shut_down_and_started_once():
        at_once(Host.shut_down, hosts)
        at_once(Host.boot, hosts)


def test_the_guest_of_the_last_host_runs_on_without_a_quorum_until_its_own_shutdown(
    hosts: list[Host], witnessed: Witnessed
) -> None:
    [last] = (host for host in hosts if host.name == witnessed.places()["shop"])
    with witnessed.shut_down_and_started_once():
        at_once(Host.shut_down, [host for host in hosts if host is not last])
        number = witnessed.boots()["shop"][-1].number + PAST_THE_LEASE
        wait_for(lambda: witnessed.boots()["shop"][-1].number > number, "shop to outlast the lease")
        last.shut_down()
        at_once(Host.boot, hosts)
    for vm in witnessed.boots():
        hosts[0].novacron(f"vm delete {vm} --force")
    wait_for(lambda: not any(host.qemu_pids() for host in hosts), "the guests to end")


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


def test_a_person_logs_in_through_the_provider_creates_a_vm_and_opens_its_console(
    hosts: list[Host], client: Namespace, tmp_path: Path
) -> None:
    """Chromium and the provider run on the client. The VM's node is not the one behind nginx."""
    _, front, back = hosts
    proxy_ca = put_behind_nginx(front, tmp_path / "proxy")
    # As the guide says for a cluster member, which serves TLS itself.
    to_tls = "s#_pass (http|grpc)://#_pass \\1s://#"
    front.run(f"sudo sed -Ei {shlex.quote(to_tls)} /etc/nginx/conf.d/novacron.conf")
    front.run("sudo systemctl restart nginx")
    url = f"https://{front.address}:8443/novacron/"

    front.novacron("project create shop --vms 1 --memory 1G")
    front.novacron(f"group map {member_visit.GROUP} --role operator --project shop")
    for file, name in zip(build(print), ("kernel", "initrd"), strict=True):
        back.put(file, name)
        back.novacron(f"image import {name} --kind boot --project shop")

    def offers_provider() -> bool:
        tls = ssl.create_default_context(cafile=proxy_ca)
        with suppress(httpx.TransportError):
            options = httpx.get(f"{url}api/v1/login", verify=tls, trust_env=False)
            return options.is_success and bool(options.json()["provider"])
        return False

    npm.installed(npm.IDENTITY_PROVIDER)  # The client cannot reach npm's registry.
    client.configure("link set lo up")
    with (
        client.entered(),
        identity_provider.identity_provider(tmp_path / "idp", [url], CLIENT_ADDRESS) as provider,
        launch_chromium(tmp_path / "browser", (front.address, CLIENT_ADDRESS)) as browser,
    ):
        member_visit.register_person(provider)
        front.put(provider.ca_file, "provider-ca.pem")
        front.run(
            f"echo {shlex.quote(identity_provider.CLIENT_SECRET)} | sudo novacron provider set"
            f" {provider.issuer} --client-id {identity_provider.CLIENT_ID}"
            f" --label {member_visit.PROVIDER_LABEL} --provider-ca provider-ca.pem"
        )
        wait_for(offers_provider, "the node to reload behind nginx")
        member_visit.log_in_create_vm_and_use_console(browser, url, node=back.name)
        assert not browser.faults

    vm = front.json("vm show shop_web")
    assert (vm["project"], vm["node"], vm["state"]) == ("shop", back.name, "running")
    [login] = front.json("logins")["logins"]
    assert (login["user"], login["client"]) == (member_visit.NAME, "browser")
    assert login["address"] == CLIENT_ADDRESS
