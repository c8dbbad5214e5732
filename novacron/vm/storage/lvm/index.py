"""Finds volumes by name among a group's logical volumes (LVs). Pure.

An LV's own name is opaque and never reused. Its tags say what it is, so that one commit of LVM's
metadata publishes, renames or replaces any number of volumes.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping
from typing import Final, Literal

from novacron.pacing import clock
from novacron.vm.storage.lvm.service.messages import Volume as Lv

NAME, LAYOUT, CREATED, MOVED = "name", "layout", "created", "moved"
Layout = Literal["qcow2", "file", "slots", "marker"]
"""A disk; other bytes behind a header (``stored_files``); ``slots``; or nothing."""

HOSTS: Final = "hosts"
RECORDS: Final = "records"
UNFINISHED: Final = "incoming"
"""As ``incoming/NODE/TOKEN``, the volumes that a node is still filling."""
DIRECTORY_MARKER: Final = ".directory"


def new_tags(name: str, layout: Layout) -> dict[str, str]:
    return {NAME: name, LAYOUT: layout, CREATED: f"{clock.wall():.3f}"}


def name_of(lv: Lv) -> str:
    """Return the name of an LV's volume; empty if it is freed, or was made by somebody else."""
    return lv.tags.get(NAME, "") if lv.wiper is None else ""


def is_disk(lv: Lv) -> bool:
    return lv.tags.get(LAYOUT) == "qcow2"


def time_of(lv: Lv, tag: str) -> float:
    try:
        return float(lv.tags.get(tag, "0"))
    except ValueError:
        return 0.0


def vm_of(lv: Lv) -> str:
    """Return the id of the VM that has this volume, also in the trash; empty for others."""
    match name_of(lv).split("/"):
        case ["machines", id, _] | ["trash", _, "machines", id, _]:
            return id
        case ["trash", folder, _] if "." in folder:
            return folder.partition(".")[0]
    return ""


class Index:
    """One state of a group's metadata."""

    def __init__(self, lvs: Mapping[str, Lv]) -> None:
        self.lvs = lvs
        self.volumes: dict[str, Lv] = {}
        self.freed: list[Lv] = []
        self._directories: dict[str, dict[str, Lv]] = {}
        for lv in lvs.values():
            if lv.wiper is not None:
                self.freed.append(lv)
            elif name := lv.tags.get(NAME):
                self.volumes[name] = lv
                self._directories.setdefault(name.rpartition("/")[0], {})[name] = lv

    def directory(self, path: str) -> Mapping[str, Lv]:
        """Return the volumes directly in *path*, by name."""
        return self._directories.get(path, {})

    def disks(self, path: str) -> dict[str, Lv]:
        found = self.directory(path)
        return {
            name: found[name]
            for name in sorted(found)
            if is_disk(found[name]) and name.endswith(".qcow2")
        }

    def below(self, path: str) -> dict[str, Lv]:
        """Return the volume *path*, or all volumes below the directory *path*."""
        found = {path: self.volumes[path]} if path in self.volumes else {}
        for directory, volumes in self._directories.items():
            if f"{directory}/".startswith(f"{path}/"):
                found |= volumes
        return found

    def subdirectories(self, path: str) -> list[str]:
        return sorted(one for one in self._directories if posixpath.dirname(one) == path)
