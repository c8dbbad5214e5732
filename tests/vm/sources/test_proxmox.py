"""The Proxmox driver against the stand-in for its commands, with real sshd, QEMU and swtpm."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from bench.lab.netns import LabError
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.foreign.segments import segment_name
from novacron.vm.sources import proxmox_files
from novacron.vm.sources.connection import connect
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.link import Link, Orders
from novacron.vm.sources.model import Startup
from novacron.vm.uefi.variable_store import read_variables
from tests.vm.sources.contract import HOLDER, SHUTDOWN_SECONDS, DriverContract, small_disk
from tests.vm.sources.exports import equals
from tests.vm.sources.lab import make_disk
from tests.vm.sources.stand_in_lab import ProxmoxHost

pytestmark = [pytest.mark.slow, pytest.mark.root("runs sshd in namespaces")]


@pytest.fixture(scope="module")
def shared_host(tmp_path_factory):
    with ProxmoxHost(tmp_path_factory.mktemp("proxmox")) as host:
        yield host


@pytest.fixture
def source(shared_host):
    yield shared_host
    shared_host.clear()


@pytest.fixture
async def driver(source):
    async with connect(source.address("proxmox")) as driver:
        yield driver


@pytest.fixture
def disk(tmp_path):
    return small_disk(tmp_path / "disk")


class TestProxmox(DriverContract):
    pass


async def test_a_nic_has_the_vlan_of_its_vnet(source, driver, disk):
    (sdn := source.path("/etc/pve/sdn")).mkdir(exist_ok=True)
    (sdn / "zones.cfg").write_text("vlan: site\n\tbridge vmbr0\n\n")
    (sdn / "vnets.cfg").write_text("vnet: payroll\n\tzone site\n\ttag 30\n\n")
    id = source.define("shop", [disk], net0="virtio,bridge=payroll")
    for vm in (*await driver.list_vms(), (await driver.inspect(id)).vm):
        assert [*map(segment_name, vm.foreign.nics)] == ["payroll.30"]


async def test_a_listing_explains_what_cannot_be_imported(source, driver, disk):
    id = source.define("shop", [disk], tags="wave-1;web", startup="order=3,up=30")
    with source.configuration(id).open("a") as file:
        file.write("\n[PENDING]\nname: later\n\n[before]\nlock: snapshot\nonboot: 1\ntags: old\n")
    source.define("template", [disk], template="1", startup="7")
    source.define("busy", [disk], lock="backup")
    source.define("asleep", [disk], lock="suspended", vmstate="local-lvm:vm-1-state")
    source.configuration("900", "pve2").write_text("name: far\nscsi0: ceph:vm-900-disk-0,size=8G\n")
    source.configuration("901", kind="lxc").write_text("hostname: box\nrootfs: local:x\n")
    vms = {vm.name: vm for vm in await driver.list_vms()}
    assert {name: [one.why[:30] for one in vm.blockers] for name, vm in vms.items()} == {
        "asleep": ["it is hibernated, and without "],
        "box": ["it is a container"],
        "busy": ["Proxmox has locked it (backup)"],
        "far": ["it is on node pve2 of the Prox"],
        "shop": [],
        "template": [],
    }
    shop, far = vms["shop"], vms["far"]
    assert (shop.tags, shop.start_order, shop.startup) == (("wave-1", "web"), 3, Startup())
    assert "snapshots and pending changes" in shop.foreign.omitted
    assert (vms["template"].start_order, vms["asleep"].state) == (7, "suspended")
    assert (far.state, far.disk_bytes) == ("running", 8 << 30)
    assert (await driver.inspect("900")).vm == far
    for name in ("asleep", "box", "busy", "far"):
        with pytest.raises(VmConflictError):
            await driver.guard(vms[name].id, HOLDER)


async def test_a_volume_that_another_guest_has_attached_is_refused(source, driver, disk):
    id = source.define("db1", [disk], ide2="local:iso/a.iso,media=cdrom", scsi5="/dev/null")
    volume = f"local-lvm:vm-{id}-disk-0"

    async def refusal(text, node="pve2", kind="qemu-server"):
        (file := source.configuration("900", node, kind)).write_text(text)
        [listed] = (vm for vm in await driver.list_vms() if vm.id == id)
        found = [one.why for one in (await driver.inspect(id)).vm.blockers if "shared" in one.why]
        assert found == [one.why for one in listed.blockers]
        file.unlink()
        return "".join(found)

    told = await refusal(f"name: db2\nvirtio1: file={volume},size=4M\n")
    assert "scsi0 is shared with VM 900 (db2) on node pve2" in told
    assert "container 900" in await refusal(f"mp0: {volume},mp=/srv\n", kind="lxc")
    assert "scsi5 is shared" in await refusal("scsi0: /dev/null\n", node="pve1")
    harmless = (
        f"#{volume}\nide2: local:iso/a.iso,media=cdrom\nscsi0: {volume}1\nscsi1: /dev/null\n"
        f"unused0: {volume}\n\n[before]\nscsi2: {volume}\n"
    )
    assert await refusal(harmless) == ""


def test_the_stand_in_refuses_what_proxmox_would(source, disk):
    id = source.define("shop", [disk])
    refused = {
        f"qm set {id} --onboot=maybe": "type check",
        f"qm set {id} --lock=import": "enumeration",
        f"qm set {id} --tags": "requires an argument",
        f"qm set {id}": "no options",
        f"qm shutdown {id} --timeout=1.5": "type check",
        f"qm stop {id} --forceStop=1": "Unknown option",
        f"qm unlock {id} now": "too many arguments",
        "qm status shop": "valid VM ID",
        f"ha-manager set vm:{id} --state=ignored": "no such resource",
        f"ha-manager add vm:{id} --state=off": "enumeration",
        "pvesm path local": "unable to parse volume ID",
        "pvesh get /cluster/resources --full 1 --output-format json": "Unknown option",
    }
    for line, message in refused.items():
        with pytest.raises(LabError, match=message):
            source.run(line.split())


async def test_ha_stays_off_until_the_startup_is_restored(source, driver, disk):
    id = source.define("shop", [disk], autostart=True, tags="web")
    source.run(["ha-manager", "add", f"vm:{id}"])
    before = source.configuration(id).read_text()
    startup = (await driver.inspect(id)).vm.startup
    assert startup == Startup(autostart=True, ha="started")
    assert (await driver.guard(id, HOLDER)).startup == Startup()
    assert source.is_running(id)
    await driver.shut_down(id, SHUTDOWN_SECONDS)
    await driver.unguard(id, HOLDER)
    assert (await driver.read_guard(id)).startup == Startup()
    await driver.restore_startup(id, startup)
    await driver.start(id)
    assert (await driver.read_guard(id)).startup == startup
    assert source.configuration(id).read_text() == before


async def test_a_lock_that_was_lifted_by_hand_is_reported_and_set_again(source, driver, disk):
    id = source.define("shop", [disk])
    await driver.guard(id, HOLDER)
    source.run(["qm", "unlock", id])
    assert (await driver.read_guard(id))[:2] == (HOLDER, False)
    assert (await driver.guard(id, HOLDER)).prevents_start
    source.run(["qm", "set", id, "--skiplock", "1", "--lock", "backup"])
    await driver.unguard(id, HOLDER)
    assert "lock: backup" in source.configuration(id).read_text()


async def test_a_link_serves_an_unlocked_vm_only_once_it_has_locked_it_again(
    source, driver, disk, tmp_path
):
    id = source.define("shop", [disk])
    await driver.guard(id, HOLDER)
    disks = (await driver.inspect(id)).disks
    mark = await driver.mark(id, disks)
    source.run(["qm", "unlock", id])
    orders = Orders(vm_id=id, holder=HOLDER, mark=mark, sockets={tmp_path / "s": disks[0]})

    async def first_state(may_guard):
        with trio.CancelScope() as scope:
            link = Link(source.address("proxmox"), lambda _: scope.cancel())
            link.order(orders.model_copy(update={"may_guard": may_guard}))
            await link.run()
        return link.status.state

    assert await first_state(may_guard=False) == "unguarded"
    assert await first_state(may_guard=True) == "serving"
    assert not source.try_start(id)


async def test_a_vm_that_was_removed_from_ha_gets_its_autostart_back(source, driver, disk):
    id = source.define("shop", [disk])
    await driver.restore_startup(id, Startup(autostart=True, ha="started"))
    assert (await driver.read_guard(id)).startup == Startup(autostart=True)


async def test_a_restart_of_pve_cluster_does_not_pass_for_a_deleted_vm(source, driver, disk):
    id = source.define("shop", [disk])
    mark = await driver.mark(id, (await driver.inspect(id)).disks)
    try:
        with (
            source.replaced("readlink", '$real "$@"; mv /etc/pve /etc/pve.away; mkdir /etc/pve'),
            pytest.raises(SourceError, match="not mounted"),
        ):
            await driver.changes(id, mark)
    finally:
        source.run(["mv", "-T", "/etc/pve.away", "/etc/pve"])


async def test_a_paused_vm_is_blocked(source, driver, disk):
    id = source.define("shop", [disk], running=True)
    source.run(["qm", "suspend", id])
    for vm in (*await driver.list_vms(), (await driver.inspect(id)).vm):
        assert (vm.state, "paused" in vm.blockers[0].why) == ("paused", True)
    with pytest.raises(VmUnresponsiveError):
        await driver.shut_down(id, 1)


async def test_a_vm_that_has_moved_or_gone_counts_as_changed(source, driver, disk):
    id = source.define("shop", [disk])
    mark = await driver.mark(id, (await driver.inspect(id)).disks)
    moved = source.configuration(id).rename(source.configuration(id, "pve2"))
    assert "node pve2" in await driver.changes(id, mark)
    moved.unlink()
    assert "deleted" in await driver.changes(id, mark)


async def test_a_disk_that_is_replaced_around_the_shutdown_is_noticed(source, driver, disk):
    id = source.define("shop", [disk])
    disks, file = (await driver.inspect(id)).disks, source.configuration(id)
    text = file.read_text()
    for pending, is_blocked in (
        ("delete: scsi0", True),
        ("scsi0: local:other.raw", True),
        (f"scsi0: local-lvm:vm-{id}-disk-0,discard=on", False),
    ):
        file.write_text(f"{text}\n[PENDING]\n{pending}\n")
        assert bool((await driver.inspect(id)).vm.blockers) == is_blocked
    file.write_text(text.replace("local-lvm:", "other:"))
    with pytest.raises(VmConflictError, match="replaced"):
        await driver.mark(id, disks)


async def test_disks_are_found_in_every_place_with_their_true_sizes(source, driver, disk, tmp_path):
    qcow2 = make_disk(tmp_path / "b.qcow2", 9 * MIB, "qcow2", data={MIB: b"data"})
    more = {"virtio0": f"{disk},size=1G", "ide2": "local:iso/debian.iso,media=cdrom"}
    id = source.define("shop", [disk, qcow2], **more)
    disks = {one.label: one for one in (await driver.inspect(id)).disks}
    assert {label: one.size_bytes // MIB for label, one in disks.items()} == {
        "scsi0": 4,
        "scsi1": 9,
        "virtio0": 4,
    }
    async with driver.serve({tmp_path / label: one for label, one in disks.items()}):
        assert await equals(tmp_path / "scsi1", qcow2, "qcow2")
    [blocker] = (await driver.inspect(source.define("odd", [], scsi0="nas:vm-1"))).vm.blockers
    assert "storage 'nas' does not exist" in blocker.why


async def test_a_volume_that_proxmox_deactivates_late_is_served(source, driver, disk, tmp_path):
    id = source.define("shop", [disk])
    [found] = (await driver.inspect(id)).disks
    volume = f"/run/stand-in/dev/pve/vm-{id}-disk-0"
    cleanup = f'[ "$1" != --version ] && mkdir /run/once-{id} && rm {volume}; exec $real "$@"'
    with source.replaced("qemu-nbd", cleanup):
        async with driver.serve({tmp_path / "socket": found}):
            assert await equals(tmp_path / "socket", disk)
    assert source.path(f"/run/once-{id}").exists()


def ask_tpm(state: str, request: bytes) -> bytes:
    """Start swtpm on a *state*, and return its response to a *request*."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    flags = ["--flags", "not-need-init,startup-clear", "--fd", str(theirs.fileno())]
    argv = ["swtpm", "chardev", "--tpm2", "--tpmstate", state, *flags]
    with ours, subprocess.Popen(argv, pass_fds=[theirs.fileno()]) as swtpm:
        theirs.close()
        ours.send(request)
        response = ours.recv(4096)
        swtpm.terminate()
    return response


