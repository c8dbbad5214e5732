"""The files outside the cluster state in which a Ceph key may rest."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Final

from novacron.data_directory import DataDirectory
from novacron.pacing import clock
from novacron.vm.storage.rbd.saved_pools import FORMER_CONFIG_FILE, SETTINGS_FILE

OPENING_SECONDS: Final = 60.0
"""A younger file with a key belongs to a QEMU that is opening a disk."""


def find_key_files(data: DataDirectory) -> tuple[list[Path], list[Path]]:
    """Return the saved pools, and the configuration files that hold a key. Blocks."""
    vm = data.root / "vm"
    configs = sorted(vm.glob(f"rbd/*/{FORMER_CONFIG_FILE}"))
    for path in sorted(vm.glob("run/*/ceph-*.conf")):
        with contextlib.suppress(FileNotFoundError):
            status = path.lstat()
            if status.st_size and status.st_mtime < clock.wall() - OPENING_SECONDS:
                configs.append(path)
    return sorted(vm.glob(f"rbd/*/{SETTINGS_FILE}")), configs
