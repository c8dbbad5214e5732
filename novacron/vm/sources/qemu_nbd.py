"""Serves a source's disks through a read-only qemu-nbd there, whose socket ssh forwards.

The data passes through no Python. While a server runs, its locks keep the source's QEMU from opening
a file or block device for writing. So none may be left behind, and each ends in two ways: when its
last client has gone, and when the script that started it has heard nothing for a minute.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.system import unix_sockets
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.sources import zero_scan
from novacron.vm.sources.errors import SourceUnreachableError
from novacron.vm.sources.images import Locator
from novacron.vm.sources.login_errors import last_words
from novacron.vm.sources.model import MAX_FIRMWARE_STATE_BYTES, SourceDisk, printable
from novacron.vm.sources.programs import EXIT_SECONDS, Program, ended_by
from novacron.vm.sources.shell import MAX_NOISE_BYTES, Result, Shell, private_directory, short_path
from novacron.vm.storage.nbd import Export

SILENCE_SECONDS = 60
START_SECONDS: Final = hang_timeout(120.0)
STOP_SECONDS = hang_timeout(10.0)
SECTOR_BYTES: Final = 512
MAX_CLIENTS: Final = 32
_LOCKED: Final = re.compile(r"Failed to (get [\w \"]{1,40} lock|lock byte)")
_WHAT: Final = "cannot read the disks at the source"
_INSTALL: Final = "install QEMU's tools there: qemu-utils on Debian and Ubuntu, elsewhere qemu-img"


async def check(shell: Shell) -> None:
    """Raise SourceError unless the source has the programs that serving needs."""
    programs = ("qemu-nbd", "qemu-img", "timeout", "mktemp", "stat")
    results = await shell.run_each([f"command -v {name}" for name in programs], what=_WHAT)
    for name, result in zip(programs, results, strict=True):
        if result.status:
            remedy = _INSTALL if name.startswith("qemu") else "install coreutils there"
            raise shell.failure(_WHAT, f"{name} is not installed", remedy)


async def probe(shell: Shell, disks: Sequence[SourceDisk]) -> None:
    """Read both ends of each disk the way that serving does, even while its VM runs."""
    async with _served_privately(shell, disks) as exports:
        for disk, export in zip(disks, exports, strict=True):
            length = min(SECTOR_BYTES, disk.size_bytes)
            for offset in (0, disk.size_bytes - length):
                await _read(shell, disk, export, offset, length)


async def read_image(shell: Shell, disk: SourceDisk) -> bytes:
    """Return the start of a volume with UEFI variables or a TPM's state.

    Its storage may have rounded it up to any size. Both formats state their own length.
    """
    async with _served_privately(shell, [disk]) as [export]:
        return await _read(shell, disk, export, 0, min(disk.size_bytes, MAX_FIRMWARE_STATE_BYTES))


@contextlib.asynccontextmanager
async def serve(shell: Shell, sockets: Mapping[Path, SourceDisk]) -> AsyncIterator[None]:
    """See ``Driver.serve``."""
    async with contextlib.AsyncExitStack() as stack:
        try:
            # These come first and go last: a copy that finds none takes the disk's zeros for data.
            listeners = {
                number: (stack.enter_context(zero_scan.listening(socket)), disk)
                for number, (socket, disk) in enumerate(sockets.items())
                if zero_scan.is_needed(disk)
            }
        except OSError as exc:
            raise _local_error(exc) from exc
        served = _served(shell, sockets, beside_writer=False)
        servers, exports = await stack.enter_async_context(served)
        scans = (
            partial(zero_scan.Scanner(shell, servers.socket(number), disk.size_bytes).serve, one)
            for number, (one, disk) in listeners.items()
        )

        async def closed(disk: SourceDisk, export: Export) -> VmError:
            await export.wait_until_closed()
            return await shell.broken_or(shell.failure(_WHAT, f"qemu-nbd for {_name(disk)} ended"))

        watches = (partial(closed, *pair) for pair in zip(sockets.values(), exports, strict=True))
        async with ended_by(shell.wait_until_broken, servers.keep_alive, *watches, *scans):
            yield


async def run_start(shell: Shell, script: str, *, what: str, seconds: float) -> Result:
    """Run a script that starts a VM, again until a server behind a broken link has had to end."""
    with stalls.stopwatch() as watch:
        while True:
            is_last = watch.elapsed_seconds > SILENCE_SECONDS
            result = await shell.run(script, what=what, seconds=seconds)
            said = result.errors + result.text
            if is_last or not (result.status and _LOCKED.search(said)):
                return result
            await trio.sleep(SILENCE_SECONDS / 12)


def _name(disk: SourceDisk) -> str:
    return f"disk {printable(disk.label, 40)}"


async def _read(shell: Shell, disk: SourceDisk, export: Export, offset: int, length: int) -> bytes:
    try:
        with shell.deadline(_WHAT):
            return bytes(await export.read(offset, length))
    except SourceUnreachableError:
        raise  # The deadline has passed.
    except (VmError, trio.BrokenResourceError, trio.TooSlowError) as exc:
        why = _why_failed(exc)
        if isinstance(exc, VmError) and isinstance(exc.__cause__, OSError):
            why = f"reading at byte {offset} fails with NBD error {exc.__cause__.errno}"
        raise await shell.broken_or(shell.failure(_WHAT, f"{_name(disk)}: {why}")) from exc


@contextlib.asynccontextmanager
async def open_export(socket: Path) -> AsyncIterator[Export]:
    """Connect to the server at *socket*. Raises OSError, or one of the errors of an Export."""
    stream = await unix_sockets.connect(socket)
    with stream.socket:
        yield await Export.open_foreign(stream)


def _why_failed(error: Exception) -> str:
    """Describe an error of :func:`open_export` or of its export."""
    match error:
        case OSError():
            return f"cannot connect to its server: {error.strerror}"
        case VmError():
            return error.why
        case trio.TooSlowError():
            return "its server does not respond"
    return "its server closed the connection"


@contextlib.asynccontextmanager
async def _served_privately(
    shell: Shell, disks: Sequence[SourceDisk]
) -> AsyncIterator[list[Export]]:
    with contextlib.ExitStack() as stack:
        try:
            directory = stack.enter_context(private_directory())
        except OSError as exc:
            raise _local_error(exc) from exc
        sockets = {Path(directory, str(number)): disk for number, disk in enumerate(disks)}
        async with (
            _served(shell, sockets, beside_writer=True) as (servers, exports),
            ended_by(servers.keep_alive),
        ):
            yield exports


def _local_error(error: OSError) -> VmError:
    return VmUnavailableError(_WHAT, why=f"this node cannot create a socket: {error.strerror}")


@contextlib.asynccontextmanager
async def _served(
    shell: Shell, sockets: Mapping[Path, SourceDisk], *, beside_writer: bool
) -> AsyncIterator[tuple[_Servers, list[Export]]]:
    """Yield one connection to each server, which ends when that and all others are closed."""
    word = secrets.token_hex(16)
    script = _script([*sockets.values()], word, beside_writer=beside_writer)
    async with contextlib.AsyncExitStack() as stack:
        servers = _Servers(
            shell, await stack.enter_async_context(shell.session(script, what=_WHAT))
        )
        stack.push_async_callback(servers.stop)
        with shell.deadline(_WHAT, START_SECONDS):
            await servers.wait_until_listening(word)
        exports, names = [], []
        try:
            for number, (socket, disk) in enumerate(sockets.items()):
                here = stack.enter_context(short_path(socket.parent))
                # Clients must not find the socket before its export has been checked.
                unchecked, name = f"{here}/.source-{number}", Path(here, socket.name)
                stack.callback(_remove, name)
                await stack.enter_async_context(
                    _forwarded(shell, unchecked, servers.socket(number))
                )
                exports.append(await servers.connect(Path(unchecked), disk, stack))
                names.append((unchecked, name))
            for unchecked, name in names:
                os.replace(unchecked, name)
        except OSError as exc:
            raise _local_error(exc) from exc
        yield servers, exports


def _remove(socket: Path) -> None:
    with contextlib.suppress(OSError):
        socket.unlink()


@contextlib.asynccontextmanager
async def _forwarded(shell: Shell, local: str, remote: str) -> AsyncIterator[None]:
    try:
        await shell.forward(local, remote, what=_WHAT)
        yield
    finally:
        _remove(Path(local))
        with contextlib.suppress(VmError), stalls.move_on_after(EXIT_SECONDS, shield=True):
            if shell.is_connected:
                await shell.forward(local, remote, what=_WHAT, cancel=True)


class _Servers:
    """The script that runs one qemu-nbd for each disk."""

    def __init__(self, shell: Shell, program: Program) -> None:
        self._shell = shell
        self._program = program
        self._word = self._directory = ""
        self._errors: str | None = None

    def socket(self, number: int) -> str:
        """Return the path at the source on which a server listens."""
        return f"{self._directory}/{number}"

    async def wait_until_listening(self, word: str) -> None:
        self._word, output = word, b""
        while len(output) < MAX_NOISE_BYTES and (piece := await self._program.receive()):
            output += piece
            # The path becomes part of an option of ssh.
            if found := re.search(rb"%b (/[\w./-]{1,90})\n" % word.encode(), output):
                self._directory = found[1].decode()
                return
            if re.search(rb"%b .*\n" % word.encode(), output):
                raise self._shell.failure(_WHAT, "TMPDIR is no short and plain path")
        raise await self._failure("qemu-nbd did not start")

    async def connect(
        self, socket: Path, disk: SourceDisk, stack: contextlib.AsyncExitStack
    ) -> Export:
        shell = self._shell
        await self._program.send(b".")
        try:
            with shell.deadline(_WHAT, START_SECONDS):
                export = await stack.enter_async_context(open_export(socket))
        except SourceUnreachableError:
            raise  # The deadline has passed.
        except (OSError, VmError, trio.BrokenResourceError) as exc:
            raise await self._failure(
                f"qemu-nbd runs, but cannot be reached through SSH ({_why_failed(exc)})",
                "allow forwarding there: set AllowStreamLocalForwarding and AllowTcpForwarding to yes or local in sshd_config, without DisableForwarding, and remove `restrict` and `no-port-forwarding` from the key",
            ) from exc
        if not export.is_read_only:
            raise shell.failure(_WHAT, f"qemu-nbd offers {_name(disk)} for writing")
        if export.size_bytes != disk.size_bytes:
            raise shell.failure(
                _WHAT,
                f"{_name(disk)} has {export.size_bytes} bytes now, not {disk.size_bytes}",
                "find out what changed it, and import the VM again",
            )
        return export

    async def _failure(self, why: str, remedy: str = "") -> VmError:
        """Explain a failed start by what the servers said, or else by *why*."""
        said = re.sub(r"'json:\{.*\}'", "the disk", (await self.stop())[-16_000:])
        if _LOCKED.search(said):
            remedy = "stop the VM or program that has the disk open there"
        elif said:
            remedy = _INSTALL if re.search("qemu-nbd: (command )?not found", said) else ""
        error = self._shell.failure(_WHAT, last_words(said) or why, remedy)
        return error if said else await self._shell.broken_or(error)

    async def keep_alive(self) -> VmError:
        while self._program.process.poll() is None:
            await self._program.send(b".")
            with trio.move_on_after(SILENCE_SECONDS / 6):
                await self._program.process.wait()
        return await self._shell.broken_or(self._shell.failure(_WHAT, "qemu-nbd was stopped"))

    async def stop(self) -> str:
        """End the servers and their clients' connections, and return what they said."""
        if self._errors is None:
            self._errors = ""
            with stalls.move_on_after(STOP_SECONDS, shield=True) as timeout:
                await self._program.end_input()
                errors = (await self._program.errors(MAX_NOISE_BYTES)).decode(errors="replace")
                self._errors = errors.partition(self._word or "\0")[2].strip()
            if timeout.cancelled_caught:
                # A link that came back would serve blocks of a source that nobody checks.
                self._shell.disconnect()
        return self._errors


