"""The small guest on SATA, SCSI, e1000e and four CD-ROM drives. ``make test-release`` runs this.

It boots the lab's kernel, because the cloud kernel lacks these drivers.
"""

import json

import pytest

from guest import build
from guest.archive import Archive
from guest.isolation import isolate_network
from novacron.orchestration.frame.requests import EditVm, OfVm, StopVm
from novacron.orchestration.networks.requests import AddNic, OfNic
from novacron.orchestration.storage.requests import (
    AddDisk,
    CloneVm,
    LimitDisk,
    MoveDisk,
    RemoveDisk,
)
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.disk_contents import assert_clean, limits
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import (
    MIB,
    answering,
    boot,
    bring,
    do,
    ended,
    restore,
    shell,
    state,
    take,
    until,
)
from tests.orchestration.sharing import cluster_of
from tests.orchestration.storage.test_archive_imports import take_in
from tests.orchestration.vms.test_hardware import LABEL_OFFSET, bring_isos, change_iso
from tests.orchestration.vms.test_stalled_guests import refusing_writes, waits
from tests.orchestration.vms.test_windows import PASSWORD
from tests.orchestration.vms.test_windows import create as create_windows
from tests.orchestration.vms.test_windows import members as members
from tests.vm_names import id_of

pytestmark = pytest.mark.timeout(600)
KERNEL = build.CHECKOUT / ".lab" / "kernel"
DRIVERS = (
    "crc64_rocksoft_generic",
    "crct10dif_generic",
    "ahci",
    "ata_piix",
    "mptsas",
    "sd_mod",
    "sr_mod",
    "e1000e",
)
ALL_LABELS = f"for cd in /dev/sr?; do dd if=$cd bs=1 skip={LABEL_OFFSET} count=8 | tr -d '\\0'; echo; done 2>/dev/null"
LABELS = f"{ALL_LABELS} | grep -v config-2 | sort | tr -d '\\n'"
SEED = f"{ALL_LABELS} | grep config-2"
DRIVER = "basename $(readlink /sys/class/net/eth0/device/driver)"
PING = "ping -c 1 -W 1 10.0.2.2 >/dev/null && echo yes"
WRITER = """
while [ ! -e /tmp/stop ]; do
  head -c 262144 /dev/urandom >/tmp/data
  dd if=/tmp/data of=/dev/sda bs=64k seek=16 oflag=direct &&
    dd if=/dev/sda bs=64k skip=16 count=4 iflag=direct | cmp - /tmp/data || exit
done
echo intact >/tmp/verdict
"""


@pytest.fixture(scope="module")
def initrd(tmp_path_factory):
    _, small = build.build(print)
    isolate_network()
    with pytest.MonkeyPatch.context() as patch:
        known = tuple(
            one for one in DRIVERS if not one.startswith("crc") or [*KERNEL.rglob(f"{one}.ko*")]
        )
        for name in ("MODULES", "BOOT_MODULES"):
            patch.setattr(build, name, getattr(build, name) + known)
        build.add_modules(archive := Archive(), KERNEL)
    path = tmp_path_factory.mktemp("guest") / "initrd"
    path.write_bytes(small.read_bytes() + archive.finish())
    return path


async def prints(parts, command, expected, name="web"):
    wait = f'for i in $(seq 100); do [ "$({command})" = "{expected}" ] && break; sleep 0.2; done'
    found = await shell(parts, f"{wait}; {command}; true", name)
    assert found == expected, await shell(parts, "dmesg | tail -n 40", name)


