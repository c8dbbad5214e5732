"""What both directories share: Debian's unpacked programs, a namespace, TLS, and LDIF."""

from __future__ import annotations

import base64
import os
import re
import signal
import socket
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Self

import psutil

from bench.lab.netns import Lab, Namespace, run
from bench.lab.source_links import Relay
from bench.programs import unpacked_from_debian
from bench.servers.tls import NAMES, Tls
from tests.prerequisites import require_root
from tests.waiting import wait_until

PASSWORD = "Correct-horse-7"
"""Of every account, unless a test gives another."""
LDAP_PORT, LDAPS_PORT = 389, 636
INSIDE = "/run/directory"
"""Where the programs see the server's folder. So it can be copied, and sockets have short paths."""

_MOUNTS = f"""
mount -t overlay -o "lowerdir=$0/usr:/usr" overlay /usr
mount -t overlay -o "lowerdir=$0/etc:/etc" overlay /etc
exec 3<"$1"
for place in /run /var/lib /var/log /var/cache; do mount -t tmpfs tmpfs $place; done
mkdir {INSIDE}
mount --no-canonicalize --bind /proc/self/fd/3 {INSIDE}
shift
exec "$@" 3<&-
"""

Value = str | bytes


def as_if_installed(packages: Sequence[str], folder: Path, *argv: str) -> list[str]:
    """A command that sees *packages* installed. Really installing them would start their servers."""
    unshare = "unshare", "--mount", "--pid", "--kill-child", "--mount-proc"
    environment = "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL=C.UTF-8"
    root = unpacked_from_debian(*packages)
    return [*unshare, *environment, "sh", "-ec", _MOUNTS, str(root), str(folder), *argv]


def escaped(name: str) -> str:
    """*name* as a part of a DN."""
    return re.sub(r'[\\,+"<>;=#]', r"\\\g<0>", name)


def _lines(attribute: str, values: Value | Sequence[Value]) -> str:
    listed = [values] if isinstance(values, str | bytes) else values
    raw = (value.encode() if isinstance(value, str) else value for value in listed)
    return "".join(f"{attribute}:: {base64.b64encode(value).decode()}\n" for value in raw)