def _script(disks: Sequence[SourceDisk], word: str, *, beside_writer: bool) -> str:
    lines = [
        f"echo {word} >&2",
        'directory=$(mktemp -d "${TMPDIR:-/tmp}/novacron-nbd.XXXXXXXX") || exit',
        "servers=",
        """trap 'exec 2>/dev/null; kill -9 $servers; wait; rm -rf "$directory"' EXIT""",
        "trap exit HUP INT PIPE TERM",
        "version=$(qemu-nbd --version) || exit",
    ]
    for number, disk in enumerate(disks):
        locator = Locator.of(disk)
        server = f"qemu-nbd --read-only --shared={MAX_CLIENTS} --format={locator.layers[0].format}"
        plain = locator.file_name(beside_writer=beside_writer)
        locking = plain if beside_writer else locator.file_name(locking_raw=True)
        opening = locator.opening(f'{server} --socket="$directory/{number}"', '"$name"')
        lines += [
            f"{locator.preparation()} || exit",
            f"case $version in 'qemu-nbd '[2-4].*) name={plain};; *) name={locking};; esac",
            f"(\n{opening}\n) </dev/null >/dev/null &",
            'servers="$servers $!"',
        ]
    lines += [
        "number=0",
        "for server in $servers; do",
        '  until [ -S "$directory/$number" ]; do kill -0 $server 2>/dev/null || exit; sleep 0.01; done',
        "  number=$((number + 1))",
        "done",
        f'echo "{word} $directory"',
        f'while [ -n "$(timeout {SILENCE_SECONDS} dd bs=512 count=1 2>/dev/null)" ]; do :; done',
    ]
    return "\n".join(lines)
