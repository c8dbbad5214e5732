"""Temporary network namespaces joined by veth pairs with bandwidth limits.

    with Lab() as lab:
        a, b = lab.namespace("a"), lab.namespace("b")
        path = lab.veth(a, b)
        path.shape(rate_bps=100e6)
        server = b.spawn(["iperf3", "-s"])

Calls block for a few milliseconds at most, so Trio tests may make them directly.
"""

from __future__ import annotations

import contextlib
import ctypes
import itertools
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

_PREFIX = "nclab"
_DIRECTORY = Path("/run/netns")
_TIMEOUT_SECONDS = 120.0
_CLONE_NEWNET = 0x40000000
_NAME = re.compile(rf"{_PREFIX}-(\d+)-(\d+)-\d+-\w+")
_LABEL = re.compile(r"[a-z][a-z0-9_]{0,15}")
_number = itertools.count(1)
_T = TypeVar("_T")
_libc = ctypes.CDLL(None, use_errno=True)


class LabError(Exception):
    """A network lab operation failed."""


def unavailable_reason() -> str | None:
    """Return why this process cannot create a network lab, or None if it can."""
    if os.geteuid() != 0:
        return "network namespaces need root"
    for program, package in (("ip", "iproute2"), ("ss", "iproute2"), ("tc", "iproute2")):
        if shutil.which(program) is None:
            return f"{program} is not installed (Debian: apt-get install {package})"
    if not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        return "/dev/net/tun is missing or not accessible"
    if shutil.which(shlex.split(os.environ.get("CC", "cc"))[0]) is None:
        return "no C compiler found to build the relay (Debian: apt-get install gcc)"
    # Root without CAP_SYS_ADMIN, as in a container.
    probe = subprocess.run(
        ["unshare", "--net", "true"], capture_output=True, text=True, check=False
    )
    return (
        None
        if probe.returncode == 0
        else f"cannot create a network namespace: {probe.stderr.strip()}"
    )


def run(argv: Sequence[str], *, text: str = "", timeout: float = _TIMEOUT_SECONDS) -> str:
    """Run *argv* with *text* as stdin and return its output; raise LabError if it fails."""
    try:
        return subprocess.run(
            argv, input=text, capture_output=True, text=True, timeout=timeout, check=True
        ).stdout
    except subprocess.TimeoutExpired as exc:
        raise LabError(f"{argv[0]} timed out after {timeout:.0f} s: {' '.join(argv)}") from exc
    except subprocess.CalledProcessError as exc:
        what = f"{' '.join(argv)}\n{text}".strip()
        raise LabError(f"{what}\nfailed: {exc.stderr.strip() or exc.returncode}") from exc
    except OSError as exc:
        raise LabError(f"cannot start {argv[0]}: {exc}") from exc


