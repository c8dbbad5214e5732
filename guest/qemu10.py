"""Debian 13's QEMU 10, for tests and benchmarks on a machine that has another QEMU.

``python -m guest.qemu10 COMMAND…`` runs a command with it first in ``PATH``. The packages are
unpacked with their own C library, never installed.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import shutil
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from guest.build import BUILD_DIR, GuestError, run

MAJOR_VERSION = 10
PROGRAMS = ("qemu-system-x86_64", "qemu-img", "qemu-io", "qemu-nbd", "qemu-storage-daemon")
PACKAGES = ("qemu-system-x86", "qemu-utils", "qemu-block-extra")
SUITE = "trixie"

ROOTS_CACHE = Path("/var/cache/novacron-qemu10")
"""Under root, QEMU runs as another user, who may be unable to enter the checkout."""

_LIBRARIES = "lib/x86_64-linux-gnu"
_KEPT = (_LIBRARIES, "share/qemu", "share/seabios", *(f"bin/{name}" for name in PROGRAMS))
"""The layout of an installation under /opt, which the launcher lets a confined QEMU read."""


def _print_progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def environment(report: Callable[[str], None] = _print_progress) -> dict[str, str]:
    """Return this process's environment, with a ``PATH`` that leads to QEMU 10. Raises GuestError."""
    if all(major_version(name) == MAJOR_VERSION for name in PROGRAMS):
        return dict(os.environ)
    path = os.environ.get("PATH", os.defpath)
    return {**os.environ, "PATH": f"{_unpacked(report) / 'bin'}{os.pathsep}{path}"}


def major_version(program: str = PROGRAMS[0]) -> int | None:
    """Return that of one of QEMU's programs; None if it is not in ``PATH``."""
    if shutil.which(program) is None:
        return None
    found = re.search(r" (\d+)\.\d+", run(program, "--version"))
    return int(found[1]) if found else None


def _unpacked(report: Callable[[str], None]) -> Path:
    cache = ROOTS_CACHE if os.geteuid() == 0 else BUILD_DIR / "qemu10"
    # The programs contain this path, so a moved checkout needs new ones.
    prefix = cache / hashlib.sha256(bytes(cache) + Path(__file__).read_bytes()).hexdigest()[:12]
    if prefix.exists():
        return prefix
    for tool in "mmdebstrap", "patchelf":
        if not shutil.which(tool):
            raise GuestError(f"Fetching QEMU 10 requires {tool}: apt install {tool}")
    cache.mkdir(parents=True, exist_ok=True)
    cache.chmod(0o755)
    with (cache / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # a concurrent fetch may finish first
        if not prefix.exists():
            report(f"Fetching Debian 13's QEMU into {prefix}")
            with tempfile.TemporaryDirectory(prefix="fetch-", dir=cache) as name:
                _assemble(Path(name), prefix).rename(prefix)
    return prefix


def _assemble(scratch: Path, prefix: Path) -> Path:
    """Return a directory in *scratch* whose programs work once it is renamed to *prefix*."""
    whole, tree = scratch / "whole", scratch / "tree"
    # It unpacks all dependencies too, which apt has checked against Debian's keys.
    mode = "root" if os.geteuid() == 0 else "chrootless"
    options = f"--mode={mode}", "--variant=extract", f"--include={','.join(PACKAGES)}"
    run("mmdebstrap", *options, "--skip=chroot/mount", SUITE, str(whole))
    for part in _KEPT:
        (tree / part).parent.mkdir(parents=True, exist_ok=True)
        (whole / "usr" / part).rename(tree / part)
    _relocate(tree, prefix)
    run("chmod", "-R", "a+rX", str(tree))
    return tree


def _relocate(tree: Path, prefix: Path) -> None:
    """Make the programs use only their own files. The launcher passes on no variables."""
    libraries = prefix / _LIBRARIES
    for name in PROGRAMS:
        program = str(tree / "bin" / name)
        run("patchelf", "--set-interpreter", f"{libraries}/ld-linux-x86-64.so.2", program)
        # Unlike a RUNPATH, an RPATH also holds for what the libraries and modules load.
        run("patchelf", "--force-rpath", "--set-rpath", f"{libraries}:{libraries}/ceph", program)
    # Ceph's libraries have a RUNPATH, which would lead them to those of this machine.
    for pattern in "librados.so.*", "librbd.so.*", "ceph/*.so.*":
        for library in (tree / _LIBRARIES).glob(pattern):
            run("patchelf", "--remove-rpath", str(library))
    # QEMU looks for its modules and firmware below this directory, if it exists.
    (tree / "bin/qemu-bundle").mkdir()
    (tree / "bin/qemu-bundle/usr").symlink_to("../..")


def main(command: list[str]) -> int:
    command = command or [PROGRAMS[0], "--version"]
    try:
        os.execvpe(command[0], command, environment())
    except (GuestError, OSError) as exc:
        print(f"guest.qemu10: cannot run {command[0]}: {exc}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
