"""The node's handle for a process that serves a backup's disks to one VM's QEMU.

It is the node's child, because only the node's user may read a target and its password. QEMU gets
a socket with the backup's qcow2 files, and reconnects when the process has been started again.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import trio

import novacron
from novacron.durable import make_directory
from novacron.pacing import stalls
from novacron.system.system_calls import memfd_create
from novacron.vm.backups.access_errors import Failure, access_error
from novacron.vm.backups.location import Location
from novacron.vm.backups.messages import damaged_error
from novacron.vm.backups.serving import DAMAGED
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.spec import BackupChain
from novacron.vm.storage import qcow2

START_STALL_SECONDS = 300.0  # without progress; it may read the repository's index for longer
EXIT_SECONDS: Final = 5.0
MAX_PROBLEM_BYTES: Final = 2000
INHERITED_VARIABLES: Final = ("PATH", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
_ONE_NUMPY_THREAD: Final = {"OPENBLAS_NUM_THREADS": "1"}
"""Its import would start a thread for each core, and these count towards the node's TasksMax."""
_MAIN: Final = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from novacron.vm.backups.serving.main import main; main()"
)


class DiskServer:
    """Listens on *socket*, in a VM's run directory."""

    def __init__(self, socket: Path) -> None:
        self._socket = socket
        self._process: trio.Process | None = None
        self._problem_file = -1
        self._location: Location | None = None
        self._disk_bytes: dict[str, int] = {}

    def serves(self, location: Location, chains: Sequence[BackupChain]) -> bool:
        has_files = all(name in self._disk_bytes for chain in chains for name in chain.files)
        return has_files and self._runs_for(location)

    def _runs_for(self, location: Location) -> bool:
        return self.is_running and location == self._location

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def disk_bytes(self, chain: BackupChain) -> int:
        """Return the size of the disk that a served chain holds."""
        return self._disk_bytes[max(chain.files)]

    @property
    def problem(self) -> str:
        """Why the target cannot be read; empty as soon as the read that failed has succeeded."""
        if self._process is None:
            return ""
        return os.pread(self._problem_file, MAX_PROBLEM_BYTES, 0).decode(errors="replace").strip()

    def error(self, target: str, problem: str) -> VmError:
        """Explain *problem*, which the process has with the target that it was launched for."""
        what = f"cannot read backup target {target}"
        if problem.startswith(DAMAGED):
            return damaged_error(what, problem.removeprefix(DAMAGED))
        location = self._location
        error = location and access_error(
            Failure(what, problem, problem, target, location, "this node")
        )
        return error or VmUnavailableError(
            what,
            why=problem,
            remedy="check that this node reaches the target, and that its keys are valid",
        )

    async def launch(self, location: Location, target: str) -> None:
        """Have a process derive the target's key ahead of :meth:`start`. Raises VmError."""
        await self.stop()
        what = f"cannot read backup target {target}"
        location.check(what)
        inherited = {k: v for k, v in os.environ.items() if k.upper() in INHERITED_VARIABLES}
        try:
            self._problem_file = memfd_create("backup-server")
            await trio.to_thread.run_sync(make_directory, self._socket.parent, 0o770)
            self._process = await trio.lowlevel.open_process(
                [sys.executable, "-I", "-c", _MAIN, str(Path(novacron.__file__).parents[1])],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._problem_file,
                cwd=self._socket.parent,
                env=inherited | _ONE_NUMPY_THREAD,
                start_new_session=True,
            )
        except OSError as exc:
            raise VmUnavailableError(what, why=f"cannot start its server: {exc}") from exc
        sftp = location.sftp_server()
        await self._send(
            {"location": location.model_dump(), "sftp_server": sftp and sftp._asdict()}
        )
        self._location = location

    async def start(
        self, location: Location, chains: Sequence[BackupChain], manifest: str = ""
    ) -> None:
        """Serve *chains* of one target, if it still has the snapshot *manifest*. Raises VmError."""
        what = f"cannot read backup target {chains[0].target}"
        orders = {
            "snapshots": {name: id for chain in chains for name, id in chain.files.items()},
            "manifest": manifest,
            "socket": self._socket.name,
        }
        try:
            if self._disk_bytes or not self._runs_for(location):
                await self.launch(location, chains[0].target)
            headers = await self._open_files(orders, chains[0].target)
            self._disk_bytes = _check_headers(chains, headers, what)
        except BaseException:
            await self.stop()
            raise

    async def _send(self, orders: object) -> None:
        assert self._process is not None
        assert self._process.stdin is not None
        with contextlib.suppress(trio.BrokenResourceError):  # Its problem says why.
            await self._process.stdin.send_all(json.dumps(orders).encode() + b"\n")

    async def _open_files(self, orders: object, target: str) -> dict[str, str]:
        """Return the first bytes of each file in hexadecimal, once the process listens."""
        assert self._process is not None
        assert self._process.stdout is not None
        response = b""
        with stalls.move_on_after(START_STALL_SECONDS) as scope:
            await self._send(orders)
            async for piece in self._process.stdout:
                scope.restart(START_STALL_SECONDS)
                if (response := (response + piece).lstrip(b" ")).endswith(b"\n"):
                    return dict(json.loads(response))
        why = f"no progress for {START_STALL_SECONDS:g} s" if scope.cancelled_caught else ""
        raise self.error(target, why or self.problem or "its server has exited")

    async def stop(self) -> None:
        process, self._process, self._disk_bytes = self._process, None, {}
        self._location = None
        if self._problem_file >= 0:
            os.close(self._problem_file)
            self._problem_file = -1
        if process is None:
            return
        process.kill()
        with stalls.move_on_after(EXIT_SECONDS, shield=True):
            for pipe in filter(None, (process.stdin, process.stdout)):
                await pipe.aclose()
            await process.wait()

    async def close(self) -> None:
        """Stop for good, and remove the run directory of a VM that has never started."""
        await self.stop()
        with contextlib.suppress(OSError):
            await trio.Path(self._socket).unlink(missing_ok=True)
            await trio.Path(self._socket.parent).rmdir()


def _check_headers(
    chains: Sequence[BackupChain], headers: dict[str, str], what: str
) -> dict[str, int]:
    """Return the disk size that each file states, after checking that it names its predecessor."""
    sizes = {}
    for chain in chains:
        backing = ""
        for name in sorted(chain.files):
            with os.fdopen(memfd_create("header"), "r+b", 0) as file:
                file.write(bytes.fromhex(headers[name]))
                header = qcow2.parse_header(file, Path(name))
            if header.backing != backing or header.has_external_data_file:
                raise damaged_error(what, f"{name} refers to an unexpected file")
            sizes[name], backing = header.size_bytes, name
    return sizes
