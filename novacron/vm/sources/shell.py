"""One SSH connection to a source, and the shell scripts that run through it.

The user's login shell there is only asked to start ``sh``, which reads the script from its input.
So no script is in a process list, and none depends on that shell's syntax. A random word frames
each output, which parts it from whatever the profile prints.

Keys and passwords reach ssh as files in memory. It reads no configuration, and uses no agent. Each
remote process reads a pipe from this one, so the connection ends when this process is killed.
"""

from __future__ import annotations

import contextlib
import os
import re
import secrets
import shlex
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from typing import Final

import trio

from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.system.memory_file import MemoryFile
from novacron.units import KIB, MIB
from novacron.vm.errors import VmError, VmInvalidError, VmUnavailableError
from novacron.vm.sources.destinations import check_destination
from novacron.vm.sources.errors import SourceError, SourceUnreachableError
from novacron.vm.sources.keys import public_keys_in
from novacron.vm.sources.login_errors import last_words, login_error
from novacron.vm.sources.model import Address
from novacron.vm.sources.programs import EXIT_SECONDS, Program, ended_by, running

CONNECT_SECONDS = 20
LOGIN_SECONDS = hang_timeout(60.0)
COMMAND_SECONDS: Final = hang_timeout(60.0)
ALIVE_SECONDS = 3
"""After four of these without a response, the link counts as broken."""
CLOSE_SECONDS: Final = hang_timeout(0.5)
MAX_COMMANDS: Final = 6
"""sshd allows ten sessions by default. The rest are for the connection itself and for serving."""
MAX_NOISE_BYTES: Final = 64 * KIB

_PROLOGUE: Final = 'export LC_ALL=C TZ=UTC PATH="$PATH:/usr/sbin:/sbin"'
_SETTINGS: Final = (
    *("HostKeyAlias=source", "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null"),
    *("UpdateHostKeys=no", "CheckHostIP=no", "IdentitiesOnly=yes", "IdentityAgent=none"),
    *("ControlMaster=yes", "StreamLocalBindMask=0111", "StreamLocalBindUnlink=yes"),
    "ServerAliveCountMax=3",
    # With AES instructions these are several times as fast as ssh's first choice.
    "Ciphers=^aes128-gcm@openssh.com,aes256-gcm@openssh.com",
)
_SSH: Final = ("ssh", "-F", "/dev/null", "-T", "-e", "none")


class Result(Record):
    status: int
    output: bytes
    errors: str

    @property
    def text(self) -> str:
        """The output. Bytes that are no UTF-8 survive if it is used in another script."""
        return self.output.decode(errors="surrogateescape")

    @property
    def why(self) -> str:
        """The cause of a failure, fit to be shown."""
        return last_words(self.errors) or f"a command exited with status {self.status}"


def command(*words: str) -> str:
    """Return a command in which each word stays one word, whatever it contains.

    A word that begins with a dash is still an option: put a source's text after ``--`` or ``=``.
    """
    return shlex.join(words)


