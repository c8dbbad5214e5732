"""Chipsets, disk buses, CD-ROM drives and boot order, on real QEMUs without a guest OS."""

import os
from pathlib import Path

import pytest
import trio

from novacron.orchestration.frame.requests import CreateVm, EditVm, OfVm, StopVm
from novacron.orchestration.storage.images.requests import ChangeCdrom
from novacron.orchestration.storage.requests import AddDisk
from novacron.units import GIB
from novacron.vm.errors import VmConflictError, VmInvalidError, VmNotFoundError
from novacron.vm.spec import Vm
from novacron.vm.versions import required_version
from tests.orchestration.migration.test_migrations import move
from tests.orchestration.qemu_host import (
    MIB,
    bring,
    create,
    disk_path,
    do,
    failure,
    restore,
    take,
    until,
)
from tests.orchestration.scheduler.test_scheduler import ANN
from tests.vm.devices.lines import line
from tests.vm_names import vm_named

LABEL_OFFSET = 32808
START, STOP = OfVm(vm="web"), StopVm(vm="web", force=True)
BOOT_SECTOR = bytes.fromhex("baf803 b021 ee f4 ebfd").ljust(510, b"\0") + b"\x55\xaa"
"""Prints ! on the serial console."""


async def bring_isos(parts, folder, labels, pool="local"):
    for label in labels:
        header = (bytes(32768) + b"\1CD001\1").ljust(LABEL_OFFSET, b"\0") + label.encode()
        (folder / label).write_bytes(header.ljust(ord(label) * 4096, b"\0"))
        await bring(parts, label, folder / label, "iso", pool)


async def change_iso(parts, drive, iso):
    await do(parts, parts.cdroms.change, ChangeCdrom(vm="web", drive=drive, iso=iso))


async def inserted(parts):
    """The label of the ISO in each of QEMU's drives, told by its size."""
    blocks = await parts.power.guest_of(vm_named(parts.inventory, "web")).execute("query-block")
    return "".join(
        chr(one["inserted"]["image"]["virtual-size"] // 4096) if "inserted" in one else "-"
        for one in blocks
        if "cdrom" in one["qdev"]
    )


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({"os": "windows"}, ("q35", "uefi", True, True, "sata", 64 * GIB)),
        (
            {"os": "windows", "tpm": False, "disk_bytes": None},
            ("q35", "uefi", True, False, "sata", None),
        ),
        (
            {"os": "windows", "chipset": "i440fx", "disk_bus": "virtio"},
            ("i440fx", "uefi", False, True, "virtio", 64 * GIB),
        ),
        ({"secure_boot": True}, ("q35", "uefi", True, False, "virtio", None)),
        ({}, ("i440fx", "bios", False, False, "virtio", None)),
    ],
)
def test_implied_defaults_and_overrides_survive_forwarding(given, expected):
    sent = CreateVm(name="desk", iso="setup", extra_isos=("tools",), **given).model_dump_json(
        exclude_unset=True
    )
    one = CreateVm.model_validate_json(sent, strict=True)
    assert (
        one.chipset,
        one.firmware,
        one.secure_boot,
        one.tpm,
        one.disk_bus,
        one.disk_bytes,
    ) == expected


@pytest.mark.parametrize(
    ("settings", "accelerator", "expected"),
    [
        ({"os": "windows"}, "kvm", (True, True)),
        ({"os": "windows"}, "tcg", (False, True)),
        ({"os": "windows", "hyperv": "off", "clock": "utc"}, "kvm", (False, False)),
        ({"hyperv": "on"}, "kvm", (True, False)),
    ],
)
def test_hyperv_and_the_clock_follow_the_os(settings, accelerator, expected):
    text = " ".join(line(Vm(name="desk", memory_bytes=GIB, **settings), accelerator=accelerator))
    assert ("hv-time=on" in text, "base=localtime" in text) == expected


@pytest.mark.slow
@pytest.mark.parametrize("chipset", ["i440fx", "q35"])
async def test_the_bios_boots_from_each_bus_in_the_given_order(host, tmp_path, chipset):
    (tmp_path / "disk").write_bytes(BOOT_SECTOR.ljust(MIB, b"\0"))
    async with host.running() as parts:
        await bring(parts, "system", tmp_path / "disk", "disk")
        vm = await create(parts, "web", image="system", chipset=chipset, start=False)
        assert vm.machine_type.startswith(f"pc-{chipset}-")
        log = parts.hypervisor.directory(vm.id) / "console.log"
        for count, bus in enumerate(("sata", "scsi", "virtio"), 1):
            await parts.vms.edit(EditVm(vm="web", disk_buses={"root": bus}))
            await do(parts, parts.commands.start, START)
            await until(
                lambda count=count: log.read_text().count("!") == count, f"a boot from {bus}"
            )
            await do(parts, parts.commands.stop, STOP)
        await do(
            parts,
            parts.disks.add,
            AddDisk(vm="web", name="data", bus="sata", size_bytes=MIB),
        )
        (tmp_path / "disk").write_bytes(BOOT_SECTOR.replace(b"!", b"?"))
        data = disk_path(parts, vm_named(parts.inventory, "web").disks[-1])
        await trio.run_process(
            ["qemu-img", "convert", "-n", "-O", "qcow2", tmp_path / "disk", data]
        )
        await parts.vms.edit(EditVm(vm="web", boot_order=("DATA", "net0")))
        await do(parts, parts.commands.start, START)
        await until(lambda: "?" in log.read_text(), "a boot from the second disk")


