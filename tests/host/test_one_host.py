"""One host, from the installation of the package to its removal."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.vm.backups.index import Index
from novacron.vm.qemu.disk_io import NATIVE_FILE_SYSTEMS
from tests.ceph import Ceph, ceph_cluster
from tests.host import builds, guests, manual, opentofu, self_test
from tests.host.guests import boot_id, in_guest
from tests.host.hosts import Host, Site, wait_for
from tests.host.proxy import put_behind_nginx
from tests.host.shares import assert_shares_apply_or_are_refused
from tests.orchestration import tpm_guest
from tests.vm.backups.damage import flip_a_bit, middle_of_disk
from tests.vm.qemu import neighbours
from tests.vm.qemu.neighbours import Neighbour, not_ending_in

UNITS = sorted(
    unit.name for unit in manual.CHECKOUT.glob("configs/systemd/*") if "@" not in unit.name
)
VMX = """\
displayName = "desk"
memsize = "128"
sata0.present = "TRUE"
sata0:0.present = "TRUE"
sata0:0.fileName = "desk.vmdk"
"""
OFFICE = """\
name: office
networks:
  inner: {subnets: [10.30.0.0/24]}
vms:
  wiki: {image: debian-13, memory: 64M, nics: [inner], state: stopped}
"""
CLOSED_INPUT = """\
table inet site {
  chain input { type filter hook input priority 0; policy drop; iif lo accept; }
}
"""


@pytest.fixture(scope="module")
def host(site: Site) -> Host:
    host = site.add_host()
    assert not host.succeeds("command -v cc gcc pip pip3")
    host.install()
    host.follow("Pool locations")
    host.run("sudo ip link add br0 address 02:00:00:00:00:01 mtu 9000 up type bridge")
    host.configure(vm={"pools": {"nvme": "/srv/vms"}, "bridges": ["br0"]})
    host.run("sudo systemctl restart novacron")
    return host


@pytest.fixture(scope="module")
def db(host: Host) -> str:
    guests.create_linux(host, "db", "--disk 16M --pool nvme")
    return "db"


@pytest.fixture
def landlock_of_debian_12(host: Host) -> Iterator[None]:
    """The launcher uses no more of this machine's Landlock than Linux 6.1 has."""

    def reload_launcher(*, limited: bool) -> None:
        host.run("sudo systemctl reload novacron-launcher")
        is_limited = "sudo grep -q landlock.so /proc/$(pgrep -f 'launcher [s]erve')/maps"
        wait_for(lambda: host.succeeds(is_limited) == limited, "the launcher's reload")

    neighbours.build_landlock_of_debian_12(host.path("/usr/local/lib/landlock.so"))
    host.path("/etc/ld.so.preload").write_text("/usr/local/lib/landlock.so\n")
    reload_launcher(limited=True)
    yield
    host.path("/etc/ld.so.preload").unlink()
    reload_launcher(limited=False)


@pytest.fixture
def ceph(host: Host) -> Iterator[Ceph]:
    with host.network().entered(), ceph_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def unfinished_restore(host: Host) -> tuple[Path, int]:
    """The VM shop runs from its backup. Returns the damaged place at which the copy waits."""
    guests.start_linux(host, "shop", "--disk 20M --pool nvme --no-start")
    disk = f"/srv/vms/machines/{host.json('vm show shop')['id']}/root_*.qcow2"
    host.run(
        f"head -c 20M /dev/urandom >/shop.raw; qemu-img convert -nOqcow2 /shop.raw {disk}", "root"
    )
    host.novacron("backup create shop --to vault")
    host.novacron("vm delete shop")
    restic = "sudo restic -r /mnt/backup/vms -p vault.password --no-lock --no-cache"
    snapshots = Index(host.run(f"{restic} snapshots --json --tag vm=shop").encode()).snapshots
    halfway = middle_of_disk(host.path("/mnt/backup/vms"), "sesame-open", snapshots)
    flip_a_bit(*halfway)
    assert "started shop" in host.novacron("backup restore shop --live")
    return halfway


def root_disk(host: Host, vm: str) -> dict:
    return next(disk for disk in host.json(f"vm show {vm}")["disks"] if disk["name"] == "root")


def command_line(host: Host, pid: int | str) -> str:
    return host.run(f"tr '\\0' ' ' </proc/{pid}/cmdline") + " "