@pytest.mark.parametrize(
    ("chipset", "bus", "firmware"),
    [
        ("q35", "sata", "uefi"),
        ("q35", "scsi", "bios"),
        ("i440fx", "sata", "bios"),
        ("i440fx", "scsi", "bios"),
    ],
)
async def test_a_guest_keeps_its_devices_through_every_operation(
    hosts, initrd, tmp_path, chipset, bus, firmware
):
    (tmp_path / "other").mkdir()
    async with (
        hosts[0].running() as a,
        hosts[1].running(pools={"other": str(tmp_path / "other")}) as b,
    ):
        await bring(a, "kernel", next(KERNEL.glob("boot/vmlinuz-*")))
        await bring(a, "initrd", initrd)
        await bring_isos(a, tmp_path, "abcde")
        hardware = {"chipset": chipset, "disk_bus": bus, "firmware": firmware}
        hardware |= {"os": "windows", "secure_boot": False, "tpm": False, "cpus": 1}
        await boot(a, disk_bytes=8 * MIB, iso="a", extra_isos=("b", "c", "d"), **hardware)
        await prints(
            a, "cat /sys/block/sda/device/vendor | xargs", "ATA" if bus == "sata" else "QEMU"
        )
        await prints(a, DRIVER, "e1000e")
        await prints(a, LABELS, "abcd")
        await change_iso(a, "cdrom2", "e")
        await change_iso(a, "cdrom3", None)
        await prints(a, LABELS, "ade")

        await do(a, a.nics.remove, OfNic(vm="web", nic="user"))
        await prints(a, "ls /sys/class/net", "lo")
        await do(a, a.nics.add, AddNic(vm="web", network="user"))
        await prints(a, PING, "yes")
        for name, device in (("virtio", "vda"), ("scsi", "sdb")):
            await do(a, a.disks.add, AddDisk(vm="web", name=name, bus=name, size_bytes=MIB))
            await prints(a, f"cat /sys/block/{device}/size", "2048")

        await shell(a, f"printf first >/dev/sda; sync; ({WRITER}) >/dev/null 2>&1 &")
        await do(a, a.disks.limit, LimitDisk(vm="web", disk="root", limit_iops=500))
        await move(a, "b")
        await take(b, "busy")
        await shell(b, "printf later >/dev/sda; sync")
        await restore(b, "busy")
        await do(b, b.disk_moves.move, MoveDisk(vm="web", disk="root", pool="other"))
        assert await limits(b, "web") == (500, 0)
        await prints(b, "touch /tmp/stop; cat /tmp/verdict", "intact")
        await prints(b, LABELS, "ade")
        await prints(b, SEED, "config-2")
        await prints(b, PING, "yes")
        for name in ("virtio", "scsi"):
            await do(b, b.disks.remove, RemoveDisk(vm="web", disk=name))
        await prints(b, "ls /sys/block | grep -v sr | xargs", "sda")

        await do(b, b.clones.clone, CloneVm(vm="web", name="copy"))
        await do(b, b.commands.stop, StopVm(vm="web"))
        await ended(
            a,
            await take_in(
                a, b"".join([one async for one in b.exports.send(id_of(b, "copy"), "test")]), "new"
            ),
        )
        await do(a, a.commands.start, OfVm(vm="new"))
        await answering(a, "new")
        await prints(a, "head -c 5 /dev/sda", "first", "new")
        await prints(a, LABELS, "ade", "new")
        await prints(a, SEED, "config-2", "new")

        virtio = {"*": "virtio"}
        await b.vms.edit(EditVm(vm="web", disk_buses=virtio, nic_models=virtio))
        await do(b, b.commands.start, OfVm(vm="web"))
        await answering(b)
        await prints(b, "head -c 5 /dev/vda", "first")
        await prints(b, DRIVER, "virtio_net")
        await assert_clean(b)


@pytest.mark.parametrize("chipset", ["q35", "i440fx"])
async def test_a_guest_reads_its_password_until_that_is_removed(members, initrd, tmp_path, chipset):
    parts = members[0].parts
    await bring(parts, "kernel", next(KERNEL.glob("boot/vmlinuz-*")))
    await bring(parts, "initrd", initrd)
    await bring_isos(parts, tmp_path, "abcd")
    small = {"kernel": "kernel", "initrd": "initrd", "append": build.APPEND}
    isos = {"iso": "a", "extra_isos": ("b", "c", "d")}
    await create_windows(parts, memory_bytes=256 * MIB, chipset=chipset, **small, **isos)
    await answering(parts)
    await prints(parts, SEED, "config-2")
    drive = await shell(parts, "modprobe isofs; findfs LABEL=config-2")
    read = f"mount -o ro {drive} /seed && cat /seed/openstack/latest/meta_data.json; umount /seed"
    assert json.loads(await shell(parts, read))["admin_pass"] == PASSWORD
    await parts.vms.edit(EditVm(vm="web", forget_password=True))
    await prints(parts, SEED, "config-2")  # A drive reports a change of its medium first.
    after = json.loads(await shell(parts, read))
    assert (after["hostname"], after.get("admin_pass")) == ("web", None)


@pytest.mark.root("it makes a file immutable")
@pytest.mark.parametrize("bus", ["sata", "scsi"])
async def test_a_guest_sees_no_error_of_its_host(new_data_directory, initrd, tmp_path, bus):
    async with cluster_of("ab", new_data_directory, tmp_path, failover=True) as (member, _):
        a = member.parts
        await bring(a, "kernel", next(KERNEL.glob("boot/vmlinuz-*")), pool="team")
        await bring(a, "initrd", initrd, pool="team")
        hardware = {"disk_bus": bus, "disk_bytes": 8 * MIB, "on_node_loss": "restart"}
        vm = await boot(a, "db", pool="team", **hardware)
        await prints(a, "cat /sys/block/sda/size", "16384", "db")
        await shell(a, f"({WRITER}) >/dev/null 2>&1 &", "db")
        with refusing_writes(a, vm):
            await waits(a, "its disk file cannot be used")
        await until(lambda: state(a, "db")["state"] == "running", "the repair")
        await prints(a, "touch /tmp/stop; cat /tmp/verdict", "intact", "db")
        assert not await shell(a, "dmesg | grep -i 'I/O error'; true", "db")
