"""The ESXi driver against the stand-in for its commands, with real sshd, SFTP, BusyBox and QEMU."""

from __future__ import annotations

import os

import pytest
import trio

from bench.lab.netns import LabError
from novacron.units import MIB
from novacron.vm.errors import VmConflictError, VmUnresponsiveError
from novacron.vm.foreign.segments import segment_name
from novacron.vm.sources.connection import connect
from novacron.vm.sources.errors import SourceError
from novacron.vm.sources.esxi.files import Locator, Vmx
from novacron.vm.sources.qemu_nbd import open_export
from tests.vm.sources.contract import HOLDER, SHUTDOWN_SECONDS, DriverContract, small_disk
from tests.vm.sources.exports import data_bytes, equals
from tests.vm.sources.lab import make_disk
from tests.vm.sources.stand_in_lab import EsxiHost

pytestmark = [pytest.mark.slow, pytest.mark.root("runs sshd in namespaces")]


@pytest.fixture(scope="module")
def shared_host(tmp_path_factory):
    with EsxiHost(tmp_path_factory.mktemp("esxi")) as host:
        yield host


@pytest.fixture
def source(shared_host):
    yield shared_host
    shared_host.clear()


@pytest.fixture
async def driver(source):
    async with connect(source.address("esxi")) as driver:
        yield driver


@pytest.fixture
def disk(tmp_path):
    return small_disk(tmp_path / "disk")


class TestEsxi(DriverContract):
    pass


async def test_a_nic_has_the_vlan_of_its_port_group(source, driver, disk):
    id = source.define("shop", [disk], ethernet0_present="TRUE", ethernet0_networkName="Payroll")
    for vm in (*await driver.list_vms(), (await driver.inspect(id)).vm):
        assert [*map(segment_name, vm.foreign.nics)] == ["Payroll.40"]


async def test_a_listing_explains_what_cannot_be_imported(source, driver, disk):
    def define(name, old="", new="", **settings):
        id = source.define(name, [disk], **settings)
        descriptor = source.vmx_file(id).with_name("disk0.vmdk")
        descriptor.write_text(descriptor.read_text().replace(old, new))
        return id

    notes = '\n77     ghost   [datastore1] g/g.vmx   x\n      powerState = "poweredOn",'
    define("50% a-b", annotation=notes, autostart=True)
    define("vSAN", '"disk0-flat.vmdk"', '"vsan://52257/ce847f6a"')
    define("VMware snapshot", "parentCID=ffffffff", 'parentCID=1f\nparentFileNameHint="a.vmdk"')
    define("shared", scsi0_sharedBus="physical")
    source.vmx_file(broken := define("broken")).unlink()
    vms = {vm.name: vm for vm in await driver.list_vms()}
    plain = vms.pop("50% a-b")
    assert (plain.state, plain.start_order, plain.disk_bytes) == ("stopped", 1, 4 * MIB)
    assert plain.blockers == ()
    assert vms.pop("Unknown").blockers == (await driver.inspect(broken)).vm.blockers != ()
    assert {name for name, vm in vms.items() if name in vm.blockers[0].why} == {
        "vSAN",
        "VMware snapshot",
        "shared",
    }


async def test_a_vm_that_esxi_fails_to_describe_blocks_only_itself(source, driver, disk):
    broken, _ = source.define("broken", [disk]), source.define("shop", [disk])
    script = f'[ "$*" != "vmsvc/get.summary {broken}" ] || exit 1; exec $real "$@"'
    with source.replaced("vim-cmd", script):
        listed = {vm.name: bool(vm.blockers) for vm in await driver.list_vms()}
        with pytest.raises(SourceError):
            await driver.guard(broken, HOLDER)
    assert listed == {broken: True, "shop": False}


async def test_going_back_leaves_no_gap_in_the_start_order(source, driver, disk):
    ids = [source.define(name, [disk], autostart=True) for name in ("c", "b", "a")]

    async def orders():
        return [vm.start_order for vm in await driver.list_vms()]

    assert await orders() == [1, 2, 3]
    startup = (await driver.inspect(ids[0])).vm.startup
    for id in ids[:2]:
        await driver.guard(id, HOLDER)
    assert await orders() == [1, None, None]
    await driver.restore_startup(ids[0], startup)
    assert await orders() == [1, None, 2]


def test_the_stand_in_refuses_what_esxi_would(source, disk):
    id = source.define("shop", [disk])
    update = f"hostsvc/autostartmanager/update_autostartentry -- {id}"
    rest = "systemDefault -1 systemDefault"
    assert source.succeeds("vim-cmd", *f"{update} powerOn -1 1 {rest}".split())
    refused = {
        f"{update} none -1 1 {rest}": "not correct: startOrder",
        f"{update} powerOn -1 2 {rest}": "not correct: startOrder",
        f"{update} powerOn -1 0 {rest}": "not correct: startOrder",
        f"{update} on -1 1 {rest}": "not correct: startAction",
        f"{update} powerOn -1 1": "Insufficient arguments",
        f"{update.replace('--', '')} none -1 -1 {rest}": "Invalid option",
        f"vmsvc/power.off {id}": "Power off failed",
        f"vmsvc/power.shutdown {id}": "InvalidPowerState",
        "vmsvc/getall": "Invalid command",
    }
    for line, message in refused.items():
        with pytest.raises(LabError, match=message):
            source.run(["vim-cmd", *line.split()])