def swap_word(host: Host, vm: str, word: str) -> str:
    """Write *word* to the root disk, and return the one that was there, not in the guest's cache."""
    read = "echo 3 >/proc/sys/vm/drop_caches; head -n1 /dev/vda"
    return in_guest(host, vm, f"{read}; echo {word} >/dev/vda; sync")


def trash(host: Host) -> list[dict]:
    return host.json("trash list")["entries"]


def test_every_section_of_the_guide_with_commands_is_run() -> None:
    sources = "".join(path.read_text() for path in manual.CHECKOUT.glob("tests/host/*.py"))
    followed = re.findall(r'(?:follow|install_wheel)\(.*"([A-Z][^"]*)"\)', sources)
    followed += re.findall(r'build_command\("([^"]*)"\)', sources)
    assert set(manual.installation_steps(pages=manual.INSTALLATION)) <= set(followed)
    assert set(followed) <= set(manual.installation_steps())


def test_a_packed_vmdk_is_converted_in_the_services_sandbox(host: Host) -> None:
    host.run("qemu-img convert -f raw -O vmdk /bin/bash shop.vmdk && tar czf shop.tgz shop.vmdk")
    host.novacron("image import shop.tgz --pool nvme")
    host.run("sudo sh -c 'qemu-img compare /bin/bash /srv/vms/images/*.qcow2'")
    host.novacron("image delete shop")
    assert "debian/13" in host.novacron("image catalog")


def test_a_packed_vmware_folder_is_imported(host: Host) -> None:
    (host.home / "desk.vmx").write_text(VMX)
    host.run("qemu-img convert -f raw -O vmdk -o subformat=monolithicFlat /bin/bash desk.vmdk")
    host.run("tar czf desk.tgz desk.vmx desk.vmdk desk-flat.vmdk")
    host.novacron("vm import desk.tgz --pool nvme")
    disk = f"/srv/vms/machines/{host.json('vm show desk')['id']}/root_*.qcow2"
    host.run(f"qemu-img compare /bin/bash {disk}", "root")


def test_the_imported_vm_gets_secure_boot_once_the_host_has_the_firmware(host: Host) -> None:
    host.run("sudo apt install ovmf")
    host.novacron("vm firmware desk --secure-boot")
    assert "Microsoft" in " ".join(host.json("vm show desk")["secure_boot_certificates"])
    # QEMU runs as another user than the node, which wrote the variables.
    host.novacron("vm start desk")
    host.novacron("vm delete desk --force")


def test_the_test_guest_installs_without_a_network(host: Host) -> None:
    host.put_package(builds.guest_package())
    host.follow("Install the test guest")
    assert host.run("sudo dpkg --verify novacron-test-guest") == ""
    assert host.run("ls /usr/share/novacron/test-guest").split() == ["initrd", "kernel"]


def test_the_file_reader_installs_without_a_network(host: Host) -> None:
    host.put_package(builds.file_reader_package())
    host.follow("Install the file reader")
    assert host.run("sudo dpkg --verify novacron-file-reader") == ""


def test_the_package_is_complete(host: Host) -> None:
    assert host.run("sudo dpkg --verify novacron") == ""
    ids = host.run("id -u novacron; id -g novacron; id -u novacron-vm")
    assert ids.split() == ["940", "940", "941"]
    assert "vm create" in host.run("man novacron")
    complete = ". /usr/share/bash-completion/completions/novacron; complete -p novacron"
    assert "novacron" in host.run(complete)
    fetch = "from urllib.request import urlopen; print(len(urlopen(sys.argv[1]).read()))"
    assert int(host.run(f'python3 -c "import sys; {fetch}" http://127.0.0.1:7400/manual/')) > 5000
    assert "Concepts" in host.run("cat /usr/share/doc/novacron/html/guide/concepts.html")
    for library in "xterm/lib/xterm.mjs", "novnc/core/rfb.js", "uqr/dist/index.mjs":
        url = f"http://127.0.0.1:7400/web/vendor/{library}"
        assert int(host.run(f"python3 -c 'import sys; {fetch}' {url}")) > 10_000
    # A host cannot write bytecode there, so a stale file would be compiled at every start.
    assert "is stale" not in host.attempt("/opt/novacron/bin/python -v -m novacron status").stderr


