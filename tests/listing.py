"""Lists files that a running node may be deleting."""

import glob
from pathlib import Path


def matching(root: Path, pattern: str) -> list[Path]:
    """Like ``Path.glob``, which in Python 3.11 raises if a directory vanishes meanwhile."""
    names = glob.glob(pattern, root_dir=root, recursive=True, include_hidden=True)
    return [root / name for name in names]
