"""Build ``.guest/judges``: the small guest's initrd, with Debian's fio and stressapptest.

The packages are unpacked with all that they depend on, never installed. The programs keep their own
libraries, apart from those of the guest agent.
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from guest.archive import Archive
from guest.build import BUILD_DIR, GuestError, build, run
from guest.debian import host_debian_suite

PROGRAMS = ("fio", "stressapptest")
"""Each is in the package of its name."""

_HOME = "opt/judges"
_LOADER = "ld-linux-x86-64.so.2"


def build_judges(report: Callable[[str], None]) -> tuple[Path, Path]:
    """Return the paths of the kernel and of the initrd, fetching the programs if needed."""
    kernel, small = build(report)
    folder = BUILD_DIR / "judges"
    folder.mkdir(exist_ok=True)
    programs, initrd, new = folder / "programs", folder / "initrd", folder / "new"
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not programs.exists():
            report(f"Fetching {' and '.join(PROGRAMS)}")
            with tempfile.TemporaryDirectory(prefix="fetch-", dir=folder) as name:
                new.write_bytes(_pack(_fetch(Path(name, "root"))))
            new.replace(programs)
        # The kernel unpacks one archive after the other.
        new.write_bytes(small.read_bytes() + programs.read_bytes())
        new.replace(initrd)
    return kernel, initrd


def _fetch(root: Path) -> Path:
    if not shutil.which("mmdebstrap") or os.geteuid() != 0:
        raise GuestError(
            "Fetching the judges requires root and mmdebstrap: apt install mmdebstrap."
        )
    options = "--variant=extract", f"--include={','.join(PROGRAMS)}", "--skip=chroot/mount"
    run("mmdebstrap", *options, host_debian_suite(), str(root))
    return root


def _pack(root: Path) -> bytes:
    archive = Archive()
    loader = next(root.glob(f"**/x86_64-linux-gnu/{_LOADER}")).relative_to(root)
    for name in PROGRAMS:
        needed = run("chroot", str(root), f"/{loader}", "--list", f"/usr/bin/{name}", path="/sbin")
        for path in (f"usr/bin/{name}", str(loader), *re.findall(r"=> /(\S+)", needed)):
            if (inside := f"{_HOME}/{Path(path).name}") not in archive:
                archive.add_file(inside, _read_below(root, root / path), executable=True)
        start = f'#!/bin/sh\nexec /{_HOME}/{_LOADER} --library-path /{_HOME} /{_HOME}/{name} "$@"\n'
        archive.add_file(f"bin/{name}", start.encode(), executable=True)
    return archive.finish()


def _read_below(root: Path, path: Path) -> bytes:
    """Read a file, and keep an absolute link from leading to this machine's copy."""
    while path.is_symlink():
        target = path.readlink()
        path = root / target.relative_to("/") if target.is_absolute() else path.parent / target
    return path.read_bytes()
