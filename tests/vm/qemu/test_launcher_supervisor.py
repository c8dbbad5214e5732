"""A restart of the launcher's unit, as systemd performs it: SIGTERM to the main process, then a new one."""

from __future__ import annotations

import contextlib
import os
import resource
import shutil
import signal
import socket
import subprocess

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.orchestration.checks.doctor.launcher import check_watchdog_priority
from novacron.pacing import clock
from novacron.vm.errors import VmNotFoundError
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import PROGRAM, Launch, Launcher
from novacron.vm.qemu.processes import Process
from tests.orchestration.qemu_host import MIB, until


class Unit:
    def __init__(self, data):
        self.directory = data.root / "vm"
        self.directory.mkdir()
        self.program = shutil.copy(PROGRAM, self.directory)
        self.launcher = Launcher(
            VmSettings(launcher=str(self.directory / "socket")), data, local_processes
        )
        self.started = []

    def start(self, command="supervise", *options, **environment):
        argv = [self.program, command, *options, "socket"]
        self.started.append(subprocess.Popen(argv, cwd=self.directory, env=environment))
        return self.started[-1]

    async def stop(self, main):
        main.terminate()
        assert await trio.to_thread.run_sync(main.wait) == 0

    async def pid(self):
        return await self.launcher.pid()

    async def vm(self, **more):
        launch = Launch("vm", ("/bin/sleep", "1000"), str(self.directory), MIB, **more)
        return await self.launcher.start(launch)

    def upgrade_program(self):
        """As a package manager does: a new file at the same path."""
        os.replace(shutil.copy(PROGRAM, self.directory / "new"), self.program)

    async def until_upgraded(self, pid):
        await until(lambda: os.readlink(f"/proc/{pid}/exe") == self.program, "the upgrade")


@pytest.fixture
def unit(launcher_data):
    unit = Unit(launcher_data)
    yield unit
    for process in unit.started:
        process.kill()
        process.wait()


async def test_a_failover_vm_survives_a_restart_and_is_fenced_throughout(unit):
    main = unit.start()
    vm = await unit.vm(bound=True)
    pid = await unit.pid()
    await unit.stop(main)
    assert await unit.launcher.set_watchdog(["vm"], clock.boot() + 0.05) == {"vm"}
    await until(lambda: local_processes.is_frozen(vm.pid), "the freeze while the unit is stopped")

    unit.upgrade_program()
    main = unit.start()
    await unit.until_upgraded(pid)
    assert await unit.launcher.children() == [vm]
    assert local_processes.is_frozen(vm.pid)
    await unit.launcher.set_watchdog(["vm"], None)
    assert not local_processes.is_frozen(vm.pid)

    os.kill(pid, signal.SIGKILL)
    await local_processes.wait_for_exit(vm.pid, vm.started)
    assert await trio.to_thread.run_sync(main.wait) == 1


async def test_a_stopped_unit_keeps_its_launcher_only_until_the_last_failover_vm_ends(unit):
    main = unit.start()
    vm = await unit.vm(bound=True)
    pid = await unit.pid()
    await unit.stop(main)
    assert await unit.pid() == pid
    os.kill(vm.pid, signal.SIGKILL)
    await until(lambda: local_processes.start_time(pid) is None, "the launcher's end")


async def test_a_reload_upgrades_both_processes(unit):
    main = unit.start()
    vm = await unit.vm(bound=True)
    pid = await unit.pid()
    unit.upgrade_program()
    main.send_signal(signal.SIGHUP)
    await unit.until_upgraded(main.pid)
    await unit.until_upgraded(pid)
    assert await unit.launcher.children() == [vm]


