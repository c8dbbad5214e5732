"""A real launcher whose watchdog device is a FIFO; see ``watchdog_device.c``."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.vm.qemu import host_watchdog, local_processes
from novacron.vm.qemu.launcher import PROGRAM, Launcher
from tests.waiting import until


class Device:
    def __init__(self, data: DataDirectory) -> None:
        self.directory = data.root / "vm"
        self.directory.mkdir(exist_ok=True)
        self.path = self.directory / "watchdog"
        os.mkfifo(self.path)
        self.reader = os.open(self.path, os.O_RDONLY | os.O_NONBLOCK)
        self.log = self.directory / "launcher.log"
        self.socket = self.directory / "socket"
        self.launcher = Launcher(VmSettings(launcher=str(self.socket)), data, local_processes)
        self.processes: list[subprocess.Popen[bytes]] = []
        self._library = self.directory / "device.so"
        source = Path(__file__).with_suffix(".c")
        command = ["cc", "-Wall", "-Werror", "-shared", "-fPIC", source, "-o", self._library]
        subprocess.run(command, check=True)

    def start_launcher(self, driver: str = "", *options: str) -> subprocess.Popen[bytes]:
        environment = {"LD_PRELOAD": str(self._library), "DRIVER": driver}
        with self.log.open("ab") as log:
            argv = [PROGRAM, "serve", *options, self.socket]
            process = subprocess.Popen(argv, cwd=self.directory, env=environment, stderr=log)
        self.processes.append(process)
        return process

    def read(self) -> str:
        """Return what the device has been told since the last call."""
        with contextlib.suppress(BlockingIOError):
            return os.read(self.reader, 65536).decode()
        return ""

    async def next_feed(self) -> str:
        self.read()
        return (await until(self.read))[-1]


@contextlib.contextmanager
def open_device(data: DataDirectory) -> Iterator[Device]:
    device = Device(data)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(host_watchdog, "check_is_watchdog", lambda descriptor: None)
        try:
            yield device
        finally:
            for process in device.processes:
                process.kill()
                process.wait()
            os.close(device.reader)