async def test_unsupported_buses_boot_orders_and_live_changes_are_refused(host):
    async with host.running() as parts:
        with pytest.raises(VmInvalidError, match="SCSI"):
            await create(parts, "web", firmware="uefi", disk_bus="scsi")
        vm = await create(parts, "web", disk_bus="sata")
        for error, edit in (
            (VmInvalidError, {"boot_order": ("cdrom",)}),
            (VmNotFoundError, {"disk_buses": {"data": "virtio"}}),
            (VmConflictError, {"disk_buses": {"*": "virtio"}}),
            (VmConflictError, {"nic_models": {"net0": "e1000e"}}),
        ):
            with pytest.raises(error):
                await parts.vms.edit(EditVm(vm="web", **edit))
        task = await parts.disks.add(AddDisk(vm="web", name="data", size_bytes=MIB), "test")
        assert "SATA" in (await failure(parts, task))["why"]
        assert vm_named(parts.inventory, "web") == vm


@pytest.mark.slow
async def test_isos_change_from_any_pool_or_node_and_follow_the_vm(hosts, tmp_path):
    (tmp_path / "other").mkdir()
    async with (
        hosts[0].running(pools={"other": str(tmp_path / "other")}) as a,
        hosts[1].running() as b,
    ):
        await bring_isos(a, tmp_path, "a")
        await bring_isos(a, tmp_path, "bx", "other")
        await bring_isos(b, tmp_path, "cd")
        wanted = CreateVm(
            name="web",
            memory_bytes=64 * MIB,
            iso="a",
            extra_isos=("d",),
            vmgenid=False,
            cpu_model="Westmere",
            disk_cache="cached",
            nic_ring=256,
        )
        task = (await a.vm_creation.create(wanted, "test", ANN, here=True))["task"]
        await a.tasks.wait_ended(task["id"])
        vm = vm_named(a.inventory, "web")
        assert (await inserted(a), required_version(vm)) == ("ad", 4)
        await change_iso(a, "cdrom", "b")
        await change_iso(a, "cdrom2", "c")
        (tmp_path / "other/images" / a.inventory.image("x", ("iso",)).file).unlink()
        for drive, iso in (("cdrom", "x"), ("cdrom3", "a")):
            await failure(
                a, await a.cdroms.change(ChangeCdrom(vm="web", drive=drive, iso=iso), "test")
            )
        assert await inserted(a) == "bc"
        await a.vms.edit(EditVm(vm="web", eject=True))
        descriptors = Path(f"/proc/{a.power.guest_of(vm).process.pid}/fd")
        assert not [one for one in descriptors.iterdir() if "/images/" in os.readlink(one)]
        await change_iso(a, "cdrom2", "b")
        await take(a, "second")
        await change_iso(a, "cdrom", "a")
        await change_iso(a, "cdrom2", None)
        await move(a, "b")
        assert await inserted(b) == "a-"
        await restore(b, "second")
        assert await inserted(b) == "-b"
        await do(b, b.commands.stop, STOP)
        await change_iso(b, "cdrom4", "c")
        await do(b, b.commands.start, START)
        assert await inserted(b) == "-bc"


async def test_an_iso_is_inserted_although_the_guest_closes_the_tray(host, tmp_path, monkeypatch):
    async with host.running() as parts:
        await bring_isos(parts, tmp_path, "ab")
        guest = parts.power.guest_of(await create(parts, "web", iso="a"))
        execute, closings = guest.execute, [1, 2]

        async def close_tray_first(command, arguments=None, **options):
            if command == "blockdev-insert-medium" and closings and closings.pop():
                await execute("blockdev-close-tray", {"id": arguments["id"]})
            return await execute(command, arguments, **options)

        monkeypatch.setattr(guest, "execute", close_tray_first)
        await change_iso(parts, "cdrom", "b")
        assert (await inserted(parts), closings) == ("b", [])