NV_INDEX = struct.pack(">I", 0x01500016)
DEFINE_INDEX = bytes.fromhex(
    "8002 0000002d 0000012a 40000001 00000009 40000009 0000 00 0000"
    f"0000 000e {NV_INDEX.hex()} 000b 00020002 0000 0008"
)
READ_INDEX = bytes.fromhex("8001 0000000e 00000169") + NV_INDEX


async def test_uefi_variables_and_tpm_state_arrive_in_our_form(source, driver, disk, tmp_path):
    template = Path("/usr/share/OVMF/OVMF_VARS_4M.ms.fd").read_bytes()
    (variables := tmp_path / "efi").write_bytes(template.ljust(4 * MIB, b"\0"))
    state = make_disk(tmp_path / "tpm", 4 * MIB, boot=False)
    assert ask_tpm(f"backend-uri=file://{state}", DEFINE_INDEX)[6:10] == bytes(4)
    firmware = {
        "bios": "ovmf",
        "efidisk0": f"{source.volume('efi', variables)},efitype=4m,pre-enrolled-keys=1,size=4M",
        "tpmstate0": f"{source.volume('tpm', state)},size=4M,version=v2.0",
    }
    id = source.define("windows", [disk], **firmware)
    inspection = await driver.inspect(id)
    assert (inspection.has_uefi_variables, inspection.has_tpm_state) == (True, True)
    assert [one.label for one in inspection.disks] == ["scsi0"]
    found = await driver.read_firmware(id)
    assert found.uefi_variables == template
    assert read_variables(found.uefi_variables)
    os.mkdir(directory := tmp_path / "ours")
    (directory / "tpm2-00.permall").write_bytes(found.tpm_state)
    assert NV_INDEX in ask_tpm(f"dir={directory}", READ_INDEX)[10:]

    old = source.define("old", [disk], tpmstate0="local-lvm:tpm,size=4M,version=v1.2")
    assert not (await driver.inspect(old)).has_tpm_state
    assert await driver.read_firmware(old) == (b"", b"")


async def test_another_kind_of_source_is_told_so(source):
    async with connect(source.address("esxi")) as driver:
        with pytest.raises(SourceError, match="it is not ESXi"):
            await driver.check()


def test_long_runs_of_white_space_do_not_stall_the_readers():
    assert proxmox_files.Configuration("name:" + " " * MIB).settings == {}
    assert proxmox_files.ha_states("vm: 1" + "\n " * MIB) == {"1": "started"}


@given(st.text(), st.binary(max_size=64))
def test_no_file_makes_the_readers_fail(text, content):
    config = proxmox_files.Configuration(f"startup: {text}")
    assert config.start_order is None or config.start_order >= 0
    assert set(proxmox_files.ha_states(f"vm: 1\n{text}")) >= {"1"} or "ignored" in text
    assert not [*proxmox_files.writing_tasks(text, "100")]
    assert len(proxmox_files.tpm_state(b"nilmptws" + content)) <= len(content) + 8
    assert proxmox_files.uefi_variables(content) == b""
