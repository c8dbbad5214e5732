"""Limits of machines, and their confinement by a kernel older than the host's may be."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import PROGRAM, Child, Launch, Launcher
from novacron.vm.qemu.local_processes import wait_for_exit
from novacron.vm.qemu.processes import Scheduling
from tests.vm.launching import nothing_left
from tests.waiting import wait_until

MOUNT = Path("/sys/fs/cgroup")
MIB = 1024**2


@pytest.fixture
def delegated() -> Iterator[Path]:
    """A control group as systemd gives one to a service with Delegate=yes."""
    if not (MOUNT / "cgroup.procs").exists():
        subprocess.run(["mount", "-t", "cgroup2", "none", str(MOUNT)], check=True)
    (MOUNT / "cgroup.subtree_control").write_text("+memory +cpu +pids +cpuset")
    group = MOUNT / "service"
    group.mkdir()
    yield group
    # A killed process leaves its group a moment after it has let go of its directory.
    wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), "an empty group")
    for entry in [*group.glob("*/"), group]:
        entry.rmdir()


@pytest.fixture
def launcher(delegated: Path, data_directory: DataDirectory) -> Iterator[Launcher]:
    place = data_directory.root / "vm"
    place.mkdir()
    with nothing_left(data_directory):
        script = f"echo $$ >{delegated}/cgroup.procs; exec {PROGRAM} serve launcher.sock"
        with subprocess.Popen(["/bin/sh", "-c", script], cwd=place) as process:
            yield Launcher(
                VmSettings(launcher=str(place / "launcher.sock")), data_directory, local_processes
            )
            process.terminate()


async def start(launcher: Launcher, script: str, **limits: float) -> Child:
    place = launcher.socket.parent
    argv = ("/bin/sh", "-c", script)
    return await launcher.start(
        Launch("one", argv, str(place), log=str(place / "log"), **limits)  # type: ignore[arg-type]
    )


async def test_a_machine_is_held_to_its_limits_also_over_an_upgrade(
    launcher: Launcher, delegated: Path
) -> None:
    child = await start(launcher, "exec sleep 1000", memory_max=64 * MIB, cpu_max=1.5)
    group = delegated / "machine-one"
    for _ in range(2):
        assert child.limited
        assert (group / "cgroup.procs").read_text().split() == [str(child.pid)]
        assert (group / "memory.max").read_text() == f"{64 * MIB}\n"
        assert (group / "cpu.max").read_text() == "150000 100000\n"
        await launcher.upgrade()
        [child] = await launcher.children()
    await launcher.kill("one", 9)
    await wait_for_exit(child.pid, child.started)
    await launcher.forget("one")
    assert not group.exists()


async def test_one_that_takes_more_memory_ends_alone(launcher: Launcher) -> None:
    child = await start(launcher, "head -c 200000000 /dev/zero | tail", memory_max=32 * MIB)
    await wait_for_exit(child.pid, child.started)
    # The kernel kills tail, and the shell too if head asks for memory before tail's is free.
    assert (await launcher.children())[0].status in ("exit 137", "signal 9")


async def test_an_older_landlock_confines_as_well(launcher: Launcher) -> None:
    child = await start(launcher, "cat /etc/passwd; echo mine >made; cat made; >made; rm made")
    await wait_for_exit(child.pid, child.started)
    said = (launcher.socket.parent / "log").read_text()
    assert said == "cat: /etc/passwd: Permission denied\nmine\n"
    assert os.listdir(launcher.socket.parent).count("made") == 0


async def test_a_memory_limit_only_rises(launcher: Launcher, delegated: Path) -> None:
    await start(launcher, "exec sleep 1000", memory_max=64 * MIB)
    await launcher.upgrade()
    for wanted_mib in (96, 32):
        await launcher.raise_memory_limit("one", wanted_mib * MIB, swap=True)
        assert (delegated / "machine-one/memory.max").read_text() == f"{96 * MIB}\n"
    await launcher.raise_memory_limit("none", MIB, swap=True)


async def test_a_cpu_limit_only_rises(launcher: Launcher, delegated: Path) -> None:
    await start(launcher, "exec sleep 1000", cpu_max=1.5)
    for wanted_cpus in (4.25, 2):
        await launcher.raise_cpu_limit("one", wanted_cpus)
        assert (delegated / "machine-one/cpu.max").read_text() == "425000 100000\n"
    await launcher.raise_cpu_limit("none", 1)


async def test_shares_and_cpus_arrive_and_can_be_given_back(
    launcher: Launcher, delegated: Path
) -> None:
    child = await start(launcher, "exec sleep 1000")
    assert local_processes.scheduling(child.pid) == Scheduling({0, 1}, {0}, 100, True)
    await launcher.schedule("one", 250, "")
    # The unit of an earlier release would not turn it off, so hosts with one node never get it.
    assert "cpuset" not in (delegated / "cgroup.subtree_control").read_text()
    await launcher.upgrade()
    await launcher.schedule("one", 0, "1")
    assert local_processes.scheduling(child.pid) == Scheduling({1}, {0}, 250, True)
    assert (delegated / "machine-one/cpuset.mems").read_text().strip() == ""
    await launcher.schedule("one", 0, "0,1")
    assert os.sched_getaffinity(child.pid) == {0, 1}
    assert (delegated / "launcher/cpu.weight").read_text() == "10000\n"
    for id, weight in (("none", 100), ("one", 10001)):
        with pytest.raises(VmUnavailableError, match="cannot write to its cgroup"):
            await launcher.schedule(id, weight, "")


async def test_shares_divide_the_time_of_a_busy_cpu(launcher: Launcher) -> None:
    pids, place = [], str(launcher.socket.parent)
    for id, weight in (("light", 100), ("heavy", 400)):
        child = await launcher.start(Launch(id, ("/bin/sh", "-c", "while :; do :; done"), place))
        await launcher.schedule(id, weight, "1")
        pids.append(child.pid)
    before = local_processes.usage(pids)

    def used_seconds() -> list[float]:
        return [
            seconds - before[pid][0] for pid, (seconds, _) in local_processes.usage(pids).items()
        ]

    wait_until(lambda: sum(used_seconds()) > 4, "CPU time")
    light, heavy = used_seconds()
    assert 3 < heavy / light < 5.5


async def test_a_host_without_the_cpuset_controller_still_gives_shares(
    launcher: Launcher, delegated: Path
) -> None:
    (MOUNT / "cgroup.subtree_control").write_text("-cpuset")
    child = await start(launcher, "exec sleep 1000")
    with pytest.raises(VmUnavailableError, match="cannot write to its cgroup"):
        await launcher.schedule("one", 50, "1")
    assert local_processes.scheduling(child.pid) == Scheduling({0, 1}, {0}, 50, False)


@pytest.fixture
def swap_space() -> Iterator[None]:
    subprocess.run(["modprobe", "zram"], check=True)
    Path("/sys/block/zram0/disksize").write_text("64M")
    subprocess.run("mkswap -q /dev/zram0 && swapon /dev/zram0", shell=True, check=True)
    yield
    subprocess.run(["swapoff", "/dev/zram0"], check=True)
    Path("/sys/block/zram0/reset").write_text("1")


@pytest.mark.parametrize("swap", [True, False])
async def test_its_own_reads_push_a_process_into_swap_only_where_that_is_allowed(
    swap_space: None, launcher: Launcher, delegated: Path, swap: bool
) -> None:
    place, file = launcher.socket.parent, shutil.which("qemu-system-x86_64")
    assert os.stat(file).st_size > 10 * MIB
    # So that the file's pages are charged to this reader.
    with open(file, "rb") as cached:
        os.posix_fadvise(cached.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    # dd holds its 16 MiB until the pipe is read.
    reads = f"head -c1; for _ in 1 2 3 4; do cat {file}; done >/dev/null; >done; exec sleep 1000"
    script = f"until [ -e go ]; do sleep 1; done; dd if=/dev/zero bs=16M count=1 | ({reads})"
    await start(launcher, script, memory_max=24 * MIB)
    await launcher.raise_memory_limit("one", 24 * MIB, swap=swap)
    (place / "go").touch()
    wait_until((place / "done").exists, "the reads")
    group = delegated / "machine-one"
    assert "oom_kill 0" in (group / "memory.events").read_text()
    assert "max 0" not in (group / "memory.events").read_text()
    assert (int((group / "memory.swap.current").read_text()) > 0) == swap
