"""An installed host in a directory, with real users and a real node, and without systemd.

Run as a program, this module is the host: it forks for each command that a line of standard input
asks for, and for each connection to the admin socket, as ``novacron-admin.socket`` would. Each fork
notes every path that it uses with the wrong user's rights.
"""

from __future__ import annotations

import contextlib
import grp
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from novacron.pacing import timeouts
from tests.waiting import DEADLINE

NODE, MEMBER, OUTSIDER = 61001, 61002, 61003
GROUP = "daemon"
"""Stands in for novacron-admin: every system has it."""

_USES_PATH = {"open", "sqlite3.connect", "os.listdir", "os.scandir", "os.mkdir", "os.remove"}
_USES_PATH |= {"os.rename", "os.link", "os.chmod", "os.rmdir", "os.utime", "os.truncate"}
SETTINGS = {
    "api": {"port": 0, "tls": "on"},
    "network": {"port": 0},
    "monitoring": {"port": 0},
    "dwcp": {"amst": {"port": 0}},
}


class Result(NamedTuple):
    status: int
    out: str
    err: str


class Host:
    """The test's side. ``sudo`` is root on behalf of the member."""

    def __init__(self, top: Path) -> None:
        self.top, self.data, self.home = top, top / "data", top / "home"
        self.configuration = top / "novacron.yaml"
        top.chmod(0o755)
        for directory, owner, mode in ((self.data, NODE, 0o710), (self.home, MEMBER, 0o700)):
            directory.mkdir(mode)
            os.chown(directory, owner, owner)
        (top / "novacron.service").touch()
        self.configure()
        self.node: subprocess.Popen[bytes] | None = None
        self._process = subprocess.Popen(
            [sys.executable, "-m", __name__, str(top)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=Path(__file__).parents[3],
        )

    def configure(self, **network: object) -> None:
        """The file is closed to the member, as a careful operator would have it."""
        settings = {**SETTINGS, "network": {"port": 0, **network}}
        self.configuration.write_text(
            json.dumps({**settings, "system": {"data_dir": str(self.data)}})
        )
        os.chown(self.configuration, 0, NODE)
        self.configuration.chmod(0o640)

    def start(self) -> None:
        self.node = boot(self.data, self.configuration, NODE)

    def close(self) -> None:
        if self.node is not None:
            self.node.terminate()
            self.node.wait(DEADLINE)
        self._process.communicate(timeout=DEADLINE)

    def run(self, who: str, *arguments: str, interrupt: bool = False) -> Result:
        """Fails if the command uses a path with the wrong rights. With *interrupt*, it gets a Ctrl-C
        once it has printed something."""
        assert self._process.stdin
        assert self._process.stdout
        print(json.dumps([who, arguments, interrupt]), file=self._process.stdin, flush=True)
        status = int(self._process.stdout.readline())
        out, err, misuse = ((self.top / name).read_text() for name in ("out", "err", "misuse"))
        assert not misuse, (who, arguments, misuse)
        return Result(status, out, err)

    def ok(self, who: str, *arguments: str) -> str:
        result = self.run(who, *arguments)
        assert result.status == 0, (who, arguments, result.err)
        return result.out

    def write(self, name: str, content: bytes) -> Path:
        """A private file in the member's home."""
        path = self.home / name
        path.write_bytes(content)
        path.chmod(0o600)
        os.chown(path, MEMBER, MEMBER)
        return path

    def strangers(self) -> list[Path]:
        """Files in the data directory that are not the node's, and in the home not the member's."""
        places = ((self.data, NODE), (self.home, MEMBER))
        found = []
        for top, owner in places:
            for path in top.rglob("*"):
                with contextlib.suppress(FileNotFoundError):
                    found += [path] if path.lstat().st_uid != owner else []
        return found


def boot(data: Path, configuration: Path, uid: int) -> subprocess.Popen[bytes]:
    ready = data / "ready.json"
    options = ["--config", str(configuration), "--data-dir", str(data), "--ready-file", str(ready)]
    node = subprocess.Popen(
        [sys.executable, "-m", "novacron.boot", *options],
        user=uid,
        group=uid,
        extra_groups=[],
        cwd="/",
        env={
            "PATH": os.environ["PATH"],
            "HOME": str(data),
            timeouts.VARIABLE: str(timeouts.FACTOR),
        },
        stdout=subprocess.DEVNULL,
    )
    deadline = time.monotonic() + DEADLINE
    while not ready.exists():
        if node.poll() is not None or time.monotonic() > deadline:
            node.kill()
            raise AssertionError(f"the node did not become ready: {node.wait()}")
        time.sleep(0.05)
    return node


def _fork(top: Path, misuse: int, work: Callable[[], int]) -> int:
    def watch(event: str, arguments: tuple[Any, ...]) -> None:
        for argument in arguments[:2] if event in _USES_PATH else ():
            if not isinstance(argument, str | Path) or argument in ("r", "w", "x", "a", "r+"):
                continue
            path = Path(str(argument).removeprefix("file:")).absolute()
            # A name without a directory may be relative to a descriptor.
            in_home = path.is_relative_to(top / "home") and "/" in str(argument)
            uid = os.geteuid()
            if (path.is_relative_to(top / "data") and uid == 0) or (in_home and uid == NODE):
                os.write(misuse, f"{event} {path} as {uid}\n".encode())

    if pid := os.fork():
        return pid
    status = 99
    try:
        sys.addaudithook(watch)
        status = work()
    except SystemExit as exit:
        status = int(exit.code or 0)
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(status)


def _command(top: Path, who: str, arguments: list[str]) -> int:
    from novacron.cli import main

    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    for number, name in ((1, "out"), (2, "err")):
        os.dup2(os.open(top / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), number)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    path = os.environ["PATH"]
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(top / ("home" if who == "member" else "no-home")))
    os.chdir(top if who == "outsider" else top / "home")
    if who == "sudo":
        os.environ.update(SUDO_USER="alice", SUDO_UID=str(MEMBER), SUDO_GID=str(MEMBER))
    else:
        uid = MEMBER if who == "member" else OUTSIDER
        os.setgroups([grp.getgrnam(GROUP).gr_gid] if who == "member" else [])
        os.setgid(uid)
        os.setuid(uid)
    return main(arguments)


