"""The mappings of one group on this host, and their device nodes.

The kernel reuses device numbers. So a node is removed before its mapping, and never leads to
another volume.
"""

from __future__ import annotations

import contextlib
import os
import stat
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path

from novacron.pacing import clock
from novacron.vm.errors import VmConflictError
from novacron.vm.storage.lvm.service import direct_io, locks
from novacron.vm.storage.lvm.service.groups import HostGroup, own_volume
from novacron.vm.storage.lvm.service.mapper import Mapper, Span
from novacron.vm.storage.lvm.service.messages import EXTENT_BYTES
from novacron.vm.storage.lvm.service.metadata import Metadata
from novacron.vm.storage.lvm.service.origins import Origins

IDLE_SECONDS = 60.0
"""How long a mapping that nothing has open stays, so that its user has time to open it."""


class Mappings:
    """Makes nodes in *directory* that only the user *owner* can open."""

    def __init__(self, group: HostGroup, mapper: Mapper, directory: Path, owner: int) -> None:
        self._group = group
        self._mapper = mapper
        self._directory = directory
        self._owner = owner
        self._origins = Origins(group.directory / "origins")
        self._lock = threading.Lock()
        self._last_used: dict[str, float] = {}

    def names(self) -> list[str]:
        return [name for group, name in self._mapper.mapped() if group == self._group.uuid]

    def is_open(self, name: str) -> bool:
        return self._mapper.is_open(self._group.uuid, name)

    def map(self, names: Sequence[str], *, follow: bool = False) -> list[Path]:
        """Make the mappings match the metadata that is on the device now; return their nodes.

        An open mapping of a former device stays as it is unless *follow* is set, because it would
        let a QEMU write again whose VM another host may have taken over.
        """
        self._group.read_whole()
        with self._locked():
            found = self._latest()
            for name in names:
                own_volume(found, name)
            return [self._load(found, name, self._owner, follow=follow) for name in names]

    def left_behind(self, names: Sequence[str]) -> list[str]:
        """Return those of *names* that :meth:`map` has left on a former device."""
        identity = self._group.device().identity
        with self._locked():
            origins = {name: self._origins.get(name) for name in names}
        return [name for name, origin in origins.items() if origin and origin.identity != identity]

    def outdated(self) -> list[str]:
        """Return the open mappings that were not loaded on the group's present device."""
        identity = self._group.device().identity
        with self._locked():
            origins = {name: self._origins.get(name) for name in sorted(self.names())}
        moved = (name for name, one in origins.items() if one is None or one.identity != identity)
        return [name for name in moved if self.is_open(name)]

    def unmap(self, names: Sequence[str] | None) -> list[str]:
        """Remove these mappings, or all; return those that are open."""
        with self._locked():
            existing = set(self.names())
            wanted = existing if names is None else existing.intersection(names)
            return [name for name in sorted(wanted) if not self._remove(name)]

    @contextlib.contextmanager
    def opened_for_wiping(self, name: str) -> Iterator[int]:
        """Open a freed volume. Through a mapping, no mistake can reach another volume's extents."""
        with contextlib.ExitStack() as stack:
            with self._locked():
                found = self._latest()
                own_volume(found, name, or_freed=True)
                path = self._load(found, name, os.geteuid())
                if self.is_open(name):
                    raise VmConflictError(
                        f"cannot wipe the logical volume {name} yet",
                        why="a process on this host still has it open",
                        remedy="wait for that process to end",
                    )
                descriptor = stack.enter_context(direct_io.opened(path, os.O_RDWR))
            yield descriptor

    def sweep(self) -> None:
        """Remove idle mappings, and cut off those whose volume another host has removed."""
        with self._locked():
            names = set(self.names())
            with contextlib.suppress(FileNotFoundError):
                for stray in set(os.listdir(self._directory)) - names:
                    (self._directory / stray).unlink()
            now = clock.monotonic()
            self._last_used = {name: self._last_used.get(name, now) for name in names}
            for name, last_used in list(self._last_used.items()):
                if now - last_used >= IDLE_SECONDS and not self._remove(name):
                    self._last_used[name] = now
            if not self._last_used:
                return
        self._group.read()
        with self._locked():
            for name in set(self.names()) - self._latest().volumes.keys():
                if not self._remove(name):
                    self._mapper.cut_off(self._group.uuid, name)

    def _locked(self) -> contextlib.AbstractContextManager[None]:
        return locks.held(self._lock, "change of a mapping")

    def _latest(self) -> Metadata:
        # Not what the caller has read: that could undo the growth that a later request has mapped.
        return self._group.latest or self._group.read()

    def _load(self, found: Metadata, name: str, owner: int, *, follow: bool = False) -> Path:
        spans = [
            Span(found.offset_of(run.first), run.length * EXTENT_BYTES)
            for run in found.volumes[name].runs or ()
        ]
        device, origin = self._group.device(), self._origins.get(name)
        path = self._directory / name
        if origin is not None and origin.identity != device.identity and self.is_open(name):
            if not origin.is_same_lun(device):
                raise VmConflictError(
                    f"cannot move the open logical volume {name} to {device.shown}",
                    why=f"{device.shown} is not the LUN on which the volume was opened, but a copy",
                    remedy="connect the original LUN; if the copy replaces it, stop the pool's VMs and start them again",
                )
            if not follow:
                return path
        number = self._mapper.load(self._group.uuid, name, device, spans)
        self._origins.save(name, device)
        self._last_used[name] = clock.monotonic()
        with contextlib.suppress(FileNotFoundError):
            node = path.lstat()
            if (node.st_rdev, node.st_uid, node.st_mode) == (number, owner, stat.S_IFBLK | 0o600):
                return path
        for directory in (self._directory.parent, self._directory):
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)
        fresh = path.with_suffix(".new")
        fresh.unlink(missing_ok=True)
        os.mknod(fresh, stat.S_IFBLK | 0o600, number)
        os.chown(fresh, owner, -1)
        return fresh.replace(path)

    def _remove(self, name: str) -> bool:
        if self.is_open(name):
            return False
        (self._directory / name).unlink(missing_ok=True)
        if not self._mapper.remove(self._group.uuid, name):
            return False
        self._last_used.pop(name, None)
        self._origins.forget(name)
        return True
