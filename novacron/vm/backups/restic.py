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
from novacron.pacing import stalls
from novacron.pacing.retry import backoff_delays
from novacron.system.system_calls import memfd_create
from novacron.units import KIB, MIB
from novacron.vm.backups.location import Location
from novacron.vm.backups.locks import Holder, Locks, ResticNode, describe_holders, unlock_advice
from novacron.vm.backups.messages import FULL, LOCKED, UNWRITABLE, error_from_output
from novacron.vm.backups.processes import Processes
from novacron.vm.backups.s3_files import S3Files
from novacron.vm.backups.ssh import key_file, ssh_options
from novacron.vm.backups.target_files import DirectoryFiles, SftpFiles, TargetFiles
from novacron.vm.errors import VmConflictError, VmError, VmInvalidError, VmUnavailableError

STALL_SECONDS = 600.0
MIN_PROGRESS_BYTES: Final = 256 * KIB  # in that time; retries against a dead server move less
LOCK_WAIT_SECONDS = 6 * 3600.0  # a prune waits for all nodes' backups, and they for a prune
MAX_LOCK_DELAY_SECONDS: Final = 30.0
EXIT_SECONDS: Final = 5.0
NICE: Final = 10
OOM_SCORE_ADJUST: Final = 1000  # the highest; guests have 0, and the node's own is inherited
EXCLUSIVE_COMMANDS: Final = ("forget", "prune", "check")
MAX_STDERR_BYTES: Final = 16 * KIB
INHERITED_VARIABLES: Final = ("PATH", "TMPDIR", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")

_SKIPPED: Final = r"ignoring error for [^:\n]*: "
_METADATA: Final = r"(lchown|chmod|utimesnano|failed to restore timestamp|xattr\.)"
_ONLY_METADATA_SKIPPED: Final = rf"(?im)^{_SKIPPED}{_METADATA}[\s\S]*There were 1 errors"
"""A restore has written all data, but the pool refuses an owner or the like, as NFS may."""
_FUTILE_RETRY: Final = re.compile(
    rf"(?i)(retrying.*({FULL}|{UNWRITABLE})|Remove\(<(?!lock).*retrying.*(not permitted|denied)"
    rf"|Stat\(<config.*retrying|{_SKIPPED}(?!{_METADATA})).*\n".encode()
)
"""restic would retry these for 15 minutes; ``Stat`` is its first request, as with a wrong key.
A restore that has skipped data would fail only at its end."""
_VANISHED_LOCK: Final = r"Load\(<lock/.*retrying.*(no such file|does not exist).*\n"
"""restic 0.14 spends 45 s on a lock that another process removes after it has been listed."""
_FUTILE_OR_VANISHED: Final = re.compile(_FUTILE_RETRY.pattern + f"|{_VANISHED_LOCK}".encode())
MAX_VANISHED_LOCKS: Final = 10
_NO_SFTP_SESSION: Final = "unable to start the sftp session"
_ANY_RETRY: Final = re.compile(rb"retrying.*\n")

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
        node: ResticNode | None = None,
    ) -> None:
        self.name = name
        self._location = location
        self._cache = cache
        self._notify = notify
        self.node = node or ResticNode(socket.gethostname(), Processes(cache / "processes"))
        self.files = _files_of(name, location, self.node.name)
        self.locks = Locks(self._query, self.files, self.node)
        self.uses_cache = True
        self.warnings = ""  # the error output of the last successful call
        self._ignored: Sequence[Holder] = ()  # whose locks a read has not waited for
        self._process: trio.Process | None = None  # the last one started

    @property
    def directory(self) -> Path | None:
        """The repository's path, if it is a directory on this host."""
        return Path(self._location.url) if self._location.is_directory else None

    async def count_cached_snapshots(self) -> int:
        """Return how many snapshots, of all targets, no listing has to fetch again."""
        found = self._cache.glob("*/snapshots/*/" + "?" * 64)  # not the files being fetched
        with contextlib.suppress(OSError):
            return await trio.to_thread.run_sync(sum, (1 for _ in found))
        return 0

    async def run(
        self,
        *arguments: str,
        action: str,
        stdin: bytes | Feed = b"",
        stdout: int = subprocess.PIPE,
        reads_only: bool = False,
        waits: bool = True,
    ) -> bytes:
        """Return restic's output. *action* completes "cannot … backup target". Raises VmError.

        With *reads_only* it also works on a target where it cannot create a lock, and waits only
        for a restic that is known to run. Unless it *waits*, a lock is a VmConflictError.
        """
        what = self._describe(action)
        deadline = trio.current_time() + LOCK_WAIT_SECONDS
        delays = backoff_delays(0.25, MAX_LOCK_DELAY_SECONDS)
        while True:
            code, output, errors = await self._run_past_vanished(arguments, stdin, stdout, what)
            if code == 0:
                self.warnings = errors
                return output
            await self._raise_sftp_error(what, errors)
            if LOCKED not in errors or not waits:
                if not (reads_only and re.search(r"<lock/|unable to create lock", errors)):
                    raise self._error(what, code, errors)
                return await self.run("--no-lock", *arguments, action=action, stdout=stdout)
            # restic names the lock. Asking a dead node again would delay every file of a restore.
            is_known = reads_only and any(one.lock.id[:8] in errors for one in self._ignored)
            holders = self._ignored if is_known else await self._blocking(arguments[0], reads_only)
            if reads_only and holders and all(one.state != "running" for one in holders):
                self._ignored = holders
                return await self._read_past_locks(arguments, action, stdout)
            abandoned = any(one.state == "unknown" and one.lock.is_expired for one in holders)
            if (abandoned and not reads_only) or trio.current_time() > deadline:
                raise self._locked_error(what, holders)
            parts = describe_holders(holders), unlock_advice(self.name, holders)
            held = "; ".join(filter(None, parts))
            self._notify(f"waiting for a lock on {self.name}{held and f', held by {held}'}")
            await trio.sleep(next(delays) * random.uniform(0.5, 1.0))

    async def written_bytes(self) -> int:
        """Return what the running restic has written; 0 if none runs."""
        if self._process is not None and self._process.returncode is None:
            with contextlib.suppress(OSError):
                return (await _read_and_written_bytes(self._process.pid))[1]
        return 0

    async def _raise_sftp_error(self, what: str, errors: str) -> None:
        """restic may exit before it has relayed why ssh failed; sftp itself says so."""
        if _NO_SFTP_SESSION not in errors:
            return
        try:
            await self.files.sizes("keys")
        except VmError as exc:
            raise type(exc)(what, why=exc.why, remedy=exc.remedy) from exc

    async def _run_past_vanished(
        self, arguments: Sequence[str], stdin: bytes | Feed, stdout: int, what: str
    ) -> tuple[int, bytes, str]:
        """restic reads the locks before it does anything else, so it can begin again."""
        for _ in range(MAX_VANISHED_LOCKS):
            code, output, errors = await self._run_once(
                arguments, stdin, stdout, what, _FUTILE_OR_VANISHED
            )
            if code == 0 or not re.search(_VANISHED_LOCK, errors):
                return code, output, errors
            # It may have written its own lock already.
            await self._blocking(arguments[0], reads_only=True)
        return await self._run_once(arguments, stdin, stdout, what)

    async def _blocking(self, command: str, reads_only: bool) -> Sequence[Holder]:
        """Remove the locks of ended processes, and return the others that *command* must await."""
        holders = await self.locks.holders()
        try:
            await self.locks.remove(one for one in holders if one.state == "ended")
            holders = [one for one in holders if one.state != "ended"]
        except VmError:
            if not reads_only:
                raise
        return [one for one in holders if one.lock.exclusive or command in EXCLUSIVE_COMMANDS]

    async def _read_past_locks(self, arguments: Sequence[str], action: str, stdout: int) -> bytes:
        """Read without a lock. Every chunk is verified, so a prune can only make this fail."""
        try:
            return await self.run("--no-lock", *arguments, action=action, stdout=stdout)
        except VmInvalidError as exc:
            if all(one.state == "ended" for one in self._ignored):
                raise
            raise VmConflictError(
                exc.what,
                why=f"{describe_holders(self._ignored)} has locked it and may be changing it, or else {exc.why}",
                remedy=f"try again later; {unlock_advice(self.name, self._ignored)}",
            ) from exc

    def _locked_error(self, what: str, holders: Sequence[Holder]) -> VmError:
        return VmConflictError(
            what,
            why=f"it is locked by {describe_holders(holders) or 'another restic process'}",
            remedy=unlock_advice(self.name, holders) or "wait for that process, or end it",
        )

    async def _query(self, *arguments: str) -> bytes:
        """Read the locks. One may vanish at any time, which restic would retry for minutes."""
        what = self._describe("read the locks of")
        code, output, errors = await self._run_once(
            ["--no-lock", *arguments], b"", subprocess.PIPE, what, _ANY_RETRY
        )
        if code:
            await self._raise_sftp_error(what, errors)
            raise self._error(what, code, errors)
        return output

    def _describe(self, action: str) -> str:
        return f"cannot {action} backup target {self.name} on {self.node.name}"

    def _error(self, what: str, code: int, errors: str) -> VmError:
        return error_from_output(what, code, errors, self.name, self._location, self.node.name)

    async def _run_once(
        self,
        arguments: Sequence[str],
        stdin: bytes | Feed,
        stdout: int,
        what: str,
        futile: re.Pattern[bytes] = _FUTILE_RETRY,
    ) -> tuple[int, bytes, str]:
        self._location.check(what)
        program = shutil.which("restic")
        if program is None:
            raise VmUnavailableError(
                what, why="restic is not installed", remedy="on every node: apt install restic"
            )
        try:
            with contextlib.ExitStack() as stack:
                options = await trio.to_thread.run_sync(self._prepare_options, stack)
                options += [] if self.uses_cache else ["--no-cache"]
                source = subprocess.PIPE
                if isinstance(stdin, bytes):
                    # Not a pipe: if the node died, restic would store a truncated input.
                    source = memfd_create("restic-input")
                    stack.callback(os.close, source)
                    os.pwrite(source, stdin, 0)
                process = self._process = await trio.lowlevel.open_process(
                    [program, *options, *arguments],
                    stdin=source,
                    stdout=stdout,
                    stderr=subprocess.PIPE,
                    env=self._environment(),
                    start_new_session=True,
                )
                _lower_priority(process.pid)
                run, feed = _Run(process, futile), None if isinstance(stdin, bytes) else stdin
                if "--no-lock" in arguments:
                    return await run.finish(feed)
                return await self._finish_recorded(run, process.pid, feed)
        except OSError as exc:
            raise VmUnavailableError(what, why=f"cannot run restic: {exc}") from exc

    async def _finish_recorded(
        self, run: _Run, pid: int, feed: Feed | None
    ) -> tuple[int, bytes, str]:
        """Keep a record of the process for as long as a lock of it may exist."""
        # Only finish() ends the process.
        with trio.CancelScope(shield=True):
            record = await self.node.record(self.name, pid)
        code, output, errors = await run.finish(feed)
        if record and (code == 0 or LOCKED in errors) and not re.search("<lock/|unlocking", errors):
            await self.node.discard(record)
        return code, output, errors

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
        if destination := location.ssh_destination():
            keys = location.ssh_key, location.ssh_known_hosts
            options = (f"'{one}'" for one in ssh_options(*keys, stack))
            words = ["ssh -F none", *options, *destination, "-s sftp"]
            return ["--option", f"sftp.command={' '.join(words)}"]
        return ["--cacert", key_file(location.s3_ca, stack)] if location.s3_ca else []


