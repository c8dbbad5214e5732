"""The libvirt driver against Debian's libvirtd, QEMU and sshd."""

from __future__ import annotations

import contextlib
import os
import re
import uuid
from pathlib import Path

import pytest

from bench.lab.netns import LabError, run
from novacron.vm.errors import VmConflictError
from novacron.vm.foreign.segments import segment_name
from novacron.vm.sources import libvirt, qemu_nbd
from novacron.vm.sources.connection import connect
from novacron.vm.sources.errors import SourceError
from tests.ceph import USER, ceph_cluster
from tests.vm.sources.contract import HOLDER, DriverContract, small_disk
from tests.vm.sources.exports import data_bytes, equals
from tests.vm.sources.lab import DEAF_GUEST, make_disk
from tests.vm.sources.libvirt_lab import LibvirtHost, disk_xml, domain_xml

pytestmark = [pytest.mark.slow, pytest.mark.root("runs libvirtd and sshd in namespaces")]


class LibvirtSource:
    kind = "libvirt"
    programs = ("virsh", "qemu-img")
    reports_holes = True

    def __init__(self, host: LibvirtHost, folder: Path):
        self.host, self._folder, self._files = host, folder, {}
        self.start_anyway = host.start_anyway

    def define(self, name, disks, running=False, autostart=False):
        id = self.host.define(name, disks, running=running, autostart=autostart)
        self._files[id] = disks
        return id

    def define_deaf(self, name):
        return self.define(name, [make_disk(self._folder / name, boot=DEAF_GUEST)], running=True)

    def allows_name(self, name):
        return "\n" not in name

    def disk_files(self, id):
        return self._files[id]

    def is_running(self, id):
        return self.host.state(id) == "running"

    def try_start(self, id):
        try:
            self.host.virsh("start", id)
        except LabError:
            return False
        return True

    def power_off(self, id):
        self.host.virsh("destroy", id)

    def remove(self, id):
        self.host.virsh("undefine", id)


@pytest.fixture(scope="module")
def shared_host(tmp_path_factory):
    with LibvirtHost(tmp_path_factory.mktemp("libvirt")) as host:
        yield host


@pytest.fixture
def host(shared_host, monkeypatch):
    monkeypatch.setattr(libvirt, "ASK_AGAIN_SECONDS", 1.0)
    yield shared_host
    shared_host.clear()


@pytest.fixture
def source(host, tmp_path):
    return LibvirtSource(host, tmp_path)


@pytest.fixture
async def driver(host):
    async with connect(host.address()) as driver:
        yield driver


class TestContract(DriverContract):
    pass


async def blockers(driver, id) -> str:
    return "; ".join(one.why for one in (await driver.inspect(id)).vm.blockers)


async def test_many_vms_take_few_commands(host, driver, tmp_path, monkeypatch):
    monkeypatch.setattr(libvirt, "DOMAINS_PER_CALL", 20)
    for number in range(30):
        xml = domain_xml(
            f"vm{number:02}", [tmp_path / "a"], tags=["wave-1", "db"], start_order=number
        )
        (tmp_path / f"{number}.xml").write_text(xml)
    host.virsh(";".join(f"define {tmp_path}/{number}.xml" for number in range(30)))
    with host.replaced("virsh", f'echo >>{tmp_path}/calls; exec $real "$@"'):
        vms = await driver.list_vms()
    assert [(vm.name, vm.tags, vm.start_order) for vm in vms] == [
        (f"vm{number:02}", ("wave-1", "db"), number) for number in range(30)
    ]
    assert (tmp_path / "calls").read_text() == "\n" * 3


async def test_a_nic_has_the_vlan_of_its_port_group(host, driver, tmp_path):
    name = "-the 'office'"
    network = f"""<network><name>{name}</name><forward mode='bridge'/><bridge name='ovs0'/>
        <virtualport type='openvswitch'/><vlan><tag id='5'/></vlan>
        <portgroup name='payroll'><vlan><tag id='20'/></vlan></portgroup></network>"""
    host.virsh("net-define", "/dev/stdin", text=network)
    nics = "".join(
        f"""<interface type='network'><source network="{name}" {group}/></interface>"""
        for group in ("", "portgroup='payroll'")
    )
    id = host.define("shop", [small_disk(tmp_path / "a")], extra_devices=nics)
    for vm in (*await driver.list_vms(), (await driver.inspect(id)).vm):
        assert [*map(segment_name, vm.foreign.nics)] == [f"{name}.5", f"{name}/payroll.20"]
        assert "NIC" not in str(vm.foreign.omitted)


async def test_the_guard_explains_itself_and_keeps_the_rest_of_the_definition(
    host, driver, tmp_path
):
    own = "<commandline xmlns='http://libvirt.org/schemas/domain/qemu/1.0'><arg value='-no-hpet'/></commandline>"
    screen = "<graphics type='vnc' passwd='secret'><listen type='none'/></graphics>"
    id = host.define("shop", [small_disk(tmp_path / "a")], extra_xml=own, extra_devices=screen)
    before = host.virsh("dumpxml", "--security-info", id)
    await driver.guard(id, HOLDER)
    with pytest.raises(LabError, match=f"NovaCron is importing .*{HOLDER}.*virsh edit"):
        host.virsh("start", id)
    assert "secret" not in (await driver.inspect(id)).descriptor
    await driver.unguard(id, HOLDER)
    assert host.virsh("dumpxml", "--security-info", id) == before


