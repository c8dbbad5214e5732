"""A source host: Debian's sshd in network, mount and process namespaces of its own.

    with SourceHost(folder) as host:
        async with connect(host.address("libvirt")) as driver: ...

Its /etc, /run, /root, /var/lib, /var/log and /var/cache are private. All else, and so *folder*, it
shares with the test. Calls block, mostly for milliseconds.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Self

from bench.lab.netns import Lab, Namespace, run
from bench.lab.source_links import SSH_PORT, Cable, Relay
from bench.network.cluster import wait_until
from bench.programs import unpacked_from_debian
from novacron.vm.sources import keys
from novacron.vm.sources.model import Address, Kind

PASSWORD = 'it\'s a $ecret \\ "word"'
GUEST = bytes.fromhex("ba0206 b80001 ef  fb f4 ba0006 ed f6c401 74f5  ba0406 b80020 ef ebec")
"""A boot sector that enables the ACPI power button, sleeps until it is pressed, and powers off."""
DEAF_GUEST = bytes.fromhex("fb f4 ebfc")

_SETUP = r"""set -e
mount -t tmpfs -o mode=755 run /run
mkdir -p /run/sshd /run/tmp /run/etc/upper /run/etc/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work etc /etc
for name in lib log cache; do mkdir -p "$1/var/$name"; mount --bind "$1/var/$name" /var/$name; done
mount -t tmpfs cgroup /sys/fs/cgroup
grep -q ^sshd: /etc/passwd || echo sshd:x:499:65534::/run/sshd:/usr/sbin/nologin >>/etc/passwd
sed -i "s,^root:.*,root:x:0:0::$1/home:/bin/bash," /etc/passwd
echo "root:$2:20000::::::" >/etc/shadow
: >/etc/bash.bashrc
echo ready
# As the first process, it adopts orphans. It ends with the test's process, and takes all with it.
read -r _
"""


def make_disk(
    path: Path,
    size_bytes: int = 16 << 20,
    format: str = "raw",
    *,
    data: Mapping[int, bytes] | None = None,
    boot: bool | bytes = True,
) -> Path:
    """Create a sparse disk with *data* at its offsets, and a guest in its first sector."""
    path.parent.mkdir(parents=True, exist_ok=True)
    raw = path if format == "raw" else path.with_name("unconverted")
    with raw.open("wb") as file:
        file.truncate(size_bytes)
        if boot:
            file.write((GUEST if boot is True else boot).ljust(510, b"\0") + b"\x55\xaa")
        for offset, content in (data or {}).items():
            os.pwrite(file.fileno(), content, offset)
    if raw != path:
        run(["qemu-img", "convert", "-f", "raw", "-O", format, str(raw), str(path)])
        raw.unlink()
    return path


class SourceHost:
    """With *lab* and *client*, a veth pair joins it to that namespace; otherwise a relay does."""

    def __init__(self, folder: Path, lab: Lab | None = None, client: Namespace | None = None):
        self.folder = folder
        self.bin = folder / "bin"
        """Comes first in the PATH of logins."""
        self.home = folder / "home"
        self.private_key = keys.generate_key()
        self._lab, self._client = lab, client
        self._stack = contextlib.ExitStack()
        self._sshd: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self._start()
        except BaseException:
            self._stack.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def _start(self) -> None:
        for directory in (self.bin, self.home):
            directory.mkdir(parents=True, exist_ok=True)
        lab = self._lab or self._stack.enter_context(Lab())
        self.namespace = lab.namespace("source")
        self._path = f"{self.bin}:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
        self._log = self._stack.enter_context((self.folder / "log").open("ab"))
        self._start_first_process()
        self.host_key = self._new_host_key("ecdsa")
        self.authorize(keys.public_key(self.private_key))
        self.configure_sshd()
        self.link: Cable | Relay = (
            Cable(lab.veth(self._client, self.namespace)) if self._client else Relay(self.namespace)
        )
        self._stack.callback(self.link.close)

    def _start_first_process(self) -> None:
        hashed = run(["openssl", "passwd", "-6", "-stdin"], text=PASSWORD).strip()
        unshare = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        first = self.namespace.spawn(
            [*unshare, "bash", "-c", _SETUP, "source", str(self.folder), hashed],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
        )
        self._stack.enter_context(first)
        assert first.stdout is not None
        assert first.stdout.readline() == b"ready\n", (self.folder / "log").read_text()
        self._pid = int(Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text())

    def _new_host_key(self, kind: str) -> str:
        path = self.folder / f"host_{kind}"
        if not path.exists():
            run(["ssh-keygen", "-qt", kind, "-N", "", "-f", str(path)])
        return keys.public_keys_in(path.with_suffix(".pub").read_text())[0]

    def address(self, kind: Kind = "libvirt") -> Address:
        return Address(
            kind=kind,
            host=self.link.host,
            port=self.link.port,
            host_key=self.host_key,
            private_key=self.private_key,
        )

    def authorize(self, line: str) -> None:
        """Add a line to root's authorized_keys."""
        with (self.folder / "authorized_keys").open("a") as file:
            file.write(f"{line.strip()}\n")

    def configure_sshd(self, **more: str) -> None:
        """Start sshd, or start it anew, with *more* settings. Present connections stay."""
        if self._sshd is not None:
            self.run(["sh", "-c", "kill $(cat /run/sshd.pid)"])
            self._sshd.wait()
        # Installing Debian's package would start a server for the whole machine.
        root = (
            Path("/") if shutil.which("/usr/sbin/sshd") else unpacked_from_debian("openssh-server")
        )
        parts = {
            part: root / f"usr/lib/openssh/sshd-{part.lower()}" for part in ("Session", "Auth")
        }
        settings = {
            **{f"Sshd{part}Path": path for part, path in parts.items() if path.exists()},
            "HostKey": self.folder / "host_ecdsa",
            "AuthorizedKeysFile": self.folder / "authorized_keys",
            # OpenSSH's first choice, a post-quantum exchange, takes most of a login's CPU time.
            "KexAlgorithms": "curve25519-sha256",
            "PermitRootLogin": "yes",
            "StrictModes": "no",
            "PidFile": "/run/sshd.pid",
            "SetEnv": f"PATH={self._path} TMPDIR=/run/tmp",
            "Subsystem": "sftp internal-sftp",
            **more,
        }
        config = self.folder / "sshd_config"
        config.write_text("".join(f"{key} {value}\n" for key, value in settings.items()))
        self._sshd = self.spawn([root / "usr/sbin/sshd", "-De", "-f", str(config)])
        wait_until(self._accepts, "sshd", 0.02)

    def _accepts(self) -> bool:
        assert self._sshd is not None
        assert self._sshd.poll() is None, (self.folder / "log").read_text()
        with self.namespace.entered(), socket.socket() as client:
            return client.connect_ex(("127.0.0.1", SSH_PORT)) == 0

    def command(self, argv: Sequence[str | Path]) -> list[str]:
        enter = ["nsenter", "--target", str(self._pid), "--mount", "--net", "--pid"]
        return [*enter, "env", "-i", f"PATH={self._path}", "LC_ALL=C.UTF-8", *map(str, argv)]

    def run(self, argv: Sequence[str | Path], text: str = "") -> str:
        """Run a command on the host, and return its output. Raises LabError."""
        return run(self.command(argv), text=text)

    def spawn(self, argv: Sequence[str | Path]) -> subprocess.Popen[bytes]:
        """Start a command, which ends with the host at the latest. Its output goes to folder/log."""
        return self.namespace.spawn(
            self.command(argv), stdin=subprocess.DEVNULL, stdout=self._log, stderr=self._log
        )

    def path(self, there: str) -> Path:
        """Return the path under which the test reaches a private file of the host."""
        return Path(f"/proc/{self._pid}/root{there}")

    def processes(self, name: str) -> list[int]:
        """Return the host's own pids of the live processes that are called *name*."""
        found = []
        for stat in self.path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                if f"({name}) " in (text := stat.read_text()) and f"({name}) Z" not in text:
                    found.append(int(stat.parent.name))
        return found

    @contextlib.contextmanager
    def replaced(self, program: str, script: str) -> Iterator[None]:
        """Have a shell *script* stand in for a program. In it, $real is the program, if any."""
        path, aside = self.bin / program, self.bin / f"{program}.real"
        real = aside if path.exists() else shutil.which(program)
        if real == aside:
            path.rename(aside)
        path.write_text(f"#!/bin/sh\nreal={real}\n{script}\n")
        path.chmod(0o755)
        try:
            yield
        finally:
            path.unlink()
            if real == aside:
                aside.rename(path)