async def test_a_launcher_that_is_the_main_process_gets_a_supervisor_once(unit):
    old = unit.start("serve")
    vm = await unit.vm(bound=True)
    address = f"novacron-test-{old.pid}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(f"\0{address}")

        def reload(main_pid):
            told = {"MAINPID": str(main_pid), "NOTIFY_SOCKET": f"@{address}"}
            assert unit.start("insert-supervisor", **told).wait() == 0

        unit.upgrade_program()
        reload(old.pid)
        supervisor = int(manager.recv(100).removeprefix(b"MAINPID="))
        await unit.until_upgraded(old.pid)
        reload(supervisor)
        with pytest.raises(BlockingIOError):
            manager.recv(100)
    os.kill(supervisor, signal.SIGTERM)
    await until(lambda: local_processes.start_time(supervisor) is None, "the supervisor's end")
    assert await unit.launcher.children() == [vm]


async def test_a_reload_follows_a_program_that_has_moved_to_another_python_version(unit):
    old = unit.start()
    vm = await unit.vm(bound=True)
    pid = await unit.pid()
    os.unlink(unit.program)
    (unit.directory / "python3.13").mkdir()
    unit.program = shutil.copy(PROGRAM, unit.directory / "python3.13")
    address = f"novacron-test-{old.pid}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(f"\0{address}")
        told = {"MAINPID": str(old.pid), "NOTIFY_SOCKET": f"@{address}"}
        assert unit.start("insert-supervisor", **told).wait() == 0
        supervisor = int(manager.recv(100).removeprefix(b"MAINPID="))
    try:
        assert await trio.to_thread.run_sync(old.wait) == -signal.SIGKILL
        await unit.until_upgraded(pid)
        assert await unit.launcher.children() == [vm]
    finally:
        os.kill(supervisor, signal.SIGKILL)


async def test_a_new_launcher_can_kill_an_earlier_ones_vm_and_no_other_process(unit):
    main = unit.start("supervise", "--user", "nobody")
    await unit.launcher._request("start", "vm", "--", "/bin/sleep", "1000")
    [vm] = await unit.launcher.children()
    try:
        pid = await unit.pid()
        await unit.stop(main)
        main = unit.start("supervise", "--user", "nobody")
        assert await unit.pid() != pid
        refused = [Process("vm", vm.pid, vm.started + 1)]
        if os.geteuid() == 0:
            refused.append(Process("vm", main.pid, local_processes.start_time(main.pid)))
        for process in refused:
            with pytest.raises(VmNotFoundError):
                await unit.launcher.kill("vm", signal.SIGKILL, process)
        await unit.launcher.kill("vm", signal.SIGKILL, Process("vm", vm.pid, vm.started))
        await local_processes.wait_for_exit(vm.pid, vm.started)
    finally:
        if local_processes.is_running(vm.pid, vm.started):
            with contextlib.suppress(ProcessLookupError):
                os.kill(vm.pid, signal.SIGKILL)


async def test_the_watchdog_keeps_its_priority_across_an_upgrade_and_from_its_vms(unit):
    if (await trio.run_process(["chrt", "--rr", "1", "true"], check=False)).returncode:
        pytest.skip("this user or kernel has no real-time scheduling")
    # As under systemd, the launcher need not be listening yet.
    granting = unit.start("prioritize")
    main = unit.start()
    assert await trio.to_thread.run_sync(granting.wait) == 0
    pid = await unit.pid()
    unit.upgrade_program()
    main.send_signal(signal.SIGHUP)
    await unit.until_upgraded(pid)
    vm = await unit.vm(bound=True)
    assert os.sched_getscheduler(pid) == os.SCHED_RR | os.SCHED_RESET_ON_FORK
    assert (await check_watchdog_priority(unit.launcher)).status == "ok"
    assert os.sched_getscheduler(vm.pid) == os.SCHED_OTHER
    assert resource.prlimit(vm.pid, resource.RLIMIT_RTPRIO) == (0, 0)


@pytest.mark.root("drops a capability")
async def test_a_refused_priority_is_logged_and_found_by_the_doctor(unit):
    unit.start()
    await unit.pid()
    argv = ["setpriv", "--bounding-set=-sys_nice", unit.program, "prioritize", "socket"]
    done = await trio.run_process(argv, cwd=unit.directory, capture_stderr=True, check=False)
    assert done.returncode == 1
    assert b"cannot give real-time priority" in done.stderr
    assert (await check_watchdog_priority(unit.launcher)).code == "watchdog.no_priority"