async def test_vms_that_cannot_shut_down_cleanly_are_blocked(host, driver, tmp_path):
    id = host.define("shop", [small_disk(tmp_path / "a")], running=True)
    disks = (await driver.inspect(id)).disks
    host.virsh("suspend", id)
    assert "paused" in await blockers(driver, id)
    host.virsh("managedsave", id)
    assert "saved memory" in await blockers(driver, id)
    assert not (await driver.guard(id, HOLDER)).prevents_start
    with pytest.raises(VmConflictError):
        await driver.mark(id, disks)

    transient = str(uuid.uuid4())
    host.virsh(
        "create", "/dev/stdin", text=domain_xml("t", [make_disk(tmp_path / "b")], id=transient)
    )
    assert "transient" in await blockers(driver, transient)
    with pytest.raises(VmConflictError):
        await driver.guard(transient, HOLDER)

    again = host.define("again", [tmp_path / "a"], extra_xml="<on_poweroff>restart</on_poweroff>")
    assert "does not stop" in await blockers(driver, again)


async def test_a_paused_vm_can_be_powered_off(host, driver, tmp_path):
    id = host.define("shop", [small_disk(tmp_path / "a")], running=True)
    host.virsh("suspend", id)
    await driver.shut_down(id, 0, force=True)
    assert host.state(id) == "shut off"


async def test_the_disks_of_the_running_vm_must_be_those_of_its_definition(host, driver, tmp_path):
    id = host.define("shop", [small_disk(tmp_path / "a"), small_disk(tmp_path / "b")], running=True)
    host.define("shop", [small_disk(tmp_path / "c")], id=id)
    vm = (await driver.inspect(id)).vm
    assert [one.why for one in vm.blockers] == [
        "disk vda of the running VM is not the one in its definition"
    ]
    assert vm.losses == ("disk vdb, which is attached only until the VM stops",)


async def test_a_snapshot_between_inspection_and_shutdown_is_noticed(host, driver, tmp_path):
    id = host.define("shop", [small_disk(tmp_path / "a")])
    disks = (await driver.inspect(id)).disks
    host.virsh("snapshot-create-as", id, "backup", "--disk-only", "--no-metadata")
    with pytest.raises(VmConflictError, match="disk vda has been replaced"):
        await driver.mark(id, disks)


async def test_disks_that_cannot_be_read_safely_are_blocked(host, driver, tmp_path):
    remote = """<disk type='network'><driver name='qemu' type='raw'/><target dev='vdb' bus='virtio'/>
        <source protocol='nbd'><host transport='unix' socket='/run/none'/></source></disk>"""
    shared = disk_xml(small_disk(tmp_path / "a"), "vda", more="<shareable/>")
    pooled = "<disk type='volume'><source pool='none' volume='x'/><target dev='vdc' bus='virtio'/></disk>"
    found = await blockers(driver, host.define("shop", [shared, remote, pooled]))
    assert re.fullmatch(
        "disk vda is shared.*; disk vdb is of the type nbd; disk vdc is not .*", found
    )


async def test_a_volume_in_a_pool_is_served_with_its_backing_file(host, driver, tmp_path):
    base, top = small_disk(tmp_path / "base"), tmp_path / "pool" / "--top $(x)"
    top.parent.mkdir()
    run(["qemu-img", "create", "-f", "qcow2", "-b", "../base", "-F", "raw", str(top)])
    run(["qemu-io", "-f", "qcow2", "-c", "write -P 7 2M 4k", str(top)])
    host.virsh("pool-create-as", "pool", "dir", "--target", top.parent)
    disk = f"""<disk type='volume'><driver name='qemu' type='qcow2'/>
        <source pool='pool' volume='{top.name}'/><target dev='vda' bus='virtio'/></disk>"""
    id = host.define("shop", [disk])
    host.virsh("snapshot-create-as", id, "before")
    inspection = await driver.inspect(id)
    assert inspection.vm.losses == ("the snapshots, which stay at the source",)
    assert "snapshot" in (await driver.guard(id, HOLDER)).not_enforced[1]
    mark = await driver.mark(id, inspection.disks)
    async with driver.serve({tmp_path / "s": inspection.disks[0]}):
        assert await equals(tmp_path / "s", top, "qcow2")
    os.utime(base)
    assert "base has been written to" in await driver.changes(id, mark)


