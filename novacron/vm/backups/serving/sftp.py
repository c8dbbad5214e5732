"""The storage of a repository on an SFTP server, with one ssh that is started again after a failure."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import BinaryIO, Final

from novacron.system.system_calls import memfd_create
from novacron.vm import sftp
from novacron.vm.backups.serving.storage import NETWORK_TIMEOUT_SECONDS
from novacron.vm.backups.ssh import TELLING, ssh_options

LIMITS: Final = sftp.Limits(
    chunk_bytes=32768, chunks_in_flight=64, silence_seconds=NETWORK_TIMEOUT_SECONDS
)


class SftpStorage:
    """*location* has the fields of a ``Location``, and *server* those of its ``SftpServer``."""

    def __init__(self, location: Mapping[str, str], server: Mapping[str, str]) -> None:
        self._path = server["path"].rstrip("/")
        destination = "-p", server["port"], "-l", server["user"], server["host"].strip("[]")
        self._files = contextlib.ExitStack()  # Never closed: each new session reads them again.
        keys = location["ssh_key"], location["ssh_known_hosts"]
        options = ssh_options(*keys, self._files, TELLING)
        self._command = ["ssh", "-F", "none", *options, *destination, "-s", "sftp"]
        self._session = contextlib.ExitStack()
        self._client: sftp.SftpClient | None = None
        self._errors: BinaryIO
        """What the session's ssh writes to its standard error."""
        # One call at a time: on a slow link, one that waits behind others would count as silence.
        self._lock = threading.Lock()

    def names(self, directory: str) -> list[str]:
        with self._connected() as client:
            handle = self._open(client.open_directory, directory)
            found = client.names(handle)
            client.close(handle)
        return found

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        with self._connected() as client:
            handle = self._open(client.open, name)
            data = client.read(handle, offset, length)
            client.close(handle)
        return data

    def _open(self, opener: Callable[[bytes], bytes], name: str) -> bytes:
        path = f"{self._path}/{name}"
        try:
            return opener(path.encode())
        except sftp.StatusError as exc:
            raise _refusal(exc.status, path) from None

    @contextlib.contextmanager
    def _connected(self) -> Iterator[sftp.SftpClient]:
        """Yield the client. Any failure ends its session, which also frees the handles."""
        with self._lock, contextlib.ExitStack() as on_failure:
            on_failure.callback(self._disconnect)
            try:
                self._client = self._client or self._connect()
                yield self._client
            except sftp.StatusError as exc:
                raise _refusal(exc.status) from None
            except sftp.SilenceError:
                silence = f"the sftp server was silent for {LIMITS.silence_seconds:g} s"
                raise TimeoutError(silence) from None
            except ConnectionError:
                said = os.pread(self._errors.fileno(), 65536, 0).decode(errors="replace")
                raise ConnectionError(_cause(said)) from None
            on_failure.pop_all()

    def _connect(self) -> sftp.SftpClient:
        self._errors = self._session.enter_context(os.fdopen(memfd_create("ssh-errors"), "rb", 0))
        ssh, session = sftp.start_ssh(self._command, self._errors)
        self._session.enter_context(ssh)
        self._session.callback(ssh.kill)
        client = sftp.SftpClient(session, LIMITS)
        self._session.callback(client.disconnect)
        return client

    def _disconnect(self) -> None:
        self._client = None
        self._session.close()


def _refusal(status: int, path: str | None = None) -> OSError:
    if status == sftp.NO_SUCH_FILE:
        return OSError(errno.ENOENT, os.strerror(errno.ENOENT), path)
    return OSError(errno.EIO, f"the sftp server answered with status {status}", path)


def _cause(said: str) -> str:
    """Return ssh's last line, after what it said of the host key. The rest may be a banner."""
    host_key = re.findall(r"(?m)^(?:No \S+ host key is known|SHA256:[\w+/]+)", said)
    return "; ".join([*host_key, said.strip().rpartition("\n")[2] or "ssh has exited"])
