"""A child of the fake launcher, as the kernel sees it: its exec, its signals and its exit."""

from __future__ import annotations

import os
import signal
from pathlib import Path

from novacron.vm.qemu.processes import Activity

EXEC_SECONDS = (0.001, 0.01)
EXIT_SECONDS = (0.001, 0.05)
"""From SIGKILL, after which it runs nothing more, until it has freed its memory and its locks."""


class Program:
    """It owns *descriptors*: that of its output, and those that it has as 4, 5 and so on."""

    title = "probe"
    memory_bytes = 0
    has_requests = False
    """Whether a thread is in a call to a disk, which no SIGSTOP interrupts."""

    def __init__(self, processes, argv, directory, descriptors):
        self.processes, self.host, self.random = processes, processes.host, processes.random
        self.scheduler = self.host.world.scheduler
        self.argv, self.directory, self.descriptors = argv, Path(directory), descriptors
        self.process = self.host.new_process(self.title)
        self.pid = self.process.pid
        self.started = int(self.host.clock.boot() * os.sysconf("SC_CLK_TCK"))
        self.is_before_exec = True
        self.is_stopped = False
        """Whether it has had SIGSTOP. A frozen host does not count."""
        self.exit_status = ""
        """Known from the moment that it runs no more, which is just before its end."""
        self.on_exec = lambda: None
        processes.programs[self.pid] = self
        self.process.on_exit(self._release)
        self.process.start_soon(self._exec_and_run)

    async def _exec_and_run(self):
        await self.scheduler.sleep(self.random.uniform(*EXEC_SECONDS))
        self.is_before_exec = False
        self.on_exec()
        await self.run()

    async def run(self):
        """Do what this program does, up to its exit."""

    def record(self, text):
        """Add an event to the trace, if the program matters enough."""

    def print(self, text):
        os.write(self.descriptors[0], f"{text}\n".encode())

    def option(self, name):
        """Return the value of an option of the command line; empty if there is none."""
        return self.argv[self.argv.index(name) + 1] if name in self.argv else ""

    def signal(self, number):
        if self.exit_status:
            return
        if number == signal.SIGSTOP and not self.is_stopped:
            self.is_stopped = True
            self.process.freeze()
            self.record("is frozen")
        elif number == signal.SIGCONT and self.is_stopped:
            self.is_stopped = False
            self.process.thaw()
            self.record("is thawed")
        elif number not in (signal.SIGSTOP, signal.SIGCONT):
            self._end(f"signal {int(number)}")

    def crash(self):
        """Kill it behind the launcher's back, as the kernel does when memory runs out."""
        self.signal(signal.SIGKILL)

    def exit(self, code):
        """The calling task runs on until its next ``await``."""
        if not self.exit_status:
            self._end(f"exit {code}")

    def _end(self, status):
        self.exit_status, self.is_stopped = status, False
        self.process.freeze("it is exiting")
        self.scheduler.call_later(self.random.uniform(*EXIT_SECONDS), self.process.kill)

    def _release(self):
        self.exit_status = self.exit_status or "a power cut"
        del self.processes.programs[self.pid]
        for descriptor in self.descriptors:
            os.close(descriptor)

    def activity(self):
        return Activity(0, False)
