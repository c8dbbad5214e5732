"""A simulated host's implementation of :class:`novacron.vm.qemu.processes.Processes`."""

from __future__ import annotations

import errno
from subprocess import CompletedProcess

import trio

from novacron.vm.qemu.installation import PROGRAM
from novacron.vm.qemu.processes import Activity, Process, Scheduling
from tests.simulation.qemu import launcher, probes
from tests.simulation.qemu.launcher import FakeLauncher
from tests.simulation.qemu.process import FakeQemu
from tests.simulation.qemu.watchdog_device import WatchdogDevice

RESTART_SECONDS = 1.0
"""From the crash of a launcher until the service manager has started the next."""


class HostProcesses:
    def __init__(self, host, *, has_watchdog):
        self.host = host
        self.random = host.world.random("qemu")
        self.launcher = None
        """None while the host is off, and for a moment after a crash."""
        self.programs = {}
        """What the launchers have started and what has not ended, by pid."""
        self.listeners = {}
        """The monitor of each QEMU by the paths of its sockets."""
        self.start_seconds = None
        """How long a QEMU takes to open its monitor; usually a fraction of a second."""
        self.ended_cpu_seconds = 0.0
        """What the QEMUs that have ended had used."""
        self.watchdog = WatchdogDevice(host) if has_watchdog else None
        self._program = host.world.root / PROGRAM
        self._program.touch()
        host.on_power_on.append(self._start_launcher)

    def vm_settings(self):
        socket = self.host.root / "launcher.sock"
        settings = {"qemu": str(self._program), "accelerator": "tcg", "launcher": str(socket)}
        return settings | ({"watchdog": str(self.watchdog.path)} if self.watchdog else {})

    def qemus(self):
        return [one for one in self.programs.values() if isinstance(one, FakeQemu)]

    def guest_cpu_seconds(self):
        return self.ended_cpu_seconds + sum(one.cpu_seconds() for one in self.qemus())

    def _start_launcher(self):
        if self.host.is_on and self.launcher is None:
            self.launcher = FakeLauncher(self)
            self.launcher.process.on_exit(self._note_launcher_exit)

    def _note_launcher_exit(self):
        self.launcher = None
        self.host.world.scheduler.call_later(RESTART_SECONDS, self._start_launcher)

    async def ask_launcher(self, path, packet, descriptors):
        await trio.lowlevel.checkpoint_if_cancelled()
        if self.launcher is None:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return await self.launcher.ask(packet, descriptors)

    async def run(self, argv, **options):
        await self.host.world.scheduler.sleep(self.random.uniform(0.001, 0.02))
        outputs = {("version",): str(launcher.VERSION), **probes.OUTPUTS}
        return CompletedProcess(argv, 0, outputs[tuple(argv[1:])].encode(), b"")

    async def connect(self, path):
        await trio.lowlevel.checkpoint()
        if path not in self.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        return self.listeners[path].connect()

    async def listener_pid(self, path):
        await trio.lowlevel.checkpoint()
        return self.listeners[path].qemu.pid if path in self.listeners else None

    async def list_running(self):
        def scan():
            found = (one for one in self.qemus() if not one.is_before_exec)
            return [Process(one.vm_id, one.pid, one.started) for one in found]

        return await trio.to_thread.run_sync(scan)

    async def wait_for_exit(self, pid, started):
        if self.is_running(pid, started):
            await self.programs[pid].process.wait_ended()
        else:
            await trio.lowlevel.checkpoint()

    def send_signal(self, process, number):
        if self.is_running(process.pid, process.started):
            self.programs[process.pid].signal(number)

    def is_running(self, pid, started):
        return pid in self.programs and self.programs[pid].started == started

    def is_visible(self, pid):
        return pid in self.programs or self.is_realtime(pid)

    def is_frozen(self, pid):
        return pid in self.programs and self.programs[pid].is_stopped

    def is_realtime(self, pid):
        return self.launcher is not None and pid == self.launcher.process.pid

    def program_name(self, pid):
        return self.command_line(pid).partition("\0")[0].rpartition("/")[2][:15]

    def command_line(self, pid):
        if (program := self.programs.get(pid)) is None:
            return ""
        argv = launcher.ARGV if program.is_before_exec else program.argv
        return "".join(f"{one}\0" for one in argv)

    def working_directory(self, pid):
        if pid not in self.programs:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return str(self.programs[pid].directory)

    def sample_threads(self, pid):
        return self.programs[pid].activity() if pid in self.programs else Activity(0, False)

    def resident_bytes(self, pid):
        return self.programs[pid].memory_bytes if pid in self.programs else 0

    def usage(self, pids):
        found = (self.programs[pid] for pid in pids if pid in self.programs)
        return {one.pid: (one.cpu_seconds(), one.memory_bytes) for one in found}

    def scheduling(self, pid):
        return Scheduling()

    def memory_by_node(self, pid):
        return {}

    def numa_nodes(self):
        return []

    def boot_id(self):
        return self.host.boot_id
