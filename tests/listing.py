"""Lists files that a running node may be deleting."""

import contextlib
import glob
import shutil
from pathlib import Path


def matching(root: Path, pattern: str) -> list[Path]:
    """Like ``Path.glob``, which in Python 3.11 raises if a directory vanishes meanwhile."""
    names = glob.glob(pattern, root_dir=root, recursive=True, include_hidden=True)
    return [root / name for name in names]


def contents(root: Path, pattern: str) -> list[bytes]:
    """Read the matching files, without those that vanish meanwhile."""
    found = []
    for path in matching(root, pattern):
        with contextlib.suppress(FileNotFoundError):
            found.append(path.read_bytes())
    return found


def copy_data_directory(source: Path, target: Path) -> None:
    """Leave out what a node creates only if it runs long enough: sockets, and its disk reserve."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("*.sock", "reserve"))
