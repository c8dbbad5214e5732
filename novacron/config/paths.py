"""Resolves the paths that a configuration names, and its default data directory."""

from __future__ import annotations

import os
from pathlib import Path

from novacron.data_directory import DataDirectory
from novacron.system import locales, rights


def expand_path(path: str) -> str:
    """Expand ``~`` and ``$NAME`` in *path*; unset variables remain."""
    return locales.existing_path(os.path.expanduser(os.path.expandvars(path)))


def resolve_data_directory(configured: str | os.PathLike[str] | None) -> DataDirectory:
    """Return the data directory for the value of ``system.data_dir``."""
    # No shell expands the ~ in a file or in `--set system.data_dir=~/node`.
    root = Path(configured or default_data_dir()).expanduser()
    return DataDirectory(root.absolute())


def default_data_dir() -> str:
    """Return the default data directory: per the FHS for root, per XDG for other users."""
    if rights.caller_uid() == 0:
        return "/var/lib/novacron"
    base = os.environ.get("XDG_DATA_HOME", "")
    # The XDG base directory specification: a relative path is to be ignored.
    if not os.path.isabs(base):
        base = os.path.join(os.path.expanduser("~"), ".local", "share")
    return os.path.join(base, "novacron")
