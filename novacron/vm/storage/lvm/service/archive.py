"""This host's copies of the versions of a group's metadata.

Each is saved as it is read from the device, before any request acts on it. Only root can write them,
so a restore needs no text from the node.
"""

from __future__ import annotations

import contextlib
import gzip
import json
import logging
import re
import zlib
from pathlib import Path

from novacron.durable import make_directory, write_durably
from novacron.pacing import clock
from novacron.record import Record
from novacron.vm.storage.lvm.service import metadata
from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.lvm.service.metadata import Area, Metadata

log = logging.getLogger("novacron.lvm-service")

MAX_VERSIONS = 50
MAX_BYTES = 64 * 1024**2
"""For one group. The newest version stays in any case."""
RETRY_SECONDS = 30.0

_NAME = re.compile(r"(\d{12})-(\d+)-([0-9a-f]{8})\.gz")
_UNREADABLE = (OSError, EOFError, ValueError, TypeError, zlib.error)


class Head(Record):
    """The first line of a file. LVM's text follows."""

    sequence: int
    volumes: int
    device_id: str
    second_area: Area | None


class Entry(Record):
    """A version that this host has read. Its file is empty if there was no room to save it."""

    path: Path
    number: int
    """Rises in the order of reading. The sequence falls if the array goes back to a snapshot."""
    sequence: int
    digest: str

    def head(self) -> Head | None:
        with contextlib.suppress(*_UNREADABLE), gzip.open(self.path) as file:
            return _parse_head(file.readline())
        return None

    def load(self) -> Metadata | None:
        with contextlib.suppress(*_UNREADABLE):
            line, _, text = gzip.decompress(self.path.read_bytes()).partition(b"\n")
            found = metadata.parse(text.decode("latin-1"), self.digest)
            return found._replace(second_area=_parse_head(line).second_area)
        return None

    def saved_at(self) -> float:
        with contextlib.suppress(OSError):
            return self.path.stat().st_mtime
        return 0.0


def _parse_head(line: bytes) -> Head:
    head = Head._read(json.loads(line))
    return head._replace(second_area=Area(*head.second_area) if head.second_area else None)


class Archive:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.failure = ""
        """Why the last version that this run has read is not saved."""
        self._noted: Metadata | None = None
        self._retry_at = 0.0

    def entries(self) -> list[Entry]:
        """Return the versions, the one that was read last first."""
        matches = [(path, _NAME.fullmatch(path.name)) for path in self.directory.glob("*.gz")]
        found = [Entry(path, int(one[1]), int(one[2]), one[3]) for path, one in matches if one]
        return sorted(found, key=lambda entry: -entry.number)

    def last_sequence(self) -> int:
        """Return the sequence of the version that this host has read last, saved or not; or 0."""
        if self._noted is not None:
            return self._noted.sequence
        return next((entry.sequence for entry in self.entries()), 0)

    def last_head(self) -> Head | None:
        return next(filter(None, map(Entry.head, self.entries())), None)

    def note(self, found: Metadata, device: Device) -> None:
        """Save a version that is new. A full disk of the host must not take the pool from its VMs."""
        if found is self._noted and not (self.failure and clock.monotonic() >= self._retry_at):
            return
        self._noted, self._retry_at = found, clock.monotonic() + RETRY_SECONDS
        try:
            self.save(found, device)
            self.failure = ""
        except OSError as exc:
            self.failure = f"{self.directory}: {exc.strerror or exc}"
            log.warning("cannot save the metadata of %s: %s", found.name, self.failure)

    def save(self, found: Metadata, device: Device) -> None:
        """Raises OSError."""
        head = Head(found.sequence, len(found.views), lasting_id(device), found.second_area)
        content = json.dumps(head._asdict()).encode() + b"\n" + found.text.encode("latin-1")
        digest, entries = f"{zlib.crc32(content):08x}", self.entries()
        if entries and (entries[0].sequence, entries[0].digest) == (found.sequence, digest):
            path = entries[0].path
            if entries[0].head() is not None:
                return
        else:
            number = entries[0].number + 1 if entries else 0
            path = self.directory / f"{number:012}-{found.sequence}-{digest}.gz"
        make_directory(self.directory.parent)
        make_directory(self.directory)
        try:
            write_durably(path, gzip.compress(content, 1))
        except OSError:
            # It needs no room, and keeps the version before it from passing for the latest.
            path.touch(0o600)
            raise
        finally:
            self._prune()

    def _prune(self) -> None:
        kept, kept_bytes = 0, 0
        for place, entry in enumerate(self.entries()):
            size_bytes = entry.path.stat().st_size
            kept, kept_bytes = kept + bool(size_bytes), kept_bytes + size_bytes
            if place and (not size_bytes or kept > MAX_VERSIONS or kept_bytes > MAX_BYTES):
                entry.path.unlink()
        for left_by_a_kill in self.directory.glob(".*.tmp"):
            left_by_a_kill.unlink()


def group_last_seen_on(archives: Path, device: Device) -> str | None:
    """Return the UUID of the group that this host has last read from *device*."""
    seen = []
    if device_id := lasting_id(device):
        for directory in archives.glob("*"):
            archive = Archive(directory)
            if (head := archive.last_head()) and head.device_id == device_id:
                seen.append((archive.entries()[0].saved_at(), directory.name))
    return max(seen)[1] if seen else None


def lasting_id(device: Device) -> str:
    """Return what names a device after a boot too, whatever it holds; empty if nothing does."""
    if start := device.attribute("start"):
        whole = lasting_id(device.whole())
        return whole and f"{whole} from sector {start}"
    others = ("dm/uuid", "md/uuid", "serial", "loop/backing_file")
    return device.wwid or next(filter(None, map(device.attribute, others)), "")