def _lower_priority(pid: int) -> None:
    """Make restic and its ssh yield the CPU to guests, and die first when memory runs out."""
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PGRP, pid, NICE)
    with contextlib.suppress(OSError):
        Path(f"/proc/{pid}/oom_score_adj").write_text(str(OOM_SCORE_ADJUST))


async def _read_and_written_bytes(pid: int) -> tuple[int, int]:
    fields = (await trio.Path(f"/proc/{pid}/io").read_text()).split()
    return int(fields[1]), int(fields[3])


def _files_of(name: str, location: Location, node: str) -> TargetFiles:
    if location.is_s3:
        return S3Files(name, location, node)
    return (SftpFiles if location.sftp_server() else DirectoryFiles)(name, location, node)


class _Run:
    """One restic process."""

    def __init__(self, process: trio.Process, futile: re.Pattern[bytes]) -> None:
        self._process = process
        self._futile = futile
        self._output = bytearray()
        self._errors = b""
        self._input_error: Exception | None = None
        self._scope = trio.CancelScope()

    async def finish(self, feed: Feed | None) -> tuple[int, bytes, str]:
        """Return the exit status, the output and the end of the error output."""
        code = 1
        try:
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
        errors = self._errors.decode(errors="replace")
        if not self._scope.cancel_called and re.search(_ONLY_METADATA_SKIPPED, errors):
            code = 0
        return code, bytes(self._output), errors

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
            if self._futile.search(self._errors):
                self._scope.cancel()

    async def _abort_if_stalled(self) -> None:
        moved_bytes = 0
        with contextlib.suppress(OSError):
            while True:
                await trio.sleep(STALL_SECONDS)
                before = moved_bytes
                moved_bytes = sum(await _read_and_written_bytes(self._process.pid))
                if moved_bytes < before + MIN_PROGRESS_BYTES:
                    self._errors += f"\nno progress for {STALL_SECONDS:g} s".encode()
                    self._scope.cancel()

    async def _terminate(self) -> None:
        process = self._process
        # SIGINT lets restic remove its lock. On a dead file server it survives even SIGKILL.
        for number in (signal.SIGINT, signal.SIGKILL):
            if process.poll() is None:
                process.send_signal(number)
                with stalls.move_on_after(EXIT_SECONDS):
                    await process.wait()
        # Only now: restic takes the end of its input for the end of the file.
        for pipe in (process.stdin, process.stdout, process.stderr):
            if pipe is not None:
                await pipe.aclose()
