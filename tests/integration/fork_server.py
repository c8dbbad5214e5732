"""Runs ``python -m MODULE`` as a fork of an interpreter that has imported the product already.

The imports are most of what a node or a command costs. The process that asks gets a server at its
first use, which ends with it. A fork takes over the caller's namespaces, umask, limits and CPUs of
that moment. It differs from a new interpreter in what ``sys.modules`` holds, in its parent and its
``/proc/PID/cmdline``, and in sharing the hash seed with the other forks.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import io
import json
import os
import pkgutil
import resource
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from importlib import import_module
from pathlib import Path
from typing import IO, Any, NoReturn

from novacron.pacing import cluster_size, timeouts
from novacron.system.system_calls import pidfd_open

REPOSITORY = Path(__file__).resolve().parents[2]

_READ_AT_START = (timeouts.VARIABLE, cluster_size.VARIABLE, "PYTHON", "LD_", "LANG", "LC_")
"""Beginnings of the variables that come too late for a fork. Other values need another server."""
_APPLIED_BY_FORK = ("PYTHONUNBUFFERED", "PYTHONDONTWRITEBYTECODE")
_PRELOADED = ("orchestration", "vm.storage", "cluster", "environment", "api.operations", "cli")
_NAMESPACES = ("net", "uts", "mnt")
_LIMITS = sorted({value for name, value in vars(resource).items() if name.startswith("RLIMIT_")})
_CLONE_NEWNET = 0x40000000
_MESSAGE_BYTES = 1 << 18
_TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")

Stream = int | IO[bytes]


class Fork:
    """What the tests need of :class:`subprocess.Popen`, for ``python -m`` *arguments*.

    The streams are stdin, stdout and stderr; ``subprocess.DEVNULL`` will do for each. With *beside*,
    the namespaces are those of that process.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        streams: tuple[Stream, Stream, Stream],
        *,
        cwd: Path,
        env: Mapping[str, str],
        beside: int | None = None,
    ) -> None:
        self.args = list(arguments)
        self.returncode: int | None = None
        self._reaping = threading.Lock()
        self._server = _server_for(env)
        request = {
            "arguments": self.args,
            "cwd": str(cwd.absolute()),
            "environment": dict(env),
            "umask": int(Path("/proc/thread-self/status").read_text().split("Umask:")[1][:6], 8),
            "limits": [resource.getrlimit(limit) for limit in _LIMITS],
            "cpus": list(os.sched_getaffinity(0)),
        }
        with ExitStack() as stack:
            nothing = stack.enter_context(open(os.devnull, "r+b", buffering=0))
            files = [nothing if one == subprocess.DEVNULL else one for one in streams]
            for kind in _NAMESPACES:
                path = f"/proc/{beside or 'thread-self'}/ns/{kind}"
                files.append(stack.enter_context(open(path, "rb", buffering=0)))
            descriptors = [one if isinstance(one, int) else one.fileno() for one in files]
            self.pid = self._server.ask(request, descriptors)

    def poll(self) -> int | None:
        with suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        # The server leaves the zombie until it is asked, so the number stays this process's.
        with self._reaping:
            if self.returncode is not None:
                return self.returncode
            descriptor = pidfd_open(self.pid)
        try:
            ended = select.poll()
            ended.register(descriptor, select.POLLIN)
            if not ended.poll(None if timeout is None else 1000 * max(timeout, 0)):
                raise subprocess.TimeoutExpired(self.args, timeout or 0)
        finally:
            os.close(descriptor)
        with self._reaping:
            if self.returncode is None:
                self.returncode = self._server.ask({"reap": self.pid}, [])
            return self.returncode

    def send_signal(self, number: int) -> None:
        with self._reaping:
            if self.returncode is None:
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def close(self) -> None:
        """Kill it if it still runs."""
        self.kill()
        self.wait()


def run_forked(
    arguments: Sequence[str],
    *,
    timeout: float,
    cwd: Path = REPOSITORY,
    env: Mapping[str, str] = os.environ,
    one_stream: bool = False,
) -> subprocess.CompletedProcess[str]:
    """Run ``python -m`` *arguments* to its end. With *one_stream*, stderr goes to stdout."""
    with tempfile.TemporaryFile() as out, tempfile.TemporaryFile() as err:
        streams = (subprocess.DEVNULL, out, out if one_stream else err)
        fork = Fork(arguments, streams, cwd=cwd, env=env)
        try:
            status = fork.wait(timeout)
        finally:
            fork.close()
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(
            arguments, status, out.read().decode(), err.read().decode()
        )


class _Server:
    def __init__(self, variables: Mapping[str, str]) -> None:
        self.owner = os.getpid()
        self.connection, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        inherited = {name: os.environ[name] for name in _APPLIED_BY_FORK if name in os.environ}
        with theirs:
            self.process = subprocess.Popen(
                [sys.executable, "-c", f"from {__name__} import _serve; _serve()"],
                stdin=theirs,
                stdout=subprocess.DEVNULL,
                cwd=REPOSITORY,
                env={**inherited, **variables},
            )
        atexit.register(self._close)

    def ask(self, request: Mapping[str, Any], descriptors: Sequence[int]) -> int:
        """Each answer has a socket of its own, so that neither threads nor a timeout mix them up."""
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with ours:
            with theirs:
                message = json.dumps(request).encode()
                socket.send_fds(self.connection, [message], [theirs.fileno(), *descriptors])
            answer = ours.recv(_MESSAGE_BYTES).decode()
        if not answer.removeprefix("-").isdigit():
            raise ChildProcessError(answer or "the fork server has ended; see standard error")
        return int(answer)

    def _close(self) -> None:
        if self.owner == os.getpid():
            with self.connection:
                self.connection.shutdown(socket.SHUT_RDWR)
            self.process.wait()


