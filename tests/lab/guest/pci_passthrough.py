"""PCI passthrough on an emulated IOMMU, with the devices of ``tests/lab/machine/command.py``.

Its name keeps it out of ``make test-lab``, since its VMs are emulated twice: ``make test-release``.
"""

import os
import subprocess
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.orchestration.checks.doctor.launcher import probe
from novacron.orchestration.checks.doctor.pci import check_devices
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmCapacityError, VmConflictError
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import Launcher
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.qemu_host import bring, create, ended, take
from tests.vm_names import vm_named

SINGLE, CARD, BESIDE_RNG = "0000:00:10.0", "0000:00:11", "0000:00:12.0"


def bind(*functions):
    subprocess.run(["modprobe", "-a", "vfio-pci", "vfio_iommu_type1"], check=True)
    for function in functions:
        Path(f"/sys/bus/pci/devices/{function}/driver_override").write_text("vfio-pci")
        Path("/sys/bus/pci/drivers_probe").write_text(function)


def build_disk(folder):
    source, disk = Path(__file__).with_name("edu_dma.s"), folder / "edu.raw"
    subprocess.run(["as", "--32", "-o", folder / "edu.o", source], check=True)
    link = ["ld", "-melf_i386", "-Ttext=0x7c00", "-e0x7c00", "--oformat=binary"]
    subprocess.run([*link, "-o", disk, folder / "edu.o"], check=True)
    os.truncate(disk, 1024**2)
    return disk


async def copies_by_dma(parts, vm):
    console = parts.hypervisor.directory(vm.id) / "console.log"
    while b"the end" not in console.read_bytes():
        assert parts.power.state(vm.id).has_qemu, parts.hypervisor.last_error(vm.id)
        await trio.sleep(0.5)
    return console.read_bytes().count(b"by DMA.")


async def test_a_guest_drives_a_device_that_no_other_gets_and_migrates_offline(hosts, tmp_path):
    hosts[0].vm |= {"accelerator": "tcg", "pci_devices": {"edu": (SINGLE,), "odd": (BESIDE_RNG,)}}
    hosts[1].vm |= {"accelerator": "tcg", "pci_devices": {"edu": (CARD,)}}
    # Otherwise QEMU would run as root.
    for parent in hosts[0].root.parents:
        parent.chmod(parent.stat().st_mode | 0o011)
    launcher = Launcher(VmSettings(), DataDirectory(hosts[0].root), local_processes)
    async with hosts[0].running() as a:

        async def diagnosis(name):
            return (await check_devices(a.hypervisor.pci, launcher, name)).code

        assert await diagnosis("edu") == "pci.not_bound"
        bind(SINGLE, f"{CARD}.0", f"{CARD}.1", BESIDE_RNG)
        assert await diagnosis("odd") == "pci.group_shared"
        assert await diagnosis("edu") == "pci.permission"
        _, uid = await launcher.hello()
        for group in Path("/dev/vfio").glob("[0-9]*"):
            os.chown(group, uid, -1)
            # Landlock: a process that was not given the group cannot open it.
            assert "Permission denied" in (await probe(launcher, "cat", str(group))).output
        assert await diagnosis("edu") == ""

        await bring(a, "edu", build_disk(tmp_path), "disk")
        web = await create(a, "web", image="edu", pci_devices=("edu",), chipset="q35")
        assert await copies_by_dma(a, web) == 1
        with pytest.raises(VmConflictError, match="PCI device"):
            await take(a, "one", memory=True)

    async with hosts[0].running() as a, hosts[1].running() as b:
        with pytest.raises(VmCapacityError, match="in use by web"):
            await create(a, "db", image="edu", pci_devices=("edu",))
        with pytest.raises(VmConflictError, match="PCI device"):
            await a.migration.migrate(MigrateVm(vm="web", to="b"), "test")
        await a.power.stop(web, force=True, timeout_seconds=0)
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        (b.hypervisor.directory(web.id) / "console.log").unlink(missing_ok=True)
        await b.power.start(vm_named(b.inventory, "web"))
        assert await copies_by_dma(b, web) == 2
        on_i440fx = await create(a, "db", image="edu", pci_devices=("edu",))
        assert await copies_by_dma(a, on_i440fx) == 1
