"""Hosts on one LAN, with the addresses and paths that the guides print.

Each has its own network, host name and mounts, so it costs no more than its node. Nothing leads out
of the LAN. The node runs as root and without systemd; `tests/host` has really installed hosts.
"""

from __future__ import annotations

import base64
import hmac
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import yaml

from bench.lab.libvirt_host import LibvirtHost
from bench.lab.netns import Lab, run
from novacron.pacing import timeouts
from tests.guides.terminal import Result, Terminal
from tests.integration.fork_server import Fork
from tests.integration.node_process import NEVER_BUSY, PATIENT_BOOT
from tests.waiting import DEADLINE, wait_until

CONFIGURATION = "/etc/novacron/novacron.yaml"
RESTART = "sudo systemctl restart novacron"
PASSWORD = "correct horse battery"
ROUTER = "192.0.2.1"
_MOUNTS = """
hostname "$1"
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/etc /run/etc-work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work overlay /etc
for place in /var/lib /mnt /srv; do mount -t tmpfs -o size=500g,mode=755 tmpfs $place; done
# The checkout may be in one of those places.
[ -d "$PWD" ] || { mkdir -p "$PWD"; mount --no-canonicalize --rbind . "$PWD"; }
mkdir -p /etc/novacron /mnt/team
mount --bind "$2" /mnt/team
sed -i /^novacron/d /etc/passwd /etc/group
echo novacron:x:940:940::/var/lib/novacron:/usr/sbin/nologin >>/etc/passwd
echo novacron:x:940: >>/etc/group
rm -f /etc/resolv.conf /etc/localtime /etc/timezone
echo "nameserver $3" >/etc/resolv.conf
# It is always about noon, so that no nightly schedule runs during a story.
mount --bind "/usr/share/zoneinfo/Etc/GMT$(printf %+d $(($(date -u +%-H) - 12)))" /usr/share/zoneinfo/Europe/Berlin
ln -s /usr/share/zoneinfo/Europe/Berlin /etc/localtime
echo mounted
exec sleep infinity
"""
_ON_ANY_MACHINE = {
    **PATIENT_BOOT,
    **NEVER_BUSY,
    "NOVACRON_BOOT__HEALTH__FAILURES": "100",
    "NOVACRON_API__REQUEST_TIMEOUT": "120",
    "NOVACRON_RESOURCES__MIN_CPUS": "1",
    "NOVACRON_RESOURCES__MIN_MEMORY_BYTES": "0",
    "NOVACRON_RESOURCES__DISK_RESERVE_BYTES": "0",
    "NOVACRON_VM__ACCELERATOR": "tcg",
    "NOVACRON_VM__MEMORY_OVERCOMMIT": "10",
    "NOVACRON_VM__RESERVED_DISK_BYTES": "0",
}


