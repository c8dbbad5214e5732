"""Runs each simulation in a child process, which starts from the same globals and cleans up nothing."""

from __future__ import annotations

import ctypes
import os
import pickle
import signal
import sys
import tempfile
import traceback
import warnings
from pathlib import Path

HASH_SEED = "0"
MEMORY_DIRECTORY = "/dev/shm"
_PR_SET_PDEATHSIG = 1


class SimulationError(Exception):
    """A simulation has failed. The message has the child's traceback."""


def fix_hash_seed():
    """Restart this program with a fixed order of sets of strings, unless it has one."""
    if os.environ.get("PYTHONHASHSEED") != HASH_SEED:
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": HASH_SEED})


class Child:
    """The child's side: its directory in memory, and the two ways to end."""

    def __init__(self, root, pipe):
        self.root, self._pipe = root, pipe

    def finish(self, result):
        self._exit(pickle.dumps((True, result)))

    def fail(self, error, details=""):
        text = "".join(traceback.format_exception(error))
        self._exit(pickle.dumps((False, f"{details}\n{text}".strip())))

    def _exit(self, message):
        with open(self._pipe, "wb") as pipe:
            pipe.write(message)
        sys.stdout.flush()
        sys.stderr.flush()
        os._exit(0)


def run_in_child(function):
    """Call *function* with a :class:`Child` after a fork; return what it passes to ``finish``."""
    sys.stdout.flush()
    sys.stderr.flush()
    with tempfile.TemporaryDirectory(prefix="ncs-", dir=MEMORY_DIRECTORY) as root:
        reader, writer = os.pipe()
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()  # Idle threads of earlier tests hold no lock that the child needs.
        if pid == 0:
            _be_child(function, Child(Path(root), writer))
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