def test_the_first_vm_of_the_guide_runs_as_its_own_user(host: Host) -> None:
    guests.put_counter_image(host, "debian-13.qcow2")
    host.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519")
    host.follow("Import an image")
    host.follow("Create the VM")
    guests.wait_for_counting(host, "web")
    [pid] = host.qemu_pids()
    assert "novacron-launcher.service" in host.run(f"cat /proc/{pid}/cgroup")
    assert_shares_apply_or_are_refused(host, "web")
    web, options = host.json("vm show web"), command_line(host, pid)
    assert "memory-backend-ram" in options
    assert f"-device vmgenid,guid={web['generation_id']} " in options
    assert f"-uuid {web['guest_uuid']} " in options
    assert (web["disk_cache"], web["nics"][0]["receive_ring"]) == ("auto", 1024)
    assert "rx_queue_size=1024" in options
    file_system = host.run("sudo findmnt -n -o FSTYPE --target /var/lib/novacron").split()[-1]
    assert ('"aio":"native"' in options) == (file_system in NATIVE_FILE_SYSTEMS)
    host.novacron("vm delete web --force")
    assert not host.qemu_pids()


def test_a_vm_on_a_bridge_has_a_tap(host: Host) -> None:
    host.novacron("vm create lan --image debian-13 --memory 64M --bridge br0")
    assert "mtu 9000" in host.run("ip link show master br0")
    host.run("sudo systemctl restart novacron-network.service")
    assert "LOWER_UP" in host.run("ip link show master br0")
    host.novacron("vm delete lan --force")
    wait_for(lambda: not host.run("ip link show master br0"), "the tap to go")


def test_the_doctors_probe_passes_or_names_the_firewall_that_stops_it(host: Host) -> None:
    def wait_for_summary(check: str, words: str) -> dict:
        # On a busy machine, a probe may end before dnsmasq answers.
        return wait_for(lambda: words in (one := host.finding(check))["summary"] and one, words)

    (host.home / "office.yaml").write_text(OFFICE)
    host.run("sudo ip route add default dev eth0")
    host.novacron("apply office.yaml")
    all_passed = "a probe passed: bridged traffic, DHCP, DNS, outbound traffic"
    wait_for_summary("bridge br0", "a probe passed: bridged traffic")
    wait_for_summary("network inner", all_passed)

    (host.home / "site.nft").write_text(CLOSED_INPUT)
    host.run("sudo nft -f site.nft")
    blocked = wait_for_summary("network inner", "chain input of the nftables table inet site")
    assert (blocked["status"], blocked["code"]) == ("failed", "path.blocked")
    host.run("; ".join(blocked["commands"]), "root")
    wait_for_summary("network inner", all_passed)
    host.run("sudo nft delete table inet site; sudo ip route delete default")


def test_apply_prunes_only_what_its_file_created(host: Host) -> None:
    host.novacron("vm create own --image debian-13 --memory 64M --no-start")
    (host.home / "office.yaml").write_text("name: office\nvms: {}\n")
    host.novacron("apply office.yaml --prune --yes")
    assert [vm["name"] for vm in host.json("vm list")["vms"]] == ["own"]
    assert not host.json("network list")["networks"]
    host.novacron("vm delete own")


def test_a_guest_is_compared_with_its_host_in_every_pool(host: Host) -> None:
    before = self_test.holdings(host, "/srv/vms")
    assert self_test.compared(self_test.run(host, "--speed")) == {
        **dict.fromkeys(("cpu-speed", "hashing", "memory", "network-speed"), 1),
        **dict.fromkeys(("random-io", "sequential-io"), 2),
    }
    assert self_test.holdings(host, "/srv/vms") == before
    assert host.run("sudo find /srv/vms -path '*/incoming/*' -size +1M") == ""


def test_a_tpm_outlives_the_node_and_ends_with_its_vm(host: Host) -> None:
    has_swtpm = "grep -qsx swtpm /proc/[0-9]*/comm"
    guests.create_linux(host, "vault", "--tpm --disk 16M --pool nvme")
    host.run("sudo systemctl restart novacron")
    guests.wait_for_agent(host, "vault")
    assert in_guest(host, "vault", tpm_guest.store("kept")) == "kept"
    host.novacron("vm stop vault --force")
    host.run("sudo grep -rq --include=tpm-state.bin kept /srv/vms")
    host.novacron("vm start vault")
    guests.wait_for_agent(host, "vault")
    assert in_guest(host, "vault", tpm_guest.READ) == "kept"
    assert host.succeeds(has_swtpm)
    host.novacron("vm delete vault --force")
    assert not host.succeeds(has_swtpm)


