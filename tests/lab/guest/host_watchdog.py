"""The launcher with a real watchdog driver: softdog, which here only logs its reset."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.host_watchdog import HostWatchdog, WatchdogDevice
from novacron.vm.qemu.launcher import Launcher
from tests.vm.launching import nothing_left
from tests.vm.qemu.guarded import Guarded, until_true, wait_ended
from tests.waiting import until

DEVICE = "/dev/watchdog0"
SYSFS = Path("/sys/class/watchdog/watchdog0")


@pytest.fixture
def launcher(data_directory: DataDirectory) -> Iterator[Launcher]:
    with nothing_left(data_directory):
        yield Launcher(VmSettings(), data_directory, local_processes)


def load_softdog(*options: str) -> None:
    subprocess.run(["modprobe", "softdog", "soft_noboot=1", *options], check=True)


def resets() -> int:
    return subprocess.check_output(["dmesg"], text=True).count("Triggered - Reboot ignored")


def is_active() -> bool:
    return (SYSFS / "state").read_text() == "active\n"


async def test_softdog_fires_only_for_a_lapsed_process_in_a_call(launcher: Launcher) -> None:
    watchdog, guarded = WatchdogDevice(DEVICE, launcher), Guarded(launcher)
    (guarded.pool / "machines").mkdir()
    assert "modprobe softdog" in (await watchdog.reconcile()).remedy
    load_softdog()
    with open(DEVICE, "wb", buffering=0) as other:
        assert "another program" in (await watchdog.reconcile()).problem
        other.write(b"V")
    assert await watchdog.reconcile() == HostWatchdog(22)
    assert (SYSFS / "timeout").read_text() == "10\n"

    await guarded.freeze(idle := await guarded.start("idle", cover=True))
    child = await guarded.start_hanging(cover=True)
    await launcher.upgrade()
    await trio.sleep(12)
    assert (is_active(), resets()) == (True, 0)
    await guarded.freeze(child)
    await until(resets, every=0.5)
    guarded.end_request(child)

    # A crash leaves the device running, and the next launcher gets it.
    os.kill(await launcher.pid(), signal.SIGKILL)
    await wait_ended(idle)
    assert is_active()

    async def is_armed() -> bool:
        return (await watchdog.reconcile()).seconds == 22

    await until_true(is_armed)
    assert await WatchdogDevice(None, launcher).reconcile() == HostWatchdog()
    assert not is_active()
    await trio.run_process(["rmmod", "softdog"])

    load_softdog("nowayout=1")
    await until_true(is_armed)
    assert "nowayout" in (await WatchdogDevice(None, launcher).reconcile()).leftover
    os.kill(await launcher.pid(), signal.SIGTERM)
    await until(lambda: (SYSFS / "timeout").read_text() == "600\n")
