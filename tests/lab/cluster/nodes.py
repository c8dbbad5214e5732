"""Three lab kernels that run the installed node, and the operator's commands against them.

All three share the slow clock, since the leases of fail-over have a fixed length: a voter on this
machine's clock would take the others for dead.
"""

from __future__ import annotations

import contextlib
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Generic, TypeVar

from bench.lab.netns import Lab, Namespace
from tests import waiting
from tests.lab.cluster import kernels
from tests.lab.cluster.kernels import LAN, Kernel
from tests.lab.machine.command import TIMEOUT_FACTOR, Laboratory

DATA = "/var/lib/novacron"
WAIT_SECONDS = 900.0
"""Only against what hangs, on this machine's clock."""
_ENVIRONMENT = {
    "NOVACRON_TIMEOUT_FACTOR": TIMEOUT_FACTOR,
    "NOVACRON_VM__ACCELERATOR": "tcg",
    "NOVACRON_VM__RESERVED_DISK_BYTES": 0,
    "NOVACRON_RESOURCES__ENFORCE": "warn",
    "NOVACRON_API__REQUEST_TIMEOUT": 120,
    "NOVACRON_API__LISTEN_ADDRESS": "0.0.0.0",
    "NOVACRON_NETWORK__LISTEN_ADDRESS": "0.0.0.0",
}
_T = TypeVar("_T")


def wait_until(condition: Callable[[], _T], what: str) -> _T:
    """Each poll costs an emulated host time, so they are rare."""
    return waiting.wait_until(condition, what, within=WAIT_SECONDS, every=3, up_to=15)


def side_by_side(*jobs: Callable[[], object]) -> None:
    with ThreadPoolExecutor(len(jobs)) as threads:
        for job in [threads.submit(job) for job in jobs]:
            job.result()


class InstalledHost(Kernel):
    def __init__(self, switches: Namespace, root: Path, name: str, number: int) -> None:
        super().__init__(switches, name, number)
        self._ca, self._token = root / f"{name}.pem", root / f"{name}.token"
        self.settings: dict[str, object] = {}
        """Further variables of the node's environment."""

    def configure_node(self, *seeds: Kernel) -> None:
        settings = {
            **_ENVIRONMENT,
            **self.settings,
            "NOVACRON_SYSTEM__NAME": self.name,
            "NOVACRON_NETWORK__ADVERTISE_ADDRESS": f"{self.address(LAN)}:7401",
            "NOVACRON_NETWORK__SEEDS": json.dumps([f"{one.address(LAN)}:7401" for one in seeds]),
        }
        lines = "".join(f"{key}='{value}'\n" for key, value in settings.items())
        self.shell(f"printf %s {shlex.quote(lines)} >/etc/novacron/environment")

    def start_node(self) -> None:
        self.shell("systemctl start novacron")
        self._ca.write_text(self.shell(f"cat {DATA}/pki/ca.pem"))
        self._token.touch(0o600)
        self._token.write_text(self.shell(f"cat {DATA}/secrets/admin.token"))

    def join(self, first: Kernel, token: str) -> None:
        self.shell(f"""
            set -a; . /etc/novacron/environment
            chown novacron: {DATA}
            setpriv --reuid novacron --regid novacron --init-groups \
              novacron join {first.address(LAN)} --token {token}
        """)

    def command(self, line: str) -> subprocess.CompletedProcess[str]:
        """Run a command of the operator against this node. It runs natively, which is quicker."""
        access = "--ca-file", str(self._ca), "--token-file", str(self._token)
        arguments = *shlex.split(line), "--address", self.address(LAN), *access
        return subprocess.run(
            self.switches.command([sys.executable, "-m", "novacron", *arguments]),
            env={"PATH": os.environ["PATH"], "NOVACRON_TIMEOUT_FACTOR": "40"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=kernels.COMMAND_SECONDS,
            check=False,
        )

    def ask(self, line: str) -> Any:
        done = self.command(f"{line} --json")
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def novacron(self, line: str) -> Any:
        """Like :meth:`ask`, and print how long it took."""
        started = time.monotonic()
        response = self.ask(line)
        print(f"{time.monotonic() - started:4.0f} s {self.name}: {line[:80]}")
        return response

    def alerts(self) -> set[str]:
        """The names of the pending and firing alerts."""
        return {alert["name"] for alert in self.ask("alerts list")["alerts"]}


_Host = TypeVar("_Host", bound=InstalledHost)


class Cluster(Generic[_Host]):
    def __init__(self, switches: Namespace, root: Path, host: type[_Host]) -> None:
        self.root = root
        self.all = [host(switches, root, f"node-{x}", 11 + n) for n, x in enumerate("abc")]
        self.a, self.b, self.c = self.all

    def hardware(self, host: _Host) -> list[str]:
        """QEMU's options for what *host* has besides its NICs."""
        return []

    def boot(self, laboratory: Laboratory, logs: Path) -> None:
        kernels.compile_bytecode(laboratory)
        initrd = kernels.build_initrd(laboratory, self.root)
        for host in self.all:
            host.boot(laboratory, initrd, logs / f"{host.name}.console", self.hardware(host))
        for host in self.all:
            wait_until(host.is_up, f"{host.name} to boot; see {logs}")

    def form_cluster(self) -> None:
        self.a.configure_node()
        self.a.start_node()

        def add(host: _Host) -> None:
            host.configure_node(self.a)
            host.join(self.a, self.a.shell("novacron token create --role node 2>/dev/null").strip())
            host.start_node()

        side_by_side(lambda: add(self.b), lambda: add(self.c))
        self.wait_for_voters()

    def wait_for_voters(self) -> None:
        def all_vote(host: _Host) -> bool:
            rows = host.ask("cluster status")["voters"]
            return [(row["role"], row["state"]) for row in rows] == [("voter", "serves")] * 3

        for host in self.all:
            wait_until(partial(all_vote, host), f"{host.name} to know three voters")

    def save_journals(self, logs: Path) -> None:
        for host in self.all:
            with contextlib.suppress(OSError, ValueError):
                (logs / f"{host.name}.journal").write_text(host.attempt("journalctl")[1])


_Cluster = TypeVar("_Cluster", bound=Cluster[Any])


@contextlib.contextmanager
def open_cluster(
    laboratory: Laboratory, name: str, create: Callable[[Namespace, Path], _Cluster]
) -> Iterator[_Cluster]:
    """Boot the hosts. Their consoles and journals are left in ``.lab/NAME``."""
    logs = laboratory.checkout / ".lab" / name
    logs.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=f"novacron-{name}-") as folder, Lab() as lab:
        cluster = create(kernels.build_switches(lab), Path(folder))
        cluster.boot(laboratory, logs)
        try:
            yield cluster
        finally:
            cluster.save_journals(logs)
