"""A VM with large disks and many snapshots under its memory limit.

Its name keeps it out of ``make test-lab``, since the VM is emulated twice: ``make test-release``.
"""

import subprocess
from pathlib import Path

import trio

from novacron.config.vm import VmSettings
from tests.lab.guest.test_control_groups import delegated as delegated
from tests.lab.guest.test_control_groups import launcher as launcher
from tests.vm.qemu.large_disks import GIB, MIB, LargeVm

CLUSTER = 2 * MIB
"""Of the older files. Their tables fill QEMU's caches with 32 times fewer reads than the usual."""


def build_boot_sector(folder):
    source, sector = Path(__file__).with_name("read_all_over.s"), folder / "boot.raw"
    subprocess.run(["as", "--32", "-o", folder / "boot.o", source], check=True)
    link = ["ld", "-melf_i386", "-Ttext=0x7c00", "-e0x7c00", "--oformat=binary"]
    subprocess.run([*link, "-o", sector, folder / "boot.o"], check=True)
    return sector.read_bytes()


async def test_a_guest_fills_its_ram_and_reads_all_over_30_snapshots(
    launcher, delegated, data_directory, tmp_path
):
    settings = VmSettings(launcher=str(launcher.socket), accelerator="tcg", reserved_disk_bytes=0)
    large = LargeVm(settings, data_directory, [8192 * GIB] * 2, build_boot_sector(tmp_path))
    await large.create(CLUSTER)
    for _ in range(28):
        await large.snapshot(cluster=CLUSTER)
    group = delegated / f"machine-{large.vm.id}"
    async with large.paused() as guest:
        at_start = int((group / "memory.max").read_text())
        for _ in range(2):
            await large.snapshot(guest)
        await guest.resume()
        console = guest.directory / "console.log"
        while b"the end" not in console.read_bytes():
            assert not guest.ended.is_set(), await large.hypervisor.exit_status(guest.id)
            assert b"failed." not in console.read_bytes()
            await trio.sleep(1)
        used = dict(line.split() for line in (group / "memory.stat").read_text().splitlines())
        # Its RAM, and half of the tables of 58 files.
        assert int(used["anon"]) > 64 * MIB + 58 * 16 * MIB
        assert int((group / "memory.max").read_text()) >= at_start + 4 * GIB
        assert (group / "memory.swap.max").read_text() == "0\n"
    await large.hypervisor.exit_status(guest.id)