def _totp(shown: str, steps_ahead: int) -> str:
    key = base64.b32decode(re.findall(r"secret=(\w+)", shown)[-1])
    digest = hmac.digest(key, (int(time.time()) // 30 + steps_ahead).to_bytes(8), "sha1")
    return f"{int.from_bytes(digest[digest[-1] & 15 :][:4]) % 2**31 % 10**6:06}"


_ANSWERS: dict[str, Callable[[str], str | None]] = {
    r"[Pp]assword[\w ]*: ": lambda shown: PASSWORD,
    r"User name: ": lambda shown: "ada",
    r"Code for this key.*: ": lambda shown: _totp(shown, 0),
    r"Code from the authenticator app: ": lambda shown: _totp(shown, 1),  # each works once
    r"Paste the token.*:\s+": lambda shown: re.findall(r"nc[jp]_\S+", shown)[-1],
    r"\[y/N\] ": lambda shown: "y",
}


class Host:
    def __init__(self, lan: Lan, name: str, address: str) -> None:
        self.name, self.address, self.home, self.lan = name, address, lan.home, lan
        self._nodes: list[Fork] = []
        self.environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin:/sbin",
            "HOME": str(self.home),
            "TERM": "dumb",
            "NO_COLOR": "1",
            "LANG": "C.UTF-8",
            timeouts.VARIABLE: str(timeouts.FACTOR),
        }
        self.namespace = lan.lab.namespace("host")
        port = f"to-{address.rpartition('.')[2]}"
        lan.router.configure(
            f"link add {port} up master switch type veth peer name eno1 netns {self.namespace.name}"
        )
        self.namespace.configure(
            "link add br0 up type bridge",
            "link set eno1 master br0 up",
            f"address add {address}/24 dev br0",
            f"route add default via {ROUTER}",
        )
        holder = self.namespace.spawn(
            ["unshare", "--uts", "sh", "-ec", _MOUNTS, "sh", name, str(lan.team), ROUTER],
            cwd=Path(__file__).parents[2],
            stdout=subprocess.PIPE,
        )
        with holder.stdout:
            assert holder.stdout.readline(), "cannot mount the host's directories"
        self._pid = holder.pid

    def path(self, name: str) -> Path:
        """The host's file *name*, as the test's process reaches it."""
        return Path(f"/proc/{self._pid}/root{self.home / name}")

    def write(self, name: str, text: str) -> None:
        """Write a file. What a guide shows of the configuration is added to it."""
        if name == CONFIGURATION and self.path(name).exists():
            settings = yaml.safe_load(self.path(name).read_text())
            for section, added in yaml.safe_load(text).items():
                settings[section] = settings.get(section, {}) | added
            text = yaml.safe_dump(settings)
        self.path(name).write_text(text)

    def install(self, **settings: object) -> None:
        # The hosts see each other's processes, and a node knows its QEMUs by their directory.
        suffix = "" if self is self.lan.host() else f"-{self.name}"
        system = {"data_dir": f"/var/lib/novacron{suffix}"}
        self.write(CONFIGURATION, yaml.safe_dump({"system": system, **settings}))
        self.run(f"install -dm710 {system['data_dir']}")
        if suffix:
            self.path("/var/lib/novacron").symlink_to(f"novacron{suffix}")

    def type(self, line: str) -> Result:
        """Run a command line. A node that it starts stays running."""
        if line == RESTART:
            self.stop()
            self.boot()
        elif re.fullmatch(r"novacron boot( --(set|config) \S+)*", line):
            self.boot(line)
        else:
            return self.lan.terminal.run(line, self._pid, self.home, self.environment)
        return Result(0, "")

    def run(self, *lines: str) -> str:
        """Run commands that must succeed, and return the output of the last."""
        for line in lines:
            status, output = self.type(line)
            assert status == 0, f"{line}\n{output}"
        return output

    def wait_for(self, line: str, pattern: str) -> None:
        give_up = time.monotonic() + DEADLINE
        while not re.search(pattern, output := self.type(line).output):
            assert time.monotonic() < give_up, f"`{line}` never printed {pattern}:\n{output}"
            time.sleep(1)

    def stop(self) -> None:
        if self._nodes:
            self._nodes[-1].terminate()
            self._nodes.pop().wait()

    def cut_power(self) -> None:
        """Kill the node with its etcd, launcher and VMs. Only the holder of the mounts stays."""
        listing = ["ip", "netns", "pids", self.namespace.name]
        while pids := set(map(int, run(listing).split())) - {self._pid}:
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._nodes.pop().wait()

    def boot(self, line: str = "novacron boot") -> None:
        folder = Path(tempfile.mkdtemp(prefix=f"{self.name}-", dir=self.home.parent))
        ready, log = folder / "ready", folder / "log"
        with log.open("wb") as output:
            node = Fork(
                ["novacron.boot", *shlex.split(line)[2:], "--ready-file", str(ready)],
                (subprocess.DEVNULL, output, output),
                cwd=self.home,
                env=self.environment | _ON_ANY_MACHINE,
                beside=self._pid,
            )
        self._nodes.append(self.lan.lab.enter(closing(node)))
        wait_until(lambda: ready.exists() or node.poll() is not None, line, every=0.05)
        assert ready.exists(), log.read_text()[-3000:]


class Lan:
    """The operator has the same home directory on all hosts, and all mount /mnt/team."""

    source: LibvirtHost
    """The old hypervisor, in a story that has one."""

    def __init__(self, root: Path, lab: Lab) -> None:
        self.lab, self.terminal = lab, Terminal(self._answer)
        self.answers = dict(_ANSWERS)
        self.home, self.team = root / "home", root / "team"
        for folder in root, self.home, self.team:
            folder.mkdir(exist_ok=True)
            folder.chmod(0o755)  # QEMU runs as another user.
        self.router = lab.namespace("router")
        self.router.configure(
            "link add switch up type bridge", f"address add {ROUTER}/24 dev switch"
        )
        self.hosts: dict[str, Host] = {}

    def _answer(self, shown: str) -> str | None:
        asked = (
            one
            for question, one in self.answers.items()
            if re.search(rf"{question}\Z", shown[-200:])
        )
        return next((answer(shown) for answer in asked), None)

    def add_host(self, name: str) -> Host:
        self.hosts[name] = Host(self, name, f"192.0.2.{10 + len(self.hosts)}")
        return self.hosts[name]

    def host(self, prompt: str = "") -> Host:
        """The first whose name begins with *prompt*."""
        return next(host for name, host in self.hosts.items() if name.startswith(prompt))


@contextmanager
def open_lan() -> Iterator[Lan]:
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="novacron-")))
        yield Lan(root, stack.enter_context(Lab()))