@pytest.mark.usefixtures("landlock_of_debian_12")
def test_a_vms_qemu_and_swtpm_reach_nothing_of_its_neighbour(host: Host) -> None:
    guests.put_counter_image(host, "private.qcow2")
    host.novacron("image import private.qcow2 --pool nvme")
    host.novacron("vm create other --image private --memory 64M --pool nvme")
    other = host.json("vm show other")
    run, files = Path(other["console_log"]).parent, f"/srv/vms/machines/{other['id']}"
    disk = host.run(f"ls {files}/root_*.qcow2", "root")
    image = host.run(f"ls /srv/vms/images/{other['disks'][0]['image']}.qcow2", "root")
    # The container has no VFIO. This node has the owner that udev gives a group.
    scratch, group, attempt = f"{files}/scratch", "/dev/vfio-group", "/usr/local/bin/attempt"
    host.run(
        f"echo data >{scratch}; mknod -m 600 {group} c 1 3; chown novacron-vm {scratch} {group}; "
        f"cp /opt/novacron/lib/python3*/site-packages/novacron/vm/novacron-launcher {attempt}",
        "root",
    )
    services = [f"/run/novacron-{name}/socket" for name in ("launcher", "network")]
    attempts = Neighbour(other["pid"], str(run), disk, scratch, image, group, services).attempts()
    programs = {
        name: host.path(f"/usr/local/bin/{name}") for name in ("qemu-system-x86_64", "swtpm")
    }
    for name, path in programs.items():
        path.write_text(neighbours.wrapper(f"/usr/bin/{name}", attempt, attempts, f"{name}.report"))
        path.chmod(0o755)
    try:
        host.novacron("vm create intruder --disk 16M --memory 64M --pool nvme --tpm")
    finally:
        for path in programs.values():
            path.unlink()
    own = run.with_name(host.json("vm show intruder")["id"])
    for name in programs:
        report = host.path(f"{own}/{name}.report").read_text()
        assert not_ending_in("refused", attempts, report) == {}, name
    guests.wait_for_counting(host, "other")
    assert {"confinement", "running-vms", "cpu"} <= host.passed_checks()
    assert host.json("cluster cpu")["cap"] is None

    # The control: the same user, and the run directories as open as earlier releases had them.
    as_qemu = "setpriv --reuid novacron-vm --regid novacron --clear-groups"
    report = host.run(
        f"chmod g+x {run.parent}; cd {own}; {as_qemu} {attempt} attempt {shlex.join(attempts)}",
        "root",
    )
    assert not_ending_in("allowed", attempts, report) == neighbours.refused_by_this_kernel(attempts)
    for name in ("intruder", "other"):
        host.novacron(f"vm delete {name} --force")


def test_a_guest_reaches_the_hosts_loopback_only_if_its_vm_allows_it(host: Host, db: str) -> None:
    def knock() -> str:
        guests.wait_for_agent(host, db)
        wait_for(lambda: "default" in in_guest(host, db, "ip route"), "the guest's network")
        return in_guest(host, db, "nc 10.0.2.2 7400 </dev/null 2>&1 && echo connected; true")

    assert "refused" in knock()
    assert host.json("vm show db")["host_loopback_why"] == ""
    host.novacron("vm edit db --host-loopback")
    host.novacron("vm restart db")
    assert "connected" in knock()
    host.novacron("vm edit db --no-host-loopback")
    assert "restart" in host.json("vm show db")["host_loopback_why"]
    host.novacron("vm restart db")
    host.run("sudo systemctl restart novacron novacron-network")
    assert "refused" in knock()