async def test_the_backing_chain_of_the_definition_wins_over_the_headers(host, driver, tmp_path):
    named, stated = small_disk(tmp_path / "named"), small_disk(tmp_path / "stated")
    top = tmp_path / "top.qcow2"
    run(["qemu-img", "create", "-f", "qcow2", "-b", str(named), "-F", "raw", str(top)])
    chain = (
        f"<backingStore type='file'><format type='raw'/><source file='{stated}'/></backingStore>"
    )
    disks = [disk_xml(top, "vda", more=chain), disk_xml(top, "vdb", more="<backingStore/>")]
    first, second = (await driver.inspect(host.define("shop", disks))).disks
    async with driver.serve({tmp_path / "1": first, tmp_path / "2": second}):
        assert await equals(tmp_path / "1", stated)
        assert await data_bytes(tmp_path / "2") == 0


async def test_served_disks_keep_even_an_unguarded_vm_from_starting(
    host, driver, tmp_path, monkeypatch
):
    id = host.define("shop", [small_disk(tmp_path / "a")])
    disks = (await driver.inspect(id)).disks
    mark = await driver.mark(id, disks)
    async with driver.serve({tmp_path / "s": disks[0]}):
        monkeypatch.setattr(qemu_nbd, "SILENCE_SECONDS", 0.5)
        with pytest.raises(SourceError, match="lock"):
            await driver.start(id)
        assert await driver.changes(id, mark) == ""
    await driver.start(id)
    with pytest.raises(SourceError, match="Stop the VM or program"):
        async with driver.serve({tmp_path / "s": disks[0]}):
            pass


async def test_a_run_without_an_end_in_the_log_counts_and_a_deleted_vm_does_not(
    host, driver, tmp_path
):
    id = host.define("crashed", [small_disk(tmp_path / "a")])
    mark = await driver.mark(id, (await driver.inspect(id)).disks)
    host.virsh(f"start {id}; destroy {id}")
    log = host.path("/var/log/libvirt/qemu/crashed.log")
    log.write_text(re.sub(".*shutting down.*", "", log.read_text()))
    assert "has run" in await driver.changes(id, mark)
    host.virsh("undefine", id)
    assert await driver.changes(id, mark) == ""


async def test_uefi_variables_and_tpm_state_are_read_once_they_exist(host, driver, tmp_path):
    id = host.define("secure", [small_disk(tmp_path / "a")], uefi=True, tpm=True, memory_mib=128)
    inspection = await driver.inspect(id)
    assert (inspection.has_uefi_variables, inspection.has_tpm_state) == (False, False)
    assert await driver.read_firmware(id) == (b"", b"")
    host.virsh(f"start --paused {id}; destroy {id}")
    inspection = await driver.inspect(id)
    assert (inspection.has_uefi_variables, inspection.has_tpm_state) == (True, True)
    assert await driver.read_firmware(id) == (
        host.path("/var/lib/libvirt/qemu/nvram/secure_VARS.fd").read_bytes(),
        host.path(f"/var/lib/libvirt/swtpm/{id}/tpm2/tpm2-00.permall").read_bytes(),
    )


@pytest.mark.parametrize(
    ("script", "words"),
    [
        ("exit 127", "virsh is not installed"),
        ('exec $real --connect "qemu+unix:///system?socket=/run/none" version', "group libvirt"),
    ],
)
async def test_a_host_without_libvirt_says_so(host, driver, script, words):
    with host.replaced("virsh", script):
        for call in (driver.check, driver.list_vms):
            with pytest.raises(SourceError, match=words):
                await call()


async def test_a_ceph_image_is_served_with_the_secret_of_libvirt(host, driver, tmp_path):
    original, secret = small_disk(tmp_path / "a"), str(uuid.uuid4())
    with ceph_cluster_on(host) as ceph:
        with host.namespace.entered():
            ceph.rbd("import", original, "it's:a=disk")
            key = ceph.ceph("auth", "get-key", f"client.{USER}")["key"]
        usage = "<usage type='ceph'><name>client.vms secret</name></usage>"
        host.virsh(
            "secret-define", "/dev/stdin", text=f"<secret><uuid>{secret}</uuid>{usage}</secret>"
        )
        host.virsh("secret-set-value", secret, key)
        port = re.search(r"127\.0\.0\.1:(\d+)", ceph.config.read_text())[1]
        disks = [
            f"""<disk type='network'><driver name='qemu' type='raw'/><target dev='{target}' bus='virtio'/>
            <auth username='{USER}'><secret type='ceph' {reference}/></auth>
            <source protocol='rbd' name="{ceph.pool}/it's:a=disk"><host name='127.0.0.1' port='{port}'/></source></disk>"""
            for target, reference in (
                ("vda", f"uuid='{secret}'"),
                ("vdb", "usage='client.vms secret'"),
            )
        ]
        inspection = await driver.inspect(host.define("shop", disks))
        assert inspection.vm.blockers == ()
        assert key not in repr(inspection)
        async with driver.serve({tmp_path / "s": inspection.disks[0]}):
            assert await equals(tmp_path / "s", original)
            [pid] = host.processes("qemu-nbd")
            assert key not in host.path(f"/proc/{pid}/cmdline").read_text()


@contextlib.contextmanager
def ceph_cluster_on(host):
    with contextlib.ExitStack() as stack:
        with host.namespace.entered():
            ceph = stack.enter_context(ceph_cluster())
        yield ceph
