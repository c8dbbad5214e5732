"""Build disk images that contain real files, as an OS image does."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

FILES = Path("/usr/lib/x86_64-linux-gnu")
"""The host's libraries: compression figures are meaningless with synthetic data."""
MIB = 1 << 20


def build_disk(path: Path, mib: int) -> None:
    """Create a compressed qcow2 image at *path* with about *mib* MiB of files."""
    with tempfile.TemporaryDirectory(prefix="disk-", dir=path.parent) as name:
        tree, plain = Path(name) / "tree", Path(name) / "plain"
        tree.mkdir()
        for file in _pick_library_files(mib * MIB):
            shutil.copyfile(file, tree / file.name)
        make = shutil.which("mke2fs") or "/usr/sbin/mke2fs"
        size = f"{mib + mib // 8 + 4}M"
        _run(make, "-q", "-F", "-t", "ext2", "-b", "4096", "-d", str(tree), str(plain), size)
        _run("qemu-img", "convert", "-c", "-f", "raw", "-O", "qcow2", str(plain), str(path))


def _pick_library_files(total_bytes: int) -> Iterator[Path]:
    for file in sorted(FILES.glob("*.so*")):
        if not file.is_symlink() and 4096 <= file.stat().st_size <= total_bytes:
            total_bytes -= file.stat().st_size
            yield file


def _run(*command: str) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