def test_a_vm_is_snapshotted_restored_exported_and_restarted(host: Host, db: str) -> None:
    def write(word: str) -> None:
        in_guest(host, db, f"echo {word} | tee /tmp/word >/dev/vda; sync")

    write("old")
    host.novacron("vm snapshot db first")
    write("new")
    generation_id = host.json("vm show db")["generation_id"]
    host.novacron("vm restore db first")
    guests.wait_for_agent(host, db)
    assert in_guest(host, db, "cat /tmp/word; head -n1 /dev/vda").split() == ["old", "old"]
    restored = host.json("vm show db")
    assert restored["generation_id"] not in (None, generation_id)
    assert f"vmgenid,guid={restored['generation_id']} " in command_line(host, restored["pid"])
    assert in_guest(host, db, "cat /sys/class/dmi/id/product_uuid") == restored["guest_uuid"]
    host.novacron("vm disk add db data 16M")
    host.novacron("vm export db db.tar")
    host.novacron("vm import db.tar --name copy")
    before = boot_id(host, db)
    host.novacron("vm restart db")
    assert boot_id(host, db) != before


def test_what_a_restore_displaced_comes_back_from_the_trash(host: Host, db: str) -> None:
    guests.wait_for_agent(host, db)
    in_guest(host, db, "echo latest >/dev/vda; sync")
    before = {entry["id"] for entry in trash(host)}
    host.novacron("vm restore db first")
    [entry] = [entry for entry in trash(host) if entry["id"] not in before]
    host.novacron(f"trash restore {entry['id']}")
    guests.wait_for_agent(host, db)
    assert in_guest(host, db, "head -n1 /dev/vda") == "latest"
    host.novacron("vm edit db --protect")
    assert not host.succeeds("sudo novacron vm delete db --force")
    refused = host.attempt("sudo novacron vm delete db --force --dry-run")
    assert refused.returncode == 1
    assert "would be refused" in refused.stderr
    assert "is protected" in refused.stderr
    assert "db loses protection from deletion" in host.novacron("vm edit db --no-protect --dry-run")
    assert "protection from deletion" in host.novacron("vm check db")
    host.novacron("pool check")


def test_training_runs(host: Host) -> None:
    host.attempt("sudo novacron ml train lifetimes")
    # Only the training process can find that a new node has too little data.
    assert "ml.refused" in host.novacron("task list --all --json")


def test_an_administrator_needs_no_sudo(host: Host) -> None:
    assert "novacron-admin" in host.attempt("novacron vm list").stderr
    host.follow("Administrators")
    host.run("novacron vm list")
    host.run("novacron image import debian-13.qcow2 --name second")
    host.run("novacron token create --role node --output join.token; test -O join.token")
    host.run("novacron database backup mine.backup; test -O mine.backup")
    host.run("novacron audit verify")
    assert host.run("sudo find /var/lib/novacron ! -user novacron ! -user novacron-vm") == ""


def test_a_reload_puts_the_page_behind_the_shipped_nginx(host: Host, tmp_path: Path) -> None:
    host.put(Path(__file__).with_name("page_visit.py"), "page_visit.py")
    host.novacron("token create page --role operator --output page.token")

    node = host.main_pid("novacron")
    host.put(put_behind_nginx(host, tmp_path), "proxy-ca.pem")
    visit = f"python3 page_visit.py https://{host.name}:8443/novacron proxy-ca.pem"
    wait_for(lambda: host.succeeds(visit), "nginx and the node to reload")
    assert host.main_pid("novacron") == node

    statuses = json.loads(host.run(f"{visit} page.token"))
    assert statuses == {"login": 200, "change": 200, "foreign": 403, "websocket": 101}
    records = map(json.loads, host.novacron("audit export").splitlines())
    logins = [record for record in records if record.get("action") == "session.open"]
    assert [record["source"] for record in logins] == [host.address]
    host.run("sudo systemctl disable --now nginx")


