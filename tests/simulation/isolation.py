"""Runs each simulation in a child process, which starts from the same globals and cleans up nothing."""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import pickle
import shutil
import signal
import sys
import traceback
import warnings
import zlib
from pathlib import Path

MEMORY_DIRECTORY = "/dev/shm"
_PR_SET_PDEATHSIG = 1


class SimulationError(Exception):
    """A simulation has failed. The message has the child's traceback."""


def fix_hash_seed():
    """Restart this program with a fixed order of sets of strings, unless it has one."""
    if sys.flags.hash_randomization:
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})


class Child:
    """The child's side: its directory in memory, and the two ways to end."""

    def __init__(self, root, pipe):
        self.root, self._pipe = root, pipe

    def finish(self, result):
        self._exit(pickle.dumps((True, result)))

    def fail(self, error, details=""):
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
            [error] = error.exceptions
        text = "".join(traceback.format_exception(error))
        self._exit(pickle.dumps((False, f"{details}\n{text}".strip())))

    def _exit(self, message):
        with open(self._pipe, "wb") as pipe:
            pipe.write(message)
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(0)


@contextlib.contextmanager
def _directory_of(name):
    """Yield an empty directory whose path depends only on *name*, since paths are hashed and sent.

    Runs of the same name take turns. Only if another user has that path does a run get another.
    """
    number = zlib.crc32(name.encode())
    while True:
        path = Path(MEMORY_DIRECTORY, f"ncs-{number:09x}")
        with contextlib.suppress(FileExistsError):
            path.mkdir(mode=0o700)
        with contextlib.suppress(FileNotFoundError):
            if path.lstat().st_uid != os.geteuid():
                number += 1
                continue
            descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            status = os.fstat(descriptor)
            if status.st_uid != os.geteuid():
                raise PermissionError(f"{path} belongs to another user")
            if status.st_nlink and not os.listdir(descriptor):
                break
            if status.st_nlink:
                shutil.rmtree(path)  # A killed run has left it.
            os.close(descriptor)
    try:
        yield path
    finally:
        shutil.rmtree(path)
        os.close(descriptor)


def run_in_child(function, name):
    """Call *function* with a :class:`Child` after a fork; return what it passes to ``finish``."""
    sys.stdout.flush()
    sys.stderr.flush()
    with _directory_of(name) as root:
        reader, writer = os.pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()  # Idle threads of earlier tests hold no lock that the child needs.
        if pid == 0:
            _be_child(function, Child(root, writer))
        os.close(writer)
        try:
            with open(reader, "rb") as pipe:
                message = pipe.read()
        except BaseException:
            os.kill(pid, signal.SIGKILL)
            raise
        finally:
            _, status = os.waitpid(pid, 0)
    if not message:
        code = os.waitstatus_to_exitcode(status)
        raise SimulationError(f"the simulation's process ended with status {code} and no result")
    has_succeeded, result = pickle.loads(message)
    if not has_succeeded:
        raise SimulationError(result)
    return result


def _be_child(function, child):
    try:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        function(child)
    except BaseException as exc:
        child.fail(exc)
    finally:
        os._exit(1)
