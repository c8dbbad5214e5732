"""What QEMU takes for large disks, and the limits that the launcher is asked for.

That the kernel enforces them is tested in ``tests/lab/guest``.
"""

import re
import subprocess
from pathlib import Path

import pytest

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.storage.requests import AddDisk, ResizeDisk
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import launcher as launcher_module
from novacron.vm.qemu import memory_limit
from novacron.vm.qemu.allowances import memory_limit_bytes
from novacron.vm.qemu.disk_io import NATIVE_FILE_SYSTEMS
from novacron.vm.qemu.launcher import PROGRAM, Launcher
from novacron.vm.qemu.qmp import QmpMonitor
from novacron.vm.storage.mounts import file_system_of
from tests.orchestration.qemu_host import Host, create, ended, take, until
from tests.vm.launching import nothing_left
from tests.vm.qemu.large_disks import GIB, MIB, SPAN, LargeVm

TIB = 1024 * GIB
WITHOUT_DISKS = memory_limit_bytes(64 * MIB, 1)


@pytest.fixture
def service(tmp_path):
    """The socket of a launcher that the node has not started."""
    place = tmp_path / "vm"
    place.mkdir(exist_ok=True)
    with (
        subprocess.Popen([PROGRAM, "serve", "launcher.sock"], cwd=place),
        nothing_left(DataDirectory(tmp_path)),
    ):
        yield str(place / "launcher.sock")


class Limits:
    """What the launcher has accepted, and what was in force when QEMU last got each command."""

    def __init__(self, monkeypatch):
        self.bytes, self.swap, self.at = 0, None, {}
        request, execute = Launcher._request, QmpMonitor.execute

        async def noting_request(launcher, name, *fields, **more):
            response = await request(launcher, name, *fields, **more)
            if name == "limit":
                self.bytes, self.swap = max(self.bytes, int(fields[1])), fields[2]
            elif name == "start" and (found := re.search(r"memory_max=(\d+)", " ".join(fields))):
                self.bytes = self.at["start"] = int(found[1])
            return response

        async def noting_execute(monitor, command, *arguments, **more):
            self.at[command] = self.bytes
            return await execute(monitor, command, *arguments, **more)

        monkeypatch.setattr(Launcher, "_request", noting_request)
        monkeypatch.setattr(QmpMonitor, "execute", noting_execute)


@pytest.fixture
def limits(monkeypatch):
    return Limits(monkeypatch)


def anonymous_bytes(guest):
    status = Path(f"/proc/{guest.process.pid}/status").read_text()
    return int(re.search(r"RssAnon:\s*(\d+)", status)[1]) * 1024


async def test_a_large_disk_caches_all_its_tables_within_the_limit(tmp_path, service, limits):
    size_bytes, tables_bytes = 512 * GIB, 64 * MIB
    settings = VmSettings(launcher=service, accelerator="tcg", reserved_disk_bytes=0)
    large = LargeVm(settings, DataDirectory(tmp_path), [size_bytes])
    await large.create()
    for _ in range(3):
        await large.snapshot()
    async with large.paused() as guest:
        before = anonymous_bytes(guest)
        for _ in range(3):
            await large.snapshot(guest)
        for offset in range(0, size_bytes, SPAN):
            line = f'qemu-io -d device-d0/virtio-backend "read -q {offset} 512"'
            assert await guest.execute("human-monitor-command", {"command-line": line}) == ""
        taken_bytes = anonymous_bytes(guest) - before
    # The file that it started on, and three overlays.
    assert 4 * tables_bytes <= taken_bytes <= limits.at["transaction"] - WITHOUT_DISKS
    assert limits.at["start"] - WITHOUT_DISKS >= tables_bytes + 3 * 32 * MIB
    assert limits.bytes - WITHOUT_DISKS < 2 * (4 * tables_bytes + 3 * 32 * MIB)
    assert limits.swap == "0"


