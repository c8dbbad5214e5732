"""The device on which each mapping was loaded.

A mapping names its device by number. A LUN without multipath gets another number at each new login,
and its mappings then fail until they are loaded again.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import ClassVar

from novacron.durable import make_directory, write_atomically
from novacron.record import Record
from novacron.vm.storage.lvm.service.devices import Device


class ListOutdated(Record):
    """A request for the open mappings that may not lead to the group's present device."""

    kind: ClassVar[str] = "list_outdated"
    repeatable: ClassVar[bool] = True
    group: str


class Remap(Record):
    """A request to load mappings on the group's present device, even if they are open."""

    kind: ClassVar[str] = "remap"
    repeatable: ClassVar[bool] = True
    group: str
    names: list[str]


class Origin(Record):
    name: str
    identity: str
    wwids: list[str]

    @classmethod
    def of(cls, device: Device) -> Origin:
        return cls(device.name, device.identity, sorted(device.wwids))

    def is_same_lun(self, device: Device) -> bool:
        """Return whether *device*, which holds the same group, is this LUN and not a copy of it."""
        if self.identity == device.identity:
            return True
        if self.wwids or device.wwids:
            return not device.wwids.isdisjoint(self.wwids)
        # Without a WWID, only a device that is still there shows that the other is a second one.
        former = Device(device.sysfs.with_name(self.name))
        return former.identity != self.identity or not former.size_bytes


class Origins:
    """They are kept in *directory*, since mappings outlive the service. The caller has a lock."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._known: dict[str, Origin] = {}

    def get(self, name: str) -> Origin | None:
        """Return None for a mapping that release 290191266 has loaded."""
        if name not in self._known:
            try:
                self._known[name] = Origin._read(json.loads((self._directory / name).read_bytes()))
            except FileNotFoundError:
                return None
        return self._known[name]

    def save(self, name: str, device: Device) -> None:
        if (known := self.get(name)) is None or known.identity != device.identity:
            origin = Origin.of(device)
            make_directory(self._directory)
            write_atomically(self._directory / name, json.dumps(origin._asdict()).encode())
            self._known[name] = origin

    def forget(self, name: str) -> None:
        self._known.pop(name, None)
        (self._directory / name).unlink(missing_ok=True)
