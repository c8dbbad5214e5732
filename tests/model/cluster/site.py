"""A site whose hosts reboot as real ones do, with a backup target and a client outside."""

from __future__ import annotations

import json
import os
import select
import socket
import struct
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from bench.lab.netns import run
from novacron.units import MIB
from tests.integration.node_process import ANY_HOST, REPOSITORY, NodeProcess
from tests.model.cluster import witness
from tests.trials.site import NAMES, PATIENCE, Host, Site

SKEW_SECONDS = 40
"""How far each host's time of day is ahead of that of the host before it."""
RESERVE_BYTES = 256 * MIB
"""The default, which the nodes of other tests go without."""
LONG_WAIT_SECONDS = 20.0
ANSWER_SECONDS = 1.0


def fill(filler: Path) -> None:
    """Take the space that is free, but not what the node releases afterwards from its reserve."""

    def free_bytes() -> int:
        disk = os.statvfs(filler.parent)
        return disk.f_bavail * disk.f_frsize

    with filler.open("wb", buffering=0) as file:
        # This takes long, and leaves the node no reason to react.
        os.posix_fallocate(file.fileno(), 0, free_bytes() - RESERVE_BYTES)
        file.seek(0, os.SEEK_END)
        with suppress(OSError):
            for _ in range(free_bytes() // MIB + 1):
                file.write(bytes(MIB))


class RebootingHost(Host):
    plant = ""
    """The fault of plants.py that its programs have."""

    @property
    def skew(self) -> int:
        return self.number * SKEW_SECONDS

    @property
    def _boot_id(self) -> Path:
        return self.data.with_suffix(".boot")

    def _module(self, name: str) -> tuple[str, ...]:
        if not self._boot_id.exists():
            self._boot_id.write_text(f"{uuid.uuid4()}\n")
        own = str(self.data.parent), self.name, str(self.skew), self.plant
        return "tests.model.cluster.node", *own, name

    def boot(self) -> None:
        options, module = (*ANY_HOST, *self._options()), self._module("novacron.boot")
        with self.namespace.entered():
            self.process = NodeProcess(self.data, *options, ports=(), module=module)

    def spawn(self, *arguments: str) -> subprocess.Popen[str]:
        """Start a command in a process of its own, which has the host's boot id and clock."""
        command = [sys.executable, "-m", *self._module("novacron"), *self._words(*arguments)]
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return self.namespace.spawn(command, cwd=REPOSITORY, stdin=subprocess.DEVNULL, **output)

    def execute(self, *arguments: str, may_fail: bool = False) -> str:
        """Like :meth:`run`, but several threads may call it at once."""
        process = self.spawn(*arguments)
        said, _ = process.communicate(timeout=PATIENCE)
        if process.returncode:
            print(f"{self.name}$ novacron {' '.join(arguments)}\n{said}", flush=True)
        assert may_fail or process.returncode == 0, said
        return said

    def shut_down(self) -> None:
        """Do what the package's units do before the host powers off. They ignore each other's failures."""
        self.execute("node", "drain", "--for-shutdown", may_fail=True)
        self.stop()
        self.execute("node", "stop-guests")

    @contextmanager
    def disk_filled(self) -> Iterator[None]:
        """Another program takes all the free space of the data directory's file system."""
        filler = self.data / "filler"
        fill(filler)
        yield
        filler.unlink()

    def power_off(self) -> None:
        """The kernel forgets its boot id and the guest networks too."""
        super().power_off()
        self._boot_id.unlink(missing_ok=True)
        self.namespace.run(["sh", "-c", "nft flush ruleset && conntrack --flush"])
        for link in json.loads(self.namespace.run(["ip", "-json", "link"])):
            if link["ifname"].startswith("nc"):
                # Deleting one end of a pair deletes the other.
                self.namespace.run(["sh", "-c", f"ip link delete {link['ifname']} || true"])


class WholeSite(Site):
    host_type = RebootingHost
    hosts: list[RebootingHost]
    counters: witness.Witness

    def __init__(self, stack: ExitStack, count: int, **settings: str) -> None:
        settings["resources.disk_reserve_bytes"] = str(RESERVE_BYTES)
        super().__init__(stack, count, **settings)
        self.root = self._pool.parent
        self.outside = self.router
        """Where clients and the operator are. No fault cuts it off."""
        for host in self.hosts:
            # Filling it takes that much memory.
            run(["mount", "-o", "remount,size=2g", str(host.data)])
        self._night = self.root / "night"
        self._night.write_text("0")

    def _prepare_guests(self, stack: ExitStack, root: Path) -> None:
        self.image = witness.build_image(root)
        self.counters = witness.Witness({name: root / name for name in NAMES})
        stack.callback(self.counters.close)
        stack.enter_context(self.counters.listening())

    def until(self, condition: Callable[[], object], what: str, every: float = 0.5) -> None:
        began = time.monotonic()
        try:
            super().until(condition, what, every)
        except AssertionError:
            self._print_vms_and_tasks()
            raise
        if (seconds := time.monotonic() - began) > LONG_WAIT_SECONDS:
            print(f"    waited {seconds:.0f} s for {what}", flush=True)

    def _print_vms_and_tasks(self) -> None:
        """The logs do not say what a task waits for, or why a VM counts as paused."""
        for host in self.hosts:
            with suppress(Exception):  # It may be off.
                for name in host.vms():
                    view = host.ask(f"vms/{name}")
                    shown = {key: view.get(key) for key in ("state", "why", "exposed", "replica")}
                    print(host.name, name, shown)
                for task in host.ask("tasks?state=active")["tasks"]:
                    print(host.name, task)

    def host(self, name: str) -> RebootingHost:
        return next(host for host in self.hosts if host.name == name)

    def let_night_fall(self) -> None:
        """Make the backup schedule due, by every host's clock."""
        new = self._night.with_suffix(".new")
        new.write_text(str(time.time() + len(self.hosts) * SKEW_SECONDS))
        new.replace(self._night)

    def answers(self, port: int) -> dict[str, int]:
        """By the hosts on whose address a guest answers on *port*, the identity of that guest."""
        found = {}
        with self.outside.entered():
            client = socket.socket(type=socket.SOCK_DGRAM)
        with client:
            for host in self.hosts:
                client.sendto(bytes(32), (host.address, port))
            while select.select([client], [], [], ANSWER_SECONDS)[0]:
                answer, (address, _) = client.recvfrom(32)
                [name] = (host.name for host in self.hosts if host.address == address)
                found[name] = struct.unpack_from("<II", answer)[1]
        return found