def test_a_vm_is_backed_up_and_restored(host: Host, db: str) -> None:
    host.run("sudo install -d -o novacron /mnt/backup/vms; echo sesame-open >vault.password")
    host.novacron("backup target add vault /mnt/backup/vms --password-file vault.password")
    assert "first backup" in host.novacron(f"backup create {db} --to vault")
    in_guest(host, db, "echo saved >/dev/vda; sync")
    assert "in full" not in host.novacron(f"backup create {db}")
    assert "incremental" in host.novacron("backup list")
    assert "7 daily" in host.novacron("backup schedule nightly --all --at 02:00 --keep-daily 7")
    host.novacron("backup schedule nightly --delete")
    assert "agent answered" in host.novacron(f"backup verify {db} --boot")
    in_guest(host, db, "echo spoilt >/dev/vda; sync")
    host.novacron(f"backup attach {db}")
    wait_for(
        lambda: "novacron_backup" in in_guest(host, db, "cat /sys/block/vd*/serial"), "the disk"
    )
    host.novacron(f"backup detach {db}")
    host.novacron(f"vm edit {db} --no-protect")
    host.novacron(f"backup restore {db} --replace")
    guests.wait_for_agent(host, db)
    assert in_guest(host, db, "head -n1 /dev/vda") == "saved"
    assert not host.succeeds("sudo journalctl -u 'novacron*' | grep sesame-open")


def test_a_limited_disk_moves_to_a_pool_outside_its_qemus_sandbox(host: Host, db: str) -> None:
    pids = host.qemu_pids()
    swap_word(host, db, "before")
    host.novacron(f"vm disk limit {db} root --iops 500 --bandwidth 100M")
    host.novacron(f"vm disk move {db} root --pool local")
    assert swap_word(host, db, "moved") == "before"
    host.novacron(f"vm snapshot {db} moved --no-memory")
    assert swap_word(host, db, "later") == "moved"
    disk = root_disk(host, db)
    assert (disk["pool"], disk["limit_iops"]) == ("local", 500)
    assert host.qemu_pids() == pids


def test_a_running_vm_moves_into_ceph_and_out_again(host: Host, db: str, ceph: Ceph) -> None:
    # After the node and QEMU have started, as on a host that gets Ceph later in its life.
    host.run(f"sudo apt install {' '.join(builds.CEPH_PACKAGES)}")
    host.put(ceph.config, "ceph.conf")
    host.put(ceph.keyring, "novacron.keyring")
    add = manual.command_in("ceph.md", "novacron pool add")
    host.run(f"sudo {add}".replace("--rbd vms", f"--rbd {ceph.pool}"))

    swap_word(host, db, "outside")
    host.novacron(f"vm disk move {db} root --pool fast")
    assert ceph.images()
    assert swap_word(host, db, "inside") == "outside"
    host.novacron(f"vm snapshot {db} in-ceph")
    host.novacron(f"backup create {db} --to vault")
    pids = host.qemu_pids()
    host.run("sudo systemctl restart novacron")
    assert swap_word(host, db, "restarted") == "inside"
    assert host.qemu_pids() == pids
    assert "pool fast" in host.passed_checks()

    # This QEMU opens Ceph from its command line.
    host.novacron(f"vm restore {db} in-ceph")
    guests.wait_for_agent(host, db)
    host.novacron(f"vm disk move {db} root --pool nvme")
    assert swap_word(host, db, "outside") == "inside"
    host.novacron(f"vm snapshots {db} --delete in-ceph")
    host.novacron(f"trash purge --vm {db}")
    host.novacron("pool remove fast")
    [key] = re.findall(r"key = (\S+)", ceph.keyring.read_text())
    assert key not in host.run("sudo journalctl -u 'novacron*'")


def test_vms_outlive_restarts_of_every_service(host: Host, db: str) -> None:
    booted, pids = boot_id(host, db), host.qemu_pids()
    for unit in *UNITS, *["novacron.service"] * 6:
        host.run(f"sudo systemctl restart {unit}")
    host.run("sudo systemctl reload novacron-launcher novacron")
    node = host.main_pid("novacron")
    host.run(f"sudo kill -KILL {node}")
    assert boot_id(host, db) == booted
    assert host.main_pid("novacron") != node
    assert host.qemu_pids() == pids


def test_vms_outlive_an_upgrade(host: Host, db: str) -> None:
    booted, launcher = boot_id(host, db), host.main_pid("novacron-launcher")
    host.upgrade()
    assert boot_id(host, db) == booted
    assert host.main_pid("novacron-launcher") == launcher
    assert "deleted" not in host.run("sudo ls -l /proc/$(pgrep -f 'launcher [s]erve')/exe")


