"""The only module that runs restic, 0.14 or newer. Secrets never appear in its arguments."""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.system_calls import memfd_create
from novacron.units import KIB, MIB
from novacron.vm.backups.location import Location
from novacron.vm.backups.messages import FULL, LOCKED, UNWRITABLE, error_from_output
from novacron.vm.backups.s3_files import S3Files
from novacron.vm.backups.target_files import (
    DirectoryFiles,
    SftpFiles,
    TargetFiles,
    key_file,
    ssh_options,
)
from novacron.vm.errors import VmUnavailableError

STALL_SECONDS = 600.0
MIN_PROGRESS_BYTES: Final = 256 * KIB  # in that time; retries against a dead server move less
LOCK_WAIT_SECONDS = 6 * 3600.0  # a prune waits for all nodes' backups, and they for a prune
MAX_LOCK_DELAY_SECONDS: Final = 30.0
EXIT_SECONDS: Final = 5.0
NICE: Final = 10
MAX_STDERR_BYTES: Final = 16 * KIB
INHERITED_VARIABLES: Final = ("PATH", "TMPDIR", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")

_FUTILE_RETRY: Final = re.compile(
    rf"(?i)(retrying.*({FULL}|{UNWRITABLE})|Stat\(<config.*retrying).*\n".encode()
)
"""restic would retry these for 15 minutes. The last is its first request, as with a wrong key."""

Send = Callable[[bytes | memoryview], Awaitable[None]]
Feed = Callable[[Send], Awaitable[None]]
"""Writes restic's input, from the start at each call."""


class Restic:
    """Runs restic on the backup target *name*. *notify* is told when it waits for a lock."""

    def __init__(
        self,
        name: str,
        location: Location,
        cache: Path,
        notify: Callable[[str], None] = lambda text: None,
    ) -> None:
        self.name = name
        self._location = location
        self._cache = cache
        self._notify = notify
        self.files = _files_of(name, location, socket.gethostname())
        self.warnings = ""  # the error output of the last successful call

    async def run(
        self,
        *arguments: str,
        action: str,
        stdin: bytes | Feed = b"",
        stdout: int = subprocess.PIPE,
        reads_only: bool = False,
    ) -> bytes:
        """Return restic's output. *action* completes "cannot … backup target". Raises VmError.

        With *reads_only* it also works on a target where it cannot create a lock.
        """
        what = f"cannot {action} backup target {self.name}"
        self._location.check(what)
        deadline, delay_seconds = trio.current_time() + LOCK_WAIT_SECONDS, 0.25
        while True:
            code, output, errors = await self._run_once(arguments, stdin, stdout, what)
            if code == 0:
                self.warnings = errors
                return output
            if LOCKED in errors and trio.current_time() < deadline:
                self._notify(f"waiting for a lock on {self.name}")
                # This removes only the locks of processes that have died.
                await self._run_once(["unlock"], b"", subprocess.DEVNULL, what)
                await trio.sleep(random.uniform(delay_seconds / 2, delay_seconds))
                delay_seconds = min(2 * delay_seconds, MAX_LOCK_DELAY_SECONDS)
            elif reads_only and re.search(r"Save\(<lock/|unable to create lock", errors):
                arguments, reads_only = ("--no-lock", *arguments), False
            else:
                raise error_from_output(what, code, errors, self.name, socket.gethostname())

    async def _run_once(
        self, arguments: Sequence[str], stdin: bytes | Feed, stdout: int, what: str
    ) -> tuple[int, bytes, str]:
        program = shutil.which("restic")
        if program is None:
            raise VmUnavailableError(
                what, why="restic is not installed", remedy="on every node: apt install restic"
            )
        try:
            with contextlib.ExitStack() as stack:
                options = await trio.to_thread.run_sync(self._prepare_options, stack)
                source = subprocess.PIPE
                if isinstance(stdin, bytes):
                    # Not a pipe: if the node died, restic would store a truncated input.
                    source = memfd_create("restic-input")
                    stack.callback(os.close, source)
                    os.pwrite(source, stdin, 0)
                process = await trio.lowlevel.open_process(
                    [program, *options, *arguments],
                    stdin=source,
                    stdout=stdout,
                    stderr=subprocess.PIPE,
                    env=self._environment(),
                    start_new_session=True,
                )
                return await _Run(process).finish(None if isinstance(stdin, bytes) else stdin)
        except OSError as exc:
            raise VmUnavailableError(what, why=f"cannot run restic: {exc}") from exc

    def _environment(self) -> dict[str, str]:
        location = self._location
        own = {
            "RESTIC_REPOSITORY": location.url,
            "RESTIC_PASSWORD": location.password,
            "RESTIC_CACHE_DIR": str(self._cache),
            "AWS_ACCESS_KEY_ID": location.s3_access_key_id,
            "AWS_SECRET_ACCESS_KEY": location.s3_secret_key,
            "AWS_DEFAULT_REGION": location.s3_region,
        }
        inherited = {
            key: os.environ[key] for key in os.environ if key.upper() in INHERITED_VARIABLES
        }
        return inherited | {key: value for key, value in own.items() if value}

    def _prepare_options(self, stack: contextlib.ExitStack) -> list[str]:
        """Return the options for keys and certificates, whose files last as long as *stack*."""
        location = self._location
        if server := location.sftp_server():
            options = (f"'{one}'" for one in ssh_options(location, stack))
            destination = f"-p {server.port} -l {server.user} {server.host.strip('[]')}"
            return [
                "--option",
                f"sftp.command=ssh -F none {' '.join(options)} {destination} -s sftp",
            ]
        return ["--cacert", key_file(location.s3_ca, stack)] if location.s3_ca else []


def _files_of(name: str, location: Location, node: str) -> TargetFiles:
    if location.url.startswith("s3:"):
        return S3Files(name, location, node)
    return (SftpFiles if location.sftp_server() else DirectoryFiles)(name, location, node)


class _Run:
    """One restic process."""

    def __init__(self, process: trio.Process) -> None:
        self._process = process
        self._output = bytearray()
        self._errors = b""
        self._input_error: Exception | None = None
        self._scope = trio.CancelScope()

    async def finish(self, feed: Feed | None) -> tuple[int, bytes, str]:
        """Return the exit status, the output and the end of the error output."""
        code = 1
        try:
            with contextlib.suppress(OSError):
                os.setpriority(os.PRIO_PGRP, self._process.pid, NICE)
            with self._scope:
                async with trio.open_nursery() as watching:
                    watching.start_soon(self._abort_if_stalled)
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._collect_output)
                        nursery.start_soon(self._collect_errors)
                        if feed is not None:
                            await self._write_input(feed)
                    code = await self._process.wait()
                    watching.cancel_scope.cancel()
        finally:
            with trio.CancelScope(shield=True):
                await self._terminate()
        if self._input_error is not None:
            raise self._input_error
        return code, bytes(self._output), self._errors.decode(errors="replace")

    async def _write_input(self, feed: Feed) -> None:
        pipe = self._process.stdin
        assert isinstance(pipe, trio.lowlevel.FdStream)
        with contextlib.suppress(OSError):
            fcntl.fcntl(pipe.fileno(), fcntl.F_SETPIPE_SZ, MIB)

        async def send(data: bytes | memoryview) -> None:
            try:
                await pipe.send_all(data)
            except trio.BrokenResourceError:
                raise BrokenPipeError from None

        try:
            with contextlib.suppress(BrokenPipeError):  # restic says why it exited
                await feed(send)
            await pipe.aclose()
        except (NovaCronError, OSError, trio.BrokenResourceError, trio.TooSlowError) as exc:
            self._input_error = exc
            self._scope.cancel()

    async def _collect_output(self) -> None:
        if self._process.stdout is not None:
            async for chunk in self._process.stdout:
                self._output += chunk

    async def _collect_errors(self) -> None:
        assert self._process.stderr is not None
        async for chunk in self._process.stderr:
            self._errors = (self._errors + chunk)[-MAX_STDERR_BYTES:]
            if _FUTILE_RETRY.search(self._errors):
                self._scope.cancel()

    async def _abort_if_stalled(self) -> None:
        counters, moved_bytes = trio.Path(f"/proc/{self._process.pid}/io"), 0
        with contextlib.suppress(OSError):
            while True:
                await trio.sleep(STALL_SECONDS)
                before, fields = moved_bytes, (await counters.read_text()).split()
                moved_bytes = int(fields[1]) + int(fields[3])
                if moved_bytes < before + MIN_PROGRESS_BYTES:
                    self._errors += f"\nno progress for {STALL_SECONDS:g} s".encode()
                    self._scope.cancel()

    async def _terminate(self) -> None:
        process = self._process
        # SIGINT lets restic remove its lock. On a dead file server it survives even SIGKILL.
        for number in (signal.SIGINT, signal.SIGKILL):
            if process.poll() is None:
                process.send_signal(number)
                with trio.move_on_after(EXIT_SECONDS):
                    await process.wait()
        # Only now: restic takes the end of its input for the end of the file.
        for pipe in (process.stdin, process.stdout, process.stderr):
            if pipe is not None:
                await pipe.aclose()
