"""The checks of the launcher and its sandbox."""

import ctypes
import os
import sys
from types import SimpleNamespace

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.orchestration.checks.doctor import launcher as checks
from novacron.orchestration.checks.doctor.launcher import ProbeResult
from novacron.vm.qemu import local_processes, loopback_guard
from novacron.vm.qemu.launcher import Launcher
from tests.waiting import DEADLINE


@pytest.mark.root("runs QEMU as another user")
async def test_a_launcher_with_a_user_for_vms_is_in_order(launcher):
    assert (await checks.check_launcher_running(launcher)).status == "ok"


async def test_vms_under_the_nodes_own_user_are_a_warning(data):
    launcher = Launcher(
        VmSettings(user="root" if os.geteuid() == 0 else None), data, local_processes
    )
    assert (await checks.check_launcher_running(launcher)).code == "launcher.same_user"


async def test_a_launcher_older_than_the_installed_one(launcher, monkeypatch):
    running, _ = await launcher.hello()

    async def newer():
        return running + 1

    monkeypatch.setattr(launcher, "installed_version", newer)
    assert (await checks.check_launcher_running(launcher)).code == "launcher.outdated"


async def test_a_missing_launcher_is_reported_once(no_launcher):
    found = await checks.check_launcher_running(no_launcher)
    assert (found.status, found.code) == ("failed", "launcher.unreachable")
    assert (await checks.check_cgroup_limits(no_launcher)).status == "skipped"
    assert (await checks.check_landlock_enforced(no_launcher)).status == "skipped"


async def test_a_launcher_that_died_and_left_its_directory(data, autojump_clock):
    launcher = Launcher(VmSettings(launcher=str(data.root / "socket")), data, local_processes)
    assert (await checks.check_launcher_running(launcher)).code == "launcher.unreachable"


async def test_a_launcher_without_a_cgroup_of_its_own_sets_no_limits(launcher):
    assert (await checks.check_cgroup_limits(launcher)).code == "cgroups.no_limits"


async def test_landlock_is_found_where_the_kernel_has_it(launcher):
    has_it = ctypes.CDLL(None).syscall(444, None, ctypes.c_size_t(0), 1) > 0
    assert (await checks.check_landlock_enforced(launcher)).code == (
        "" if has_it else "landlock.off"
    )


async def test_a_host_with_limits_and_without_landlock(launcher, monkeypatch):
    async def unconfined(launcher, *argv):
        return ProbeResult(
            (await trio.run_process(argv, capture_stdout=True)).stdout.decode(), True
        )

    monkeypatch.setattr(checks, "probe", unconfined)
    assert (await checks.check_landlock_enforced(launcher)).code == "landlock.off"
    assert (await checks.check_cgroup_limits(launcher)).status == "ok"


async def test_the_loopback_guard_is_loaded_for_a_trial(launcher, monkeypatch, tmp_path):
    hypervisor = SimpleNamespace(last_qemu=SimpleNamespace(path=sys.executable))
    assert (await checks.check_loopback_guard(launcher, hypervisor)).status == "ok"
    (tmp_path / "damaged").write_text("no library")
    for name in "absent", "damaged":
        monkeypatch.setattr(loopback_guard, "LIBRARY", tmp_path / name)
        assert (await checks.check_loopback_guard(launcher, hypervisor)).code == "loopback.open"


async def test_a_probe_that_hangs_is_killed(launcher):
    with trio.fail_after(DEADLINE):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(checks.probe, launcher, "sleep", "1000")
            while not await launcher.children():
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        while await launcher.children():
            await trio.lowlevel.checkpoint()