class Directory(ABC):
    """A server on the standard ports of its namespace. It refuses passwords without TLS.

    Calls block. People and groups are named as they log in and as they are mapped.
    """

    base = "DC=corp,DC=test"
    packages: tuple[str, ...]
    administrator: str
    bind_user: str
    """An ordinary account with :data:`PASSWORD`, for a node's searches."""

    def __init__(self, folder: Path, namespace: Namespace, host: str) -> None:
        self.folder, self.namespace, self.host = folder, namespace, host
        self.tls = Tls(folder / "tls")
        self.tls.issue("server", names=[*dict.fromkeys([host, *NAMES])])
        self.ca_file = self.tls.ca_certificate
        self.password_file = folder / "password"
        self.password_file.touch(mode=0o600)
        self.password_file.write_text(PASSWORD)
        self.ldaps_url, self.starttls_url = f"ldaps://{host}", f"ldap://{host}"
        self.relays: list[Relay] = []
        self.dns: dict[str, str] = {}
        """The DNs of people and groups, by their names."""
        self._process: subprocess.Popen[bytes] | None = None

    @classmethod
    @contextmanager
    def running(
        cls, folder: Path, namespace: Namespace | None = None, host: str = "127.0.0.1"
    ) -> Iterator[Self]:
        """Run in *namespace*, where clients call it *host*.

        Without one it gets a namespace that has only a loopback, and its URLs lead through relays.
        """
        require_root("starts a directory in namespaces")
        with ExitStack() as stack:
            server = cls(folder, namespace or stack.enter_context(Lab()).namespace("ldap"), host)
            if namespace is None:
                server.relays = [
                    stack.enter_context(closing(Relay(server.namespace, port)))
                    for port in (LDAPS_PORT, LDAP_PORT)
                ]
                server.ldaps_url += f":{server.relays[0].port}"
                server.starttls_url += f":{server.relays[1].port}"
            stack.callback(server.stop)
            server._prepare()
            server.start()
            server._populate()
            yield server

    def start(self) -> None:
        """Start with the present data, and with the present certificate ``server`` of :attr:`tls`."""
        assert self._process is None, "it already runs"
        with (self.folder / "log").open("ab") as log:
            # Samba ends with its standard input, and so with a test that was killed.
            self._process = subprocess.Popen(
                self._command(*self._server_command()),
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
            )
        wait_until(self._accepts, "the directory", every=0.05)

    def stop(self) -> None:
        if self._process is not None:
            with self._process, suppress(psutil.NoSuchProcess, ProcessLookupError):
                # When the first process of the namespace is reaped, all the others have ended.
                for first in psutil.Process(self._process.pid).children() or [self._process]:
                    os.kill(first.pid, signal.SIGKILL)
            self._process = None

    @contextmanager
    def silent(self) -> Iterator[None]:
        """Let the relays accept connections, but pass nothing on."""
        assert self.relays, "only a directory in its own namespace has relays"
        for relay in self.relays:
            relay.cut()
        try:
            yield
        finally:
            for relay in self.relays:
                relay.restore()

    def add(self, dn: str, **attributes: Value | Sequence[Value]) -> None:
        self._change(dn, "add", "".join(_lines(*pair) for pair in attributes.items()))

    def modify(self, dn: str, how: str = "replace", **attributes: Value | Sequence[Value]) -> None:
        """*how* is add, delete or replace."""
        changes = (
            f"{how}: {name}\n{_lines(name, values)}-\n" for name, values in attributes.items()
        )
        self._change(dn, "modify", "".join(changes))

    def read(self, dn: str, attribute: str) -> list[bytes]:
        found = self._tool("ldapsearch", "-LLLo", "ldif-wrap=no", "-sbase", "-b", dn, attribute)
        values = re.findall(rf"^{attribute}:(:?) (.*)", found, re.MULTILINE | re.IGNORECASE)
        return [base64.b64decode(value) if coded else value.encode() for coded, value in values]

    def add_member(self, group: str, member: str) -> None:
        """*member* is a person or another group."""
        self.modify(self.dns[group], "add", member=self.dns[member])

    def remove_member(self, group: str, member: str) -> None:
        self.modify(self.dns[group], "delete", member=self.dns[member])

    def remove(self, name: str) -> None:
        self._change(self.dns.pop(name), "delete", "")

    def add_user(
        self, name: str, password: str = PASSWORD, groups: Sequence[str] = (), **attributes: Any
    ) -> None:
        self.dns[name] = self._add_user(name, password, attributes)
        for group in groups:
            self.add_member(group, name)

    def add_group(self, name: str, groups: Sequence[str] = ()) -> None:
        """Add a group that is itself a member of *groups*."""
        self.dns[name] = self._add_group(name)
        for group in groups:
            self.add_member(group, name)

    def rename(self, name: str, new_name: str) -> None:
        """Give a person another login name and DN."""
        dn = self.dns.pop(name)
        kind, parent = re.fullmatch(r"(\w+)=(?:\\.|[^,])*,(.*)", dn).groups()
        rdn = f"{kind}={escaped(new_name)}"
        self._change(dn, "modrdn", _lines("newrdn", rdn) + "deleteoldrdn: 1\n")
        self.dns[new_name] = f"{rdn},{parent}"

    @abstractmethod
    def set_primary_group(self, name: str, group: str) -> None:
        """Make a person a member of *group* in the way that its ``member`` does not show."""

    @abstractmethod
    def set_password(self, name: str, password: str) -> None: ...

    @abstractmethod
    def disable(self, name: str) -> None: ...

    @abstractmethod
    def enable(self, name: str) -> None: ...

    @abstractmethod
    def _add_user(self, name: str, password: str, attributes: dict[str, Any]) -> str: ...

    @abstractmethod
    def _add_group(self, name: str) -> str: ...

    @abstractmethod
    def _prepare(self) -> None:
        """Fill the folder before the first start."""

    @abstractmethod
    def _populate(self) -> None:
        """Add the first entries."""

    @abstractmethod
    def _server_command(self) -> list[str]: ...

    def _command(self, *argv: str) -> list[str]:
        return self.namespace.command(as_if_installed(self.packages, self.folder, *argv))

    def _accepts(self) -> bool:
        assert self._process.poll() is None, (self.folder / "log").read_text()
        with self.namespace.entered(), socket.socket() as client:
            return client.connect_ex(("127.0.0.1", LDAPS_PORT)) == 0

    def _tool(self, program: str, *arguments: str, text: str = "") -> str:
        # It must also work while a test has given the server a bad certificate.
        trusting = "env", "LDAPTLS_REQCERT=never", program, "-H", "ldaps://127.0.0.1"
        login = "-x", "-D", self.administrator, "-w", PASSWORD
        return run(self._command(*trusting, *login, *arguments), text=text)

    def _change(self, dn: str, kind: str, lines: str) -> None:
        self._tool("ldapmodify", text=f"{_lines('dn', dn)}changetype: {kind}\n{lines}")