async def test_the_limit_is_raised_before_each_change_and_after_an_adoption(
    tmp_path, service, limits
):
    host = Host(tmp_path)
    host.vm["launcher"] = service

    def covered_tib(limit_bytes):
        return (limit_bytes - WITHOUT_DISKS) / (128 * MIB)

    async with host.running() as parts:
        await create(parts, "web")
        assert covered_tib(limits.bytes) < 2
        add = AddDisk(vm="web", name="data", size_bytes=2 * TIB)
        await ended(parts, await parts.disks.add(add, "test"))
        assert covered_tib(limits.at["blockdev-add"]) >= 2
        resize = ResizeDisk(vm="web", disk="data", size_bytes=12 * TIB)
        await ended(parts, await parts.disks.resize(resize, "test"))
        assert covered_tib(limits.at["block_resize"]) >= 12
        for files in range(2, 6):
            await take(parts, f"s{files}")
            assert 12 * files <= covered_tib(limits.at["transaction"]) < 15 * (files + 2)
    limits.bytes = 0
    async with host.running() as parts:
        await until(lambda: covered_tib(limits.bytes) >= 12 * 5, "the adopted VM's limit")
    assert limits.swap == "max"  # This host overcommits memory.


@pytest.mark.parametrize("overcommit", [1.0, 1.5])
async def test_a_vm_either_cannot_swap_or_bypasses_the_page_cache(
    tmp_path, service, limits, overcommit
):
    if file_system_of(tmp_path) not in NATIVE_FILE_SYSTEMS:
        pytest.skip("needs ext4 or XFS")
    settings = VmSettings(
        launcher=service, accelerator="tcg", reserved_disk_bytes=0, memory_overcommit=overcommit
    )
    large = LargeVm(settings, DataDirectory(tmp_path), [GIB])
    await large.create()
    await large.snapshot()
    async with large.paused() as guest:
        await large.snapshot(guest)
        nodes = await guest.execute("query-named-block-nodes", {"flat": True})
    direct = [node["cache"]["direct"] for node in nodes if node["drv"] == "file"]
    assert (limits.swap, direct) == (("max", [True] * 3) if overcommit > 1 else ("0", [False] * 3))


async def test_an_older_launcher_holds_up_no_snapshot_and_is_asked_again(
    tmp_path, service, limits, monkeypatch, caplog
):
    settings = VmSettings(launcher=service, accelerator="tcg", reserved_disk_bytes=0)
    large = LargeVm(settings, DataDirectory(tmp_path), [TIB])
    await large.create()
    monkeypatch.setattr(memory_limit, "RETRY_SECONDS", 0.05)
    current = launcher_module.FIRST_RAISING_VERSION
    monkeypatch.setattr(launcher_module, "FIRST_RAISING_VERSION", 1000)
    async with large.paused() as guest:
        with pytest.raises(VmUnavailableError, match="earlier release"):
            await large.hypervisor.launcher.raise_memory_limit(guest.id, GIB, swap=False)
        await large.snapshot(guest)
        assert limits.bytes == limits.at["start"]
        assert "cannot raise the VM's memory limit" in caplog.text
        monkeypatch.setattr(launcher_module, "FIRST_RAISING_VERSION", current)
        await until(lambda: limits.bytes >= limits.at["start"] + 128 * MIB, "the raise")


async def test_the_limit_of_an_adopted_vm_is_for_the_memory_that_it_runs_with(
    tmp_path, service, limits
):
    host = Host(tmp_path)
    host.vm["launcher"] = service
    async with host.running() as parts:
        await create(parts, "web", memory_bytes=512 * MIB)
        await until(lambda: limits.swap, "the first limit")
        await parts.vms.edit(EditVm(vm="web", memory_bytes=64 * MIB))
    before, limits.bytes = limits.bytes, 0
    async with host.running():
        await until(lambda: limits.bytes, "the adopted VM's limit")
    assert limits.bytes == before