def _start_ticks(pid: int) -> int | None:
    """Return the process's start time in clock ticks since boot, to detect PID reuse."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return int(text.rpartition(")")[2].split()[19])


@dataclass(frozen=True, slots=True)
class Flow:
    """An established TCP connection, seen from the namespace it was listed in."""

    local: tuple[str, int]
    peer: tuple[str, int]


class Namespace:
    """A lab's network namespace, with loopback up and IPv6 off to avoid stray packets."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.path = _DIRECTORY / name
        self._spawned: list[subprocess.Popen[Any]] = []

    def command(self, argv: Sequence[str]) -> list[str]:
        """Return a command that execs *argv* in this namespace, keeping the PID."""
        return ["ip", "netns", "exec", self.name, *argv]

    def run(self, argv: Sequence[str], *, timeout: float = _TIMEOUT_SECONDS) -> str:
        """Run *argv* in this namespace and return its output; raise LabError if it fails."""
        return run(self.command(argv), timeout=timeout)

    def spawn(self, argv: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
        """Start *argv* in this namespace, passing *options* to Popen.

        The lab kills the process and its children on exit; the caller closes any pipes.
        """
        process = subprocess.Popen(self.command(argv), **options)
        self._spawned.append(process)
        return process

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Switch the current thread into this namespace for the block, which must not await.

        Sockets and children created in the block stay in the namespace. Raises LabError on failure.
        """
        # /proc/thread-self: the process's main thread may be in another one.
        home = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)
        try:
            there = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
            try:
                self._setns(there)
            finally:
                os.close(there)
            try:
                yield
            finally:
                self._setns(home)
        finally:
            os.close(home)

    def _setns(self, descriptor: int) -> None:
        if _libc.setns(descriptor, _CLONE_NEWNET) != 0:
            raise LabError(f"{self.name}: setns: {os.strerror(ctypes.get_errno())}")

    def configure(self, *lines: str) -> None:
        """Run each line as an `ip` command in the namespace; raise LabError at the first failure."""
        run(["ip", "-n", self.name, "-batch", "-"], text="\n".join(lines))

    def sysctl(self, values: Mapping[str, str | int]) -> None:
        """Set this namespace's ``net.*`` kernel parameters; raise LabError if one is invalid."""
        with self.entered():
            for key, value in values.items():
                try:
                    Path("/proc/sys", *key.split(".")).write_text(f"{value}\n")
                except OSError as exc:
                    raise LabError(f"{key} = {value}: {exc}") from exc

    def flows(self, state: str = "established") -> list[Flow]:
        """List this namespace's TCP connections in *state* (an `ss` state name)."""
        found = []
        for line in run(["ss", "-N", self.name, "-tnH", "state", state]).splitlines():
            local, peer = (end.rpartition(":") for end in line.split()[2:4])
            found.append(Flow((local[0], int(local[2])), (peer[0], int(peer[2]))))
        return found

    def kill_flow(self, flow: Flow) -> bool:
        """Abort the local end of the TCP connection *flow*; return whether it existed.

        The local end gets ECONNABORTED, the peer a reset. Needs CONFIG_INET_DIAG_DESTROY.
        """
        chosen = "src {}:{} dst {}:{}".format(*flow.local, *flow.peer).split()
        return bool(run(["ss", "-N", self.name, "-K", "-tnH", *chosen]).strip())

    def _remove(self) -> None:
        for process in self._spawned:
            if process.poll() is None:
                process.kill()
        _remove(self.name)
        for process in self._spawned:
            process.wait(_TIMEOUT_SECONDS)


def _remove(name: str) -> None:
    """Kill the processes in namespace *name*, which would keep it alive, and delete it."""
    deadline = time.monotonic() + _TIMEOUT_SECONDS
    while (_DIRECTORY / name).exists():
        # Another process may be removing the same stale namespace.
        with contextlib.suppress(LabError):
            for pid in run(["ip", "netns", "pids", name]).split():
                if int(pid) != os.getpid():
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(int(pid), signal.SIGKILL)
            run(["ip", "netns", "delete", name])
        if time.monotonic() > deadline:
            raise LabError(f"cannot remove network namespace {name}")


def remove_stale_namespaces() -> list[str]:
    """Remove the namespaces left behind by dead processes, and return their names."""
    found = []
    for entry in _DIRECTORY.glob(f"{_PREFIX}-*"):
        match = _NAME.fullmatch(entry.name)
        if match is not None and _start_ticks(int(match[1])) != int(match[2]):
            found.append(entry.name)
            _remove(entry.name)
    return found


@dataclass(frozen=True, slots=True)
class Veth:
    """A veth pair between two namespaces; the device has the same name in both."""

    a: Namespace
    b: Namespace
    device: str
    address_a: str
    address_b: str

    def shape(
        self, rate_bps: float, *, queue_bytes: int = 256 * 1024, burst_bytes: int | None = None
    ) -> None:
        """Limit each direction to *rate_bps* bits per second, with a queue of *queue_bytes*.

        *burst_bytes* may pass unshaped after a pause. It defaults to 4 ms of traffic (the kernel's
        timer resolution), and at least one offloaded TCP segment.
        """
        burst = burst_bytes or max(64 * 1024, int(rate_bps / 8 * 0.004))
        for end in (self.a, self.b):
            self._set_qdisc(end, f"tbf rate {int(rate_bps)}bit burst {burst} limit {queue_bytes}")

    def _set_qdisc(self, end: Namespace, qdisc: str) -> None:
        where = ["qdisc", "replace", "dev", self.device, "root"]
        run(["tc", "-n", end.name, *where, *qdisc.split()])

    def carried_bytes(self) -> int:
        """Return what has crossed it in both directions, with all headers, as the kernel counts."""
        [link] = json.loads(self.a.run(["ip", "-json", "-stats", "link", "show", self.device]))
        return sum(int(link["stats64"][direction]["bytes"]) for direction in ("rx", "tx"))

    def remove_rate_limit(self) -> None:
        for end in (self.a, self.b):
            self._set_qdisc(end, "noqueue")

    def down(self) -> None:
        """Take the link down: both ends lose carrier, and connections are not reset."""
        self.a.configure(f"link set {self.device} down")

    def up(self) -> None:
        self.a.configure(f"link set {self.device} up")


class Lab:
    """A context manager that owns network namespaces and the processes in them.

    Entering removes stale namespaces. Names include this process's PID and start time, so several
    processes can run labs at once. Not thread-safe.
    """

    def __init__(self) -> None:
        self._subnet_numbers = itertools.count()
        self._closing = contextlib.ExitStack()

    def __enter__(self) -> Self:
        if (reason := unavailable_reason()) is not None:
            raise LabError(reason)
        remove_stale_namespaces()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        exc: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Kill the processes in the namespaces and remove the namespaces. Idempotent."""
        self._closing.close()

    def enter(self, context: contextlib.AbstractContextManager[_T]) -> _T:
        """Enter *context*, and exit it before the existing namespaces are removed."""
        return self._closing.enter_context(context)

    def namespace(self, label: str) -> Namespace:
        """Create a network namespace whose name ends in *label*, a lower-case word."""
        if not _LABEL.fullmatch(label):
            raise LabError(f"invalid namespace label {label!r}: expected a short lower-case word")
        pid = os.getpid()
        name = f"{_PREFIX}-{pid}-{_start_ticks(pid)}-{next(_number)}-{label}"
        namespace = Namespace(name)
        self._closing.callback(namespace._remove)
        run(["ip", "netns", "add", name])
        namespace.sysctl(
            {"net.ipv6.conf.all.disable_ipv6": 1, "net.ipv6.conf.default.disable_ipv6": 1}
        )
        namespace.configure("link set lo up")
        return namespace

    def allocate_subnet(self) -> tuple[str, str]:
        """Return two addresses in a /24 subnet not yet used in this lab."""
        number = next(self._subnet_numbers)
        return (f"10.77.{number}.1", f"10.77.{number}.2")

    def veth(self, a: Namespace, b: Namespace, *, mtu: int = 1500) -> Veth:
        """Connect *a* and *b* with a new veth pair on its own subnet."""
        address_a, address_b = self.allocate_subnet()
        device = f"cable{address_a.split('.')[2]}"
        a.configure(
            f"link add {device} mtu {mtu} type veth peer name {device} mtu {mtu} netns {b.name}",
            f"address add {address_a}/24 dev {device}",
            f"link set {device} up",
        )
        b.configure(f"address add {address_b}/24 dev {device}", f"link set {device} up")
        return Veth(a, b, device, address_a, address_b)
