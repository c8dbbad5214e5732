"""A stand-in for an array's persistent reservations, which takes SCSI commands as SPC-4 has them.

It decides whether a write would be accepted, but loop devices do not ask it.
tests/lab/guest/san_reservations.py runs the same requests against the kernel's target.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import struct
from dataclasses import asdict, dataclass, field
from pathlib import Path

from novacron.vm.storage.lvm.service.paths import Paths, Reply

CONFLICT = Reply(0x18)
UNSUPPORTED = Reply(2, 5, 0x2400)
BLOCK = bytes(range(256)) * 2


@dataclass
class Target:
    """One LUN. A *nexus* is one session of one path."""

    keys: dict[str, int] = field(default_factory=dict)
    holder: str = ""
    kind: int = 0
    is_persistent: bool = False
    attentions: list[str] = field(default_factory=list)
    sessions: dict[str, int] = field(default_factory=dict)
    """By path: how often it has logged in again."""
    down: list[str] = field(default_factory=list)
    standby: list[str] = field(default_factory=list)
    unmapped: list[str] = field(default_factory=list)
    max_keys: int = 4096
    paths_per_host: int = 2
    has_reservations: bool = True
    can_persist: bool = True
    can_abort: bool = True
    enforces: bool = True
    can_reserve: bool = True
    wwid: str = "60014050000000000000000000000001"
    lacking: list[str] = field(default_factory=list)
    """The paths that offer no reservations."""
    transitions: dict[str, int] = field(default_factory=dict)
    """By path: how many more commands it refuses because its ALUA state changes."""
    max_reply_bytes: int = 8192
    paths_per_nexus: int = 1
    """More than one for an array that registers all of its ports, or a whole host, at once."""

    def nexus(self, path):
        if self.paths_per_nexus > 1:
            host, _, number = path.rpartition("p")
            return f"{host}p{int(number) // self.paths_per_nexus}"
        return f"{path}#{self.sessions.get(path, 0)}"

    def log_in_again(self, path):
        self.sessions[path] = self.sessions.get(path, 0) + 1

    def lose_power(self):
        if not self.is_persistent:
            self.keys, self.holder, self.kind = {}, "", 0

    def accepts_write(self, path):
        return not (self.enforces and self.holder) or self.nexus(path) in self.keys

    def paths_of(self, host):
        return [f"{host}p{number}" for number in range(self.paths_per_host)]

    def may_write(self, host):
        return [self.accepts_write(path) for path in self.paths_of(host)]

    def execute(self, path, command, data):
        if path in self.down:
            raise OSError("the array does not respond")
        if path in self.unmapped:
            return Reply(2, 5, 0x2500)
        if command[0] == 0x12:
            return Reply(data=self._identify(path)[: int.from_bytes(command[3:5])])
        if self.transitions.get(path):
            self.transitions[path] -= 1
            return Reply(2, 2, 0x040A)
        if (nexus := self.nexus(path)) in self.attentions:
            self.attentions.remove(nexus)
            return Reply(2, 6, 0x2A05)
        if command[0] in (0x5E, 0x5F) and (path in self.lacking or not self.has_reservations):
            return Reply(2, 5, 0x2000)
        if command[0] == 0x5E:
            if int.from_bytes(command[7:9]) > self.max_reply_bytes:
                return UNSUPPORTED
            return Reply(data=self._report(command[1])[: int.from_bytes(command[7:9])])
        if command[0] == 0x5F:
            assert int.from_bytes(command[5:9]) == len(data) == 24
            key, other = struct.unpack_from(">QQ", data)
            if self.keys.get(nexus, 0) != key or (command[1] and not key):
                return CONFLICT
            return self._change(nexus, command[1], command[2], other, bool(data[20] & 1))
        if path in self.standby:
            return Reply(2, 2, 0x040B)
        if command[0] == 0x2A:
            assert (command[2:6], command[7:9], data) == (bytes(4), b"\0\1", BLOCK)
            return Reply() if self.accepts_write(path) else CONFLICT
        return Reply(data={0x25: struct.pack(">II", 2**20, len(BLOCK)), 0x28: BLOCK}[command[0]])

    def _identify(self, path):
        port = bytes([1, 0x13, 0, 8]) + path.encode().ljust(8)[-8:]
        body = port + bytes([1, 3, 0, 16]) + bytes.fromhex(self.wwid)
        return struct.pack(">xBH", 0x83, len(body)) + body

    def _report(self, action):
        if action == 2:
            return bytes([0, 8, self.can_persist, 0x80 | self.is_persistent, 0x20, 0, 0, 0])
        body = b"".join(key.to_bytes(8) for key in self.keys.values())
        if action == 1:
            body = struct.pack(">Q5xB2x", self.keys[self.holder], self.kind) if self.holder else b""
        return struct.pack(">II", 0, len(body)) + body

    def _change(self, nexus, action, kind, other, persist):
        if (persist and not self.can_persist) or (action == 5 and not self.can_abort):
            return UNSUPPORTED
        if action == 0:
            if other and nexus not in self.keys and len(self.keys) >= self.max_keys:
                return Reply(2, 5, 0x5504)
            self.is_persistent = persist
            self.keys[nexus] = other
            if not other:
                del self.keys[nexus]
                if self.holder == nexus:
                    self.holder, self.kind = "", 0
        elif action == 1:
            if not self.can_reserve:
                return UNSUPPORTED
            if self.holder not in ("", nexus):
                return CONFLICT
            self.holder, self.kind = nexus, kind
        else:
            assert action in (4, 5)
            if not (victims := [one for one, key in self.keys.items() if key == other]):
                return CONFLICT
            if self.holder in victims:
                self.holder, self.kind = nexus, kind
            for victim in victims:
                del self.keys[victim]
                self.attentions.append(victim)
        return Reply()


class StandInPath:
    """*open_target* returns a context that yields the target."""

    def __init__(self, name, open_target):
        self.name, self._open_target = name, open_target

    def is_scsi(self):
        return True

    def fault(self):
        return ""

    def session(self):
        with self._open_target() as target:
            return target.nexus(self.name)

    def execute(self, command, data=b"", reply_bytes=0):
        with self._open_target() as target:
            return target.execute(self.name, command, data)


def paths_to(target, host):
    return [
        StandInPath(one, lambda: contextlib.nullcontext(target)) for one in target.paths_of(host)
    ]


@contextlib.contextmanager
def target_of(san_directory: Path):
    """Yield the target that the services of a ``San`` share, and save its changes.

    A host's name is that of its directory.
    """
    with (san_directory / "reservations.json").open("a+") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        before = json.loads(file.read() or "{}")
        target = Target(**json.loads(json.dumps(before)))
        yield target
        if asdict(target) != before:
            file.truncate(0)
            json.dump(asdict(target), file)


class _StandInPaths:
    def __init__(self, directory):
        self._directory = directory

    def of(self, device):
        san = self._directory.parent
        with target_of(san) as target:
            names = target.paths_of(self._directory.name)
        return [StandInPath(name, lambda: target_of(san)) for name in names]


def install(host):
    """For ``San.add_host``."""
    places = (host.directory, *host.directory.parents)
    host.parts[Paths] = _StandInPaths(next(one for one in places if (one / "lun").exists()))
