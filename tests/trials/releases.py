"""Earlier releases from this clone's history, runnable with the libraries of this environment."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

from tests.host.builds import cached, run
from tests.host.manual import CHECKOUT
from tests.prerequisites import unavailable

_EXTENSION_SOURCES = (
    "native",
    *(f":!native/{other}" for other in ("launcher", "loads", "loopback_guard", "tests", "fuzz")),
)
_UNTAGGED = "if found is None:"
_SPARING = (
    'if found is None or os.readlink(f"/proc/{pid}/ns/pid") != os.readlink("/proc/self/ns/pid"):'
)
_SYSTEM_CALLS = """
import os as _os, signal as _signal

def _system_call(*arguments):
    import ctypes

    result = ctypes.CDLL(None, use_errno=True).syscall(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), _os.strerror(ctypes.get_errno()))
    return result

vars(_os).setdefault("MFD_CLOEXEC", 1)
vars(_os).setdefault("memfd_create", lambda name, flags=1: _system_call(319, name.encode(), flags))
vars(_os).setdefault("pidfd_open", lambda pid, flags=0: _system_call(434, pid, flags))
vars(_signal).setdefault("pidfd_send_signal", lambda fd, sig: _system_call(424, fd, int(sig), None, 0))
"""
"""Portable builds of Python lack these functions, on which the releases up to 0.2.0 rely."""
_ANNOTATIONS = (
    'own.get("__annotations__", {})',
    'own.get("__annotate_func__", lambda _: own.get("__annotations__", {}))(1)',
)
"""From Python 3.14 on, a class body holds a function in place of its annotations."""


def require_commit(commit: str) -> None:
    if not _git_succeeds("cat-file", "-e", f"{commit}^{{commit}}"):
        unavailable(f"this clone lacks the commit {commit[:8]}: run `git fetch --unshallow`")


def runnable_release(commit: str) -> Path:
    """The directory in which ``python -m novacron`` is *commit*. It is built once."""
    require_commit(commit)

    def build(directory: Path) -> None:
        run("sh", "-c", 'git archive "$0" | tar -x -C "$1"', commit, directory, cwd=CHECKOUT)
        spare_other_tests(directory)
        with (directory / "novacron/__init__.py").open("a") as package:
            package.write(_SYSTEM_CALLS)
        for record in directory.glob("novacron/record.py"):
            record.write_text(record.read_text().replace(*_ANNOTATIONS))
        if _git_succeeds("diff", "--quiet", commit, "--", *_EXTENSION_SOURCES):
            # The extension takes most of a build.
            extension = "novacron/_native/_nc.abi3.so"
            shutil.copy(CHECKOUT / extension, directory / extension)
            sources = sorted(directory.glob("native/launcher/*.c"))
            run("cc", "-std=gnu11", "-o", directory / "novacron/vm/novacron-launcher", *sources)
        else:
            run(sys.executable, "setup.py", "-q", "build_ext", "--inplace", cwd=directory)
        run(sys.executable, "-m", "compileall", "-q", "novacron", cwd=directory)

    return cached(
        f"runnable-{commit[:8]}",
        f"{commit} {sys.version} {_SPARING} {_SYSTEM_CALLS} {_ANNOTATIONS}",
        build,
    )


def spare_other_tests(release: Path) -> None:
    """Keep the nodes of *release* from killing the qemu-img of tests that run beside them.

    Before 386c24fd, a booting node took every qemu-img in another PID namespace for an orphan.
    """
    [file] = release.glob("novacron/vm/**/qemu_img.py")
    file.write_text(file.read_text().replace(_UNTAGGED, _SPARING))


def _git_succeeds(*arguments: str) -> bool:
    return not subprocess.run(["git", *arguments], cwd=CHECKOUT, capture_output=True).returncode