_servers: dict[object, _Server] = {}
_starting = threading.Lock()


def _server_for(environment: Mapping[str, str]) -> _Server:
    variables = {
        name: value
        for name, value in environment.items()
        if name.startswith(_READ_AT_START) and name not in _APPLIED_BY_FORK
    }
    cgroup = Path("/proc/thread-self/cgroup").read_text()
    key = (os.getpid(), os.geteuid(), cgroup, *sorted(variables.items()))
    with _starting:
        if key not in _servers:
            _servers[key] = _Server(variables)
        return _servers[key]


def cpu_seconds() -> float:
    """Of the servers and the forks that were waited for, which :func:`os.times` does not have yet."""
    ticks = 0
    for server in list(_servers.values()):
        # Not through Path or open(): a test's patches of those are still in place when it is charged.
        with io.FileIO(f"/proc/{server.process.pid}/stat") as stat:
            ticks += sum(map(int, stat.readall().rpartition(b")")[2].split()[11:15]))
    return ticks / _TICKS_PER_SECOND


def kept() -> tuple[set[int], set[int]]:
    """The children and the descriptors that are meant to stay until this process ends."""
    servers = list(_servers.values())
    return {one.process.pid for one in servers}, {one.connection.fileno() for one in servers}


def preload() -> None:
    """Import what nodes and commands use, and take it out of the sight of the garbage collector."""
    gc.disable()
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")  # as both do
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # A process that forks must have no threads.
    for name in ("novacron.node.process", "novacron.node.run", "novacron.config.validation"):
        import_module(name)
    import_module("novacron.node.composition").component_classes()
    import_module("novacron.http").preload_imports()
    for package in (f"novacron.{name}" for name in _PRELOADED):
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}."):
            if not module.name.endswith("__main__"):
                import_module(module.name)
    import_module("novacron.config").load((), {"api.port": 0, "dwcp.amst.port": 0}, {})
    gc.freeze()
    gc.enable()


def _serve() -> None:
    # Ctrl-C is for the caller, who may still want to stop its nodes.
    on_interrupt = signal.signal(signal.SIGINT, signal.SIG_IGN)
    _leave_network()
    preload()
    connection, forks = socket.socket(fileno=0), set()
    while (received := socket.recv_fds(connection, _MESSAGE_BYTES, 4 + len(_NAMESPACES)))[0]:
        request, (asker, *descriptors) = json.loads(received[0]), received[1]
        if "reap" in request:
            forks.remove(request["reap"])
            status = os.waitstatus_to_exitcode(os.waitpid(request["reap"], 0)[1])
            with suppress(BrokenPipeError):  # The caller was interrupted.
                os.write(asker, b"%d" % status)
        elif pid := os.fork():
            forks.add(pid)
        else:
            connection.detach()
            signal.signal(signal.SIGINT, on_interrupt)
            _become(request, asker, descriptors)
        for descriptor in (asker, *descriptors):
            os.close(descriptor)
    for pid in forks:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
    os._exit(0)  # Taking all those modules apart is work for nothing.


def _leave_network() -> None:
    """The first caller may be in a lab's namespace, and a lab kills all that is in there."""
    with suppress(OSError), open("/proc/self/ns/net", "rb") as own:
        _enter(own.fileno())  # Whoever may not do this has no lab, and could not return.
        ctypes.CDLL(None).unshare(_CLONE_NEWNET)


def _enter(namespace: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(namespace, 0):
        raise OSError(ctypes.get_errno(), f"setns: {os.strerror(ctypes.get_errno())}")


def _become(request: Mapping[str, Any], asker: int, descriptors: Sequence[int]) -> NoReturn:
    status = 1
    try:
        try:
            _take_over(request, descriptors)
        except Exception:
            os.write(asker, traceback.format_exc().encode())
        else:
            os.write(asker, b"%d" % os.getpid())
            os.close(asker)
            status = _run_module(request["arguments"])
    finally:
        os._exit(status)


def _take_over(request: Mapping[str, Any], descriptors: Sequence[int]) -> None:
    for number, descriptor in enumerate(descriptors[:3]):
        os.dup2(descriptor, number)
    for kind, namespace in zip(_NAMESPACES, descriptors[3:], strict=True):
        if not os.path.samestat(os.fstat(namespace), os.stat(f"/proc/self/ns/{kind}")):
            _enter(namespace)
    for descriptor in descriptors:
        os.close(descriptor)
    os.chdir(request["cwd"])
    os.umask(request["umask"])
    for limit, values in zip(_LIMITS, request["limits"], strict=True):
        resource.setrlimit(limit, values)
    os.sched_setaffinity(0, request["cpus"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    sys.path[0] = str(REPOSITORY)
    sys.dont_write_bytecode = bool(os.environ.get("PYTHONDONTWRITEBYTECODE"))
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        # The server's objects remember what kind of file they were made for.
        old = getattr(sys, name)
        unbuffered = bool(number and os.environ.get("PYTHONUNBUFFERED"))
        stream = io.TextIOWrapper(
            open(number, "wb" if number else "rb", 0 if unbuffered else -1, closefd=False),  # noqa: SIM115
            old.encoding,
            old.errors,
            line_buffering=number == 2 or os.isatty(number),
            write_through=unbuffered,
        )
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _run_module(arguments: list[str]) -> int:
    """End as the interpreter does, short of taking the modules apart."""
    sys.argv = arguments
    status = 0
    try:
        runpy.run_module(arguments[0], run_name="__main__")
    except SystemExit as ending:
        status = int(ending.code or 0)
    except BaseException:
        traceback.print_exc()
        status = 1
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    return status