def _service(connection: socket.socket) -> int:
    from novacron.cli.admin import service

    os.dup2(connection.fileno(), 0)
    return service.main()


def _serve(top: Path) -> None:
    from novacron.system import installation

    installation.ADMIN_GROUP = GROUP
    installation.DATA_DIRECTORY = top / "data"
    installation.CONFIGURATION_FILE = str(top / "novacron.yaml")
    installation.ADMIN_SOCKET = str(top / "admin.socket")
    installation.UNIT_DIRECTORIES = (str(top),)  # type: ignore[assignment]
    # Once, instead of in each of several hundred forks.
    import novacron.cli.admin.service
    import novacron.cli.database.actions
    import novacron.config.layers
    import novacron.config.validation
    import novacron.security.pki.issuer
    from novacron.cli.parser import build_parser

    build_parser()
    novacron.config.load([installation.CONFIGURATION_FILE])
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(installation.ADMIN_SOCKET)
    # Open to all, so that the service's own check of the group is what the tests meet.
    os.chmod(installation.ADMIN_SOCKET, 0o666)
    listener.listen()
    misuse = os.open(top / "misuse", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    for line in sys.stdin:
        who, arguments, interrupt = json.loads(line)
        os.ftruncate(misuse, 0)
        (top / "out").write_text("")
        command = _fork(top, misuse, lambda: _command(top, who, arguments))  # noqa: B023
        services = []
        while not (ended := os.waitpid(command, os.WNOHANG))[0]:
            if select.select([listener], [], [], 0.005)[0]:
                with listener.accept()[0] as connection:
                    services.append(_fork(top, misuse, lambda: _service(connection)))
            if interrupt and (top / "out").stat().st_size:
                os.kill(command, signal.SIGINT)
                interrupt = False
        for service in services:
            os.waitpid(service, 0)
        print(os.waitstatus_to_exitcode(ended[1]), flush=True)


if __name__ == "__main__":
    _serve(Path(sys.argv[1]))