async def test_a_guest_without_tools_is_blocked_only_while_it_runs(source, driver, disk):
    id = source.define("shop", [disk], running=True)
    source.path(f"/etc/stand-in/{id}.no-tools").touch()
    [blocker] = (await driver.inspect(id)).vm.blockers
    assert "VMware Tools" in blocker.why
    with pytest.raises(VmUnresponsiveError, match="VMware Tools is not running"):
        await driver.shut_down(id, 0)
    source.power_off(id)
    assert (await driver.inspect(id)).vm.blockers == ()


async def test_the_guard_says_what_it_cannot_enforce(source, driver, disk, monkeypatch):
    id = source.define("shop", [disk], running=True, autostart=True)
    source.path("/etc/stand-in/vcenter").write_text("192.0.2.5")
    before, startup = source.vmx_file(id).read_text(), (await driver.inspect(id)).vm.startup
    foretold = (await driver.read_guard(id)).not_enforced
    guard = await driver.guard(id, HOLDER)
    assert (guard.holder, guard.prevents_start) == (HOLDER, False)
    assert "only once the VM is off" in " ".join(guard.not_enforced)
    await driver.shut_down(id, SHUTDOWN_SECONDS)
    guard = await driver.read_guard(id)
    assert guard.prevents_start
    assert "vCenter 192.0.2.5" in guard.not_enforced[-1]
    assert guard.not_enforced == foretold
    with monkeypatch.context() as patch:
        patch.setattr(Vmx, "guard_lines", lambda vmx, holder: [])
        other = source.define("full", [disk])
        assert "no room for the guard" in " ".join((await driver.read_guard(other)).not_enforced)
    await driver.unguard(id, HOLDER)
    await driver.restore_startup(id, startup)
    assert (await driver.read_guard(id)).startup == startup
    assert source.vmx_file(id).read_text() == before
    assert not [*source.vmx_file(id).parent.glob("*novacron*")]


async def test_a_snapshot_between_inspection_and_shutdown_is_noticed(source, driver, disk):
    id = source.define("shop", [disk])
    disks, vmx = (await driver.inspect(id)).disks, source.vmx_file(id)
    vmx.write_text(vmx.read_text().replace("disk0.vmdk", "disk0-000001.vmdk"))
    with pytest.raises(VmConflictError, match="snapshot"):
        await driver.mark(id, disks)


async def test_a_write_from_another_host_shows_in_the_content_id(source, driver, disk):
    id = source.define("shop", [disk])
    mark = await driver.mark(id, (await driver.inspect(id)).disks)
    source.remove(id)
    assert await driver.changes(id, mark) == ""
    descriptor = source.vmx_file(id).with_name("disk0.vmdk")
    descriptor.write_text(descriptor.read_text().replace("CID=fffffffe", "CID=0a1b2c3d"))
    assert "has been written to" in await driver.changes(id, mark)


async def test_only_the_written_blocks_of_a_lazy_zeroed_disk_count(source, driver, tmp_path):
    disk = make_disk(tmp_path / "a", 64 * MIB, data={9 * MIB - 1: b"ab", 64 * MIB - 1: b"c"})
    source.make_lazy_zeroed(id := source.define("shop", [disk]))
    inspection = await driver.inspect(id)
    assert inspection.disks[0].allocated_bytes == 64 * MIB  # A listing maps no disk.
    locked = "echo 'Failed to open disk0.vmdk: Failed to lock the file (16392).' >&2; exit 255"
    with source.replaced("vmkfstools", locked):
        assert (await driver.measure_data(inspection))[0].allocated_bytes is None
    [found] = await driver.measure_data(inspection)
    async with driver.serve({tmp_path / "socket": found}):
        assert await equals(tmp_path / "socket", disk)
        assert await data_bytes(tmp_path / "socket") == found.allocated_bytes == 4 * MIB
    await driver.start(id)
    assert (await driver.measure_data(await driver.inspect(id)))[0].allocated_bytes is None


async def test_a_disk_without_a_map_is_served_whole(source, driver, disk, tmp_path):
    [found] = (await driver.inspect(source.define("shop", [disk]))).disks
    with source.replaced("vmkfstools", "echo 'Could not retrieve mapping' >&2; exit 255"):
        async with driver.serve({tmp_path / "socket": found}):
            assert await equals(tmp_path / "socket", disk)
            assert await data_bytes(tmp_path / "socket") == 4 * MIB


async def test_a_flat_file_that_is_locked_passes_only_the_probe(source, driver, disk, tmp_path):
    [found] = (await driver.inspect(source.define("shop", [disk]))).disks
    # SFTP fails to read a directory with the status that it has for a lock of VMFS.
    locator = Locator.of(found).model_copy(update={"flat": str(tmp_path)})
    size_bytes = os.stat(tmp_path).st_size
    locked = found.model_copy(
        update={"locator": locator.model_dump_json(), "size_bytes": size_bytes}
    )
    await driver.probe([locked])

    async def read():
        async with driver.serve({source.folder / "socket": locked}):
            async with open_export(source.folder / "socket") as export:
                with pytest.raises(trio.BrokenResourceError):
                    await export.read(0, 1)
            await trio.sleep_forever()

    with pytest.raises(SourceError, match="locked"):
        await read()


async def test_a_source_without_sftp_fails_the_check(source):
    source.configure_sshd(Subsystem="other /bin/true")
    try:
        async with connect(source.address("esxi")) as driver:
            with pytest.raises(SourceError, match="SFTP"):
                await driver.check()
    finally:
        source.configure_sshd()