def test_needrestart_leaves_the_launcher_alone(host: Host, db: str) -> None:
    host.run("sudo apt install needrestart")
    launcher = host.main_pid("novacron-launcher")
    host.run(
        f"program=$(readlink /proc/{launcher}/exe); cp -p $program /new; mv /new $program", "root"
    )
    assert "novacron-launcher.service" in host.run("sudo needrestart -b -l")
    host.run("sudo needrestart -l -r a")
    assert host.main_pid("novacron-launcher") == launcher
    host.run("sudo apt remove needrestart; sudo systemctl reload novacron-launcher")


@pytest.mark.usefixtures("unfinished_restore")
def test_a_vm_runs_from_its_backup_and_its_qemu_lacks_the_password(host: Host) -> None:
    guests.wait_for_agent(host, "shop")
    shop = host.json("vm show shop")
    assert shop["live_restore"]["disks"] == ["root"]
    last_mib = "dd if={} bs=1M skip=19 2>/dev/null | md5sum"
    assert in_guest(host, "shop", last_mib.format("/dev/vda")) == host.run(
        last_mib.format("/shop.raw"), "root"
    )
    process, files = f"/proc/{shop['pid']}", Path(shop["console_log"]).parent
    search = f"sudo grep -rqs sesame-open {process}/cmdline {process}/environ {files}"
    assert host.attempt(search).returncode == 1
    [server] = host.run("pgrep -u novacron -f 'backups[.]serving'").split()
    assert "novacron.service" in host.run(f"cat /proc/{server}/cgroup")
    assert host.attempt("sudo grep -rqs sesame-open /var/lib/novacron/state").returncode == 1
    records = "grep -rqs vault /var/lib/novacron/state"
    host.run(f"sudo {records}")
    as_qemu = "sudo setpriv --reuid novacron-vm --regid novacron --clear-groups"
    assert host.attempt(f"{as_qemu} {records}").returncode == 2


@pytest.mark.usefixtures("unfinished_restore")
def test_guests_shut_down_with_the_host_and_return(host: Host, db: str) -> None:
    # The open disk keeps this page in the guest's cache. To store it, QEMU needs the backup.
    page = "yes late | dd of=/dev/vda bs=4k seek=4700 count=1 iflag=fullblock"
    in_guest(host, "shop", f"exec 3</dev/vda; sleep 9999 <&3 >/dev/null 2>&1 & {page}")
    booted, shutdowns = boot_id(host, db), host.consoles().count("Power down")
    host.shut_down("reboot")
    shutdowns_since = host.consoles().count("Power down") - shutdowns
    host.boot()
    assert shutdowns_since == 2
    assert boot_id(host, db) != booted
    assert host.state("copy") == "stopped"
    assert host.run("systemctl list-units --failed --plain --no-legend 'novacron*'") == ""
    assert {"vm", "shutdown", "launcher", "pool nvme"} <= host.passed_checks()


def test_a_live_restore_ends_after_the_reboot_with_the_guests_last_write(
    host: Host, unfinished_restore: tuple[Path, int]
) -> None:
    guests.wait_for_agent(host, "shop")
    flip_a_bit(*unfinished_restore)
    wait_for(lambda: not host.json("vm show shop")["live_restore"], "the end of the copy")
    page = "yes late | dd of=/shop.raw bs=4k seek=4700 count=1 iflag=fullblock conv=notrunc"
    expected = host.run(f"{page}; md5sum </shop.raw", "root")
    assert in_guest(host, "shop", "md5sum </dev/vda") == expected
    host.novacron("vm delete shop --force")


def test_removal_deletes_no_disk(host: Host, db: str) -> None:
    in_guest(host, db, "echo kept >/dev/vda; sync")
    host.follow("Remove the package")
    assert not host.succeeds("pgrep -u novacron,novacron-vm")
    host.run("sudo apt purge novacron")
    assert not host.path("/opt/novacron").exists()
    host.install()
    guests.wait_for_agent(host, db)
    assert in_guest(host, db, "head -n1 /dev/vda") == "kept"


def test_the_guide_to_opentofu_needs_no_go(host: Host) -> None:
    opentofu.prepare(host)
    assert not host.succeeds("command -v go")
    opentofu.run_guide(host, "For a cluster")
    assert host.run("sudo dpkg --verify novacron-opentofu") == ""
    assert host.state("web") is None
    assert not host.json("network list")["networks"]
    assert "debian" not in [image["name"] for image in host.json("image list")["images"]]