class Shell:
    """Its methods may run at once. *what* says what has failed if they raise."""

    def __init__(self, host: str, master: Program, directory: str) -> None:
        self.host = host
        self._master = master
        self._control = f"{directory}/control"
        self._commands = trio.Semaphore(MAX_COMMANDS)

    def _client(self, *options: str) -> list[str]:
        # Without its master, ssh would connect by itself.
        return [*_SSH, "-S", self._control, "-oProxyCommand=false", "-oLogLevel=ERROR", *options]

    async def run(
        self,
        script: str,
        *,
        what: str,
        input: str | bytes = "",
        seconds: float = COMMAND_SECONDS,
        limit_bytes: int = MIB,
    ) -> Result:
        """Run a POSIX shell script, whatever its exit status. *input* must not contain NUL."""
        if input:
            text = input if isinstance(input, str) else input.decode(errors="surrogateescape")
            script = f"{command('printf', '%s', text)} | (\n{script}\n)"
        [result] = await self.run_each(
            [script], what=what, seconds=seconds, limit_bytes=limit_bytes
        )
        return result

    async def output(
        self,
        script: str,
        *,
        what: str,
        input: str | bytes = "",
        seconds: float = COMMAND_SECONDS,
        limit_bytes: int = MIB,
    ) -> str:
        """Return a script's output. Raises SourceError if it fails."""
        result = await self.run(
            script, what=what, input=input, seconds=seconds, limit_bytes=limit_bytes
        )
        if result.status:
            raise self.failure(what, result.why)
        return result.text

    async def run_each(
        self,
        scripts: Sequence[str],
        *,
        what: str,
        seconds: float = COMMAND_SECONDS,
        limit_bytes: int = MIB,
    ) -> list[Result]:
        """Run scripts one after the other, in one round trip. The limits are for all together."""
        word = secrets.token_hex(16)
        frame = f"printf '\\n{word} %s\\n' $?; printf '\\n{word}\\n' >&2"
        body = "".join(f"(\n{script}\n) </dev/null; {frame}\n" for script in scripts)
        limit_bytes += MAX_NOISE_BYTES + len(scripts) * len(frame)
        async with self._commands:
            with self.deadline(what, seconds):
                output, errors = await self._exchange(f"{frame}\n{body}", what, limit_bytes)
        parts = re.split(rb"\n%b ([0-9]{1,3})\n" % word.encode(), output)
        if len(parts) != 2 * len(scripts) + 3:
            said = last_words(errors.replace(word, "")) or "its shell ended early"
            raise await self.broken_or(self.failure(what, said))
        # Only the end of a long error output is kept.
        told = ([""] * len(scripts) + errors.split(f"\n{word}\n")[:-1])[-len(scripts) :]
        return [
            Result(int(status), printed, said)
            for printed, status, said in zip(parts[2:-1:2], parts[3::2], told, strict=False)
        ]

    async def _exchange(self, script: str, what: str, limit_bytes: int) -> tuple[bytes, str]:
        output, errors = bytearray(), b""

        async def read_errors() -> None:
            nonlocal errors
            errors = await program.errors(4 * MAX_NOISE_BYTES)

        async def write() -> None:
            await program.send(data)
            await program.end_input()

        data = _encoded(script, what)
        async with running(self._client("source", "sh")) as program, trio.open_nursery() as nursery:
            nursery.start_soon(read_errors)
            nursery.start_soon(write)
            while piece := await program.receive():
                output += piece
                if len(output) > limit_bytes:
                    nursery.cancel_scope.cancel()
        if len(output) > limit_bytes:
            raise self.failure(what, f"its response is longer than {limit_bytes // KIB} KiB")
        return bytes(output), errors.decode(errors="replace")

    @contextlib.asynccontextmanager
    async def session(self, script: str, *, what: str) -> AsyncIterator[Program]:
        """Start a script that keeps reading its input. Send it none before it has printed."""
        data = _encoded(script, what)
        async with running(self._client("source", "sh")) as program:
            with self.deadline(what):
                await program.send(data)
            yield program

    def subsystem_command(self, name: str) -> list[str]:
        """Return the command with which a child of this process reaches a subsystem, such as sftp."""
        return self._client("-s", "source", name)

    @contextlib.asynccontextmanager
    async def subsystem(self, name: str) -> AsyncIterator[trio.abc.Stream]:
        async with running(self.subsystem_command(name)) as program:
            assert program.process.stdio is not None
            yield program.process.stdio

    async def forward(self, local: str, remote: str, *, what: str, cancel: bool = False) -> None:
        """Have ssh listen on a Unix socket here for one there, or stop that. No path has a colon."""
        order = ("-O", "cancel" if cancel else "forward", "-L", f"{local}:{remote}", "source")
        with self.deadline(what):
            async with running(self._client(*order)) as program:
                errors = await program.errors(MAX_NOISE_BYTES)
                status = await program.process.wait()
        if status:
            why = f"ssh cannot listen on this node: {last_words(errors.decode(errors='replace'))}"
            raise await self.broken_or(VmUnavailableError(what, why=why))

    def watched(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Cancel the block when the link breaks, and raise SourceUnreachableError."""
        return ended_by(self.wait_until_broken)

    async def wait_until_broken(self) -> VmError:
        await self._master.process.wait()
        return SourceUnreachableError(
            f"lost the connection to {self.host}",
            why="it was closed, or the source stopped responding",
            remedy="check that the source runs, and the network between it and this node",
        )

    async def broken_or(self, error: VmError) -> VmError:
        """Return the error of a broken link, if that is why something ended, or else *error*."""
        # ssh closes its channels a moment before it exits.
        with stalls.move_on_after(CLOSE_SECONDS):
            return await self.wait_until_broken()
        return error

    @property
    def is_connected(self) -> bool:
        return self._master.process.poll() is None

    def disconnect(self) -> None:
        """End the connection, with all that it carries."""
        self._master.process.kill()

    def failure(self, what: str, why: str, remedy: str = "") -> SourceError:
        return SourceError(
            what, why=f"{self.host}: {why}", remedy=remedy or "correct that there, and try again"
        )

    @contextlib.contextmanager
    def deadline(self, what: str, seconds: float = COMMAND_SECONDS) -> Iterator[None]:
        with stalls.move_on_after(seconds) as timeout:
            yield
        if timeout.cancelled_caught:
            raise SourceUnreachableError(
                what,
                why=f"{self.host} did not respond within {seconds:g} s",
                remedy="check the source's load and storage, and the network between it and this node",
            )


def _encoded(script: str, what: str) -> bytes:
    # In braces, a script that a broken link has cut short does not run at all.
    with contextlib.suppress(UnicodeEncodeError):
        if "\0" not in script:
            return f"{{ {_PROLOGUE}\n{script}\nexit; }}\n".encode(errors="surrogateescape")
    raise SourceError(what, why="a name or path contains a character that no command can take")


@contextlib.asynccontextmanager
async def open_shell(address: Address) -> AsyncIterator[Shell]:
    """Log in. Raises SourceLoginError, SourceUnreachableError or SourceError.

    It opens no nursery, so one task may enter the block and another leave it.
    """
    check_destination(address.user, address.host, address.port)
    async with contextlib.AsyncExitStack() as stack:
        try:
            directory = stack.enter_context(private_directory())
            settings, variables = _credentials(address, stack)
        except OSError as exc:
            raise VmUnavailableError(
                f"cannot connect to {address.host}",
                why=f"this node cannot create a temporary file: {exc.strerror}",
            ) from exc
        settings += [f"ConnectTimeout={CONNECT_SECONDS}", f"ServerAliveInterval={ALIVE_SECONDS}"]
        argv = [*_SSH, *(f"-o{one}" for one in (*_SETTINGS, *settings))]
        argv += ["-S", f"{directory}/control", "-l", address.user, "-p", str(address.port)]
        # INFO shows the server's banner, whose words could pass for those of an error. But only
        # that level tells why the server hangs up before the login.
        for level in ("ERROR", "INFO"):
            words = [*argv, f"-oLogLevel={level}", "--", address.host, "sh"]
            master = await stack.enter_async_context(running(words, variables=variables))
            if await _log_in(address, master):
                yield Shell(address.host, master, directory)
                return
        raise login_error(address, "", has_logged_in=False)


async def _log_in(address: Address, master: Program) -> bool:
    """Return False if ssh gives up without a word."""
    word, output, errors = secrets.token_hex(16).encode(), b"", b""
    with stalls.move_on_after(LOGIN_SECONDS) as timeout:
        await master.send(b"echo %b; exec cat >/dev/null 2>&1\n" % word)
        while len(output) < MAX_NOISE_BYTES and (piece := await master.receive()):
            if word in (output := output + piece):
                return True
    status = None
    with stalls.move_on_after(0 if timeout.cancelled_caught else EXIT_SECONDS):
        await master.end_input()
        errors = await master.errors(MAX_NOISE_BYTES)
        status = await master.process.wait()
    if status == 255 and not (output or errors):
        return False
    has_logged_in = bool(output) or status not in (None, 255)
    said = (errors or output).decode(errors="replace")
    raise login_error(address, said, has_logged_in=has_logged_in)


def _credentials(
    address: Address, stack: contextlib.AsyncExitStack
) -> tuple[list[str], dict[str, str]]:
    """Return ssh's settings and environment for the keys and the password."""

    def in_memory(text: str) -> str:
        return stack.enter_context(contextlib.closing(MemoryFile(text))).path

    host_keys = public_keys_in(address.host_key)
    if not host_keys or not (address.private_key or address.password):
        raise VmInvalidError(
            f"cannot log in to {address.host}",
            why=f"the source has no {'SSH key or password' if host_keys else 'valid host key'}",
            remedy="add the source again",
        )
    known_hosts = in_memory(f"source {host_keys[0]}\n")
    settings, methods, variables = [f"UserKnownHostsFile={known_hosts}"], [], {}
    if address.private_key:
        settings.append(f"IdentityFile={in_memory(address.private_key)}")
        methods.append("publickey")
    if address.password:
        asker = in_memory(f"#!/bin/sh\nexec cat {in_memory(address.password)}\n")
        os.chmod(asker, 0o700)
        variables = {"SSH_ASKPASS": asker, "SSH_ASKPASS_REQUIRE": "force"}
        methods += ["keyboard-interactive", "password"]
    settings.append("NumberOfPasswordPrompts=1" if address.password else "BatchMode=yes")
    return [*settings, f"PreferredAuthentications={','.join(methods)}"], variables


@contextlib.contextmanager
def private_directory() -> Iterator[str]:
    """Yield the short path of a temporary directory for sockets. Raises OSError."""
    directory = tempfile.mkdtemp(prefix="novacron-source-")
    try:
        with short_path(Path(directory)) as path:
            yield path
    finally:
        shutil.rmtree(directory, ignore_errors=True)


@contextlib.contextmanager
def short_path(directory: Path) -> Iterator[str]:
    """Yield a path to *directory* that fits into a socket's address, for ssh too. Raises OSError."""
    descriptor = os.open(directory, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/{os.getpid()}/fd/{descriptor}"
    finally:
        os.close(descriptor)
