"""The SCSI commands for persistent reservations, on one path. SPC-4 defines them."""

from __future__ import annotations

import contextlib
import struct
import time
from typing import Final

from novacron.vm.storage.lvm.service.paths import (
    CHECK_CONDITION,
    GOOD,
    RESERVATION_CONFLICT,
    Reply,
    ScsiPath,
)
from novacron.vm.storage.lvm.service.reservation_messages import (
    IN_TRANSITION,
    REGISTRANTS_ONLY,
    WriteResult,
)

RESERVE_IN, RESERVE_OUT = 0x5E, 0x5F
READ_KEYS, READ_RESERVATION, REPORT_CAPABILITIES = 0, 1, 2
REGISTER, RESERVE, PREEMPT, PREEMPT_AND_ABORT = 0, 1, 4, 5
INQUIRY, READ_CAPACITY, READ, WRITE = 0x12, 0x25, 0x28, 0x2A
IDENTIFICATION_PAGE: Final = 0x83
_DESIGNATORS: Final = {3: "naa", 2: "eui", 8: "name", 1: "t10"}
"""By type, in the order in which udev prefers them."""
NOT_READY, ILLEGAL_REQUEST, UNIT_ATTENTION = 2, 5, 6
STANDBY_CODES: Final = (0x040B, 0x040C)
"""The port is on standby or unavailable, as the passive controller's is."""
TRANSITION_CODES: Final = (0x0401, 0x0407, 0x040A)
"""The LUN is becoming ready, has an operation in progress, or changes its ALUA state."""
NO_SUCH_LUN, TABLE_FULL = 0x2500, 0x5504
"""Both are illegal requests, and neither means that the array lacks the command."""
_CAUSES: Final = {
    NO_SUCH_LUN: "the array does not offer the LUN on this path",
    TABLE_FULL: "the array has no room for another registration; see the runbook san",
}
BUSY_STATUSES: Final = (0x08, 0x28)
BUSY_PAUSE_SECONDS: Final = 0.1
ATTEMPTS: Final = 16
"""Each unit attention fails one command, and an array queues several."""
KEYS_BYTES: Final = 8192
"""The most that mpathpersist asks for, so arrays are known to accept it. It holds 1,023 keys."""
MAX_REPLY_BYTES: Final = 0xFFFF


class CommandError(OSError):
    """The array has rejected a command, other than by a reservation conflict."""

    def __init__(self, reply: Reply) -> None:
        cause = _CAUSES.get(reply.sense_code, "the array rejects the command")
        super().__init__(
            f"{cause} (status {reply.status:#x}, "
            f"sense key {reply.sense_key:#x}, code {reply.sense_code:#06x})"
        )
        self.is_unsupported = reply.sense_key == ILLEGAL_REQUEST and reply.sense_code not in _CAUSES
        self.is_standby = reply.sense_key == NOT_READY and reply.sense_code in STANDBY_CODES


class TransitionError(OSError):
    """The path will take commands again soon, as when one controller takes over from another."""


def _execute(path: ScsiPath, command: bytes, data: bytes = b"", reply_bytes: int = 0) -> Reply:
    """Return a reply that is good or a reservation conflict. Raises OSError."""
    for _ in range(ATTEMPTS):
        reply = path.execute(command, data, reply_bytes)
        if reply.status in (GOOD, RESERVATION_CONFLICT):
            return reply
        if reply.status in BUSY_STATUSES:
            time.sleep(BUSY_PAUSE_SECONDS)
        elif reply.sense_key == NOT_READY and reply.sense_code in TRANSITION_CODES:
            raise TransitionError(IN_TRANSITION)
        elif (reply.status, reply.sense_key) != (CHECK_CONDITION, UNIT_ATTENTION):
            break
    raise CommandError(reply)


def _read(path: ScsiPath, command: bytes, reply_bytes: int, least_bytes: int) -> bytes:
    reply = _execute(path, command, reply_bytes=reply_bytes)
    if reply.status != GOOD:
        raise OSError("another host has reserved the device against reading")
    if len(reply.data) < least_bytes:
        raise OSError("the array's response is incomplete")
    return reply.data


def _query(path: ScsiPath, action: int, reply_bytes: int) -> bytes:
    return _read(path, struct.pack(">BB5xHx", RESERVE_IN, action, reply_bytes), reply_bytes, 8)


def _list(path: ScsiPath, action: int, reply_bytes: int) -> bytes:
    data = _query(path, action, reply_bytes)
    if reply_bytes < 8 + int.from_bytes(data[4:8]):
        # This refusal must not pass for an array without reservations.
        with contextlib.suppress(CommandError):
            data = _query(path, action, MAX_REPLY_BYTES)
    length = int.from_bytes(data[4:8])
    # A key that is cut off would count as gone.
    if len(data) < 8 + length:
        raise OSError("the array's list of registrations is incomplete")
    return data[8 : 8 + length]


def read_wwid(path: ScsiPath) -> str:
    """Return the name that the array gives the LUN now, if any. sysfs has that of the last scan."""
    command = struct.pack(">BBBHx", INQUIRY, 1, IDENTIFICATION_PAGE, 255)
    try:
        page = _read(path, command, 255, 4)
        if (length := min(4 + int.from_bytes(page[2:4]), MAX_REPLY_BYTES)) > 255:
            page = _read(path, command[:3] + struct.pack(">Hx", length), length, 4)
    except CommandError as exc:
        if exc.is_unsupported:
            return ""
        raise
    return parse_wwid(page)


def parse_wwid(page: bytes) -> str:
    """Return the best designator of the LUN itself; those of ports differ between paths."""
    found, rest = [], page[4 : 4 + int.from_bytes(page[2:4])]
    while len(rest) >= 4 and len(rest) >= (end := 4 + rest[3]):
        association, kind, value = rest[1] >> 4 & 3, rest[1] & 0x0F, rest[4:end]
        if association == 0 and kind in _DESIGNATORS and value:
            found.append(([*_DESIGNATORS].index(kind), -len(value), value, _DESIGNATORS[kind]))
        rest = rest[end:]
    if not found:
        return ""
    *_, value, prefix = min(found)
    return f"{prefix}.{value.hex()}"


def read_keys(path: ScsiPath) -> list[int]:
    data = _list(path, READ_KEYS, KEYS_BYTES)
    return [int.from_bytes(data[at : at + 8]) for at in range(0, len(data), 8)]


def read_reservation_type(path: ScsiPath) -> int:
    """Return 0 if the device is not reserved."""
    data = _list(path, READ_RESERVATION, 64)
    return data[13] & 0x0F if len(data) >= 14 else 0


def read_persistence(path: ScsiPath) -> tuple[bool, bool]:
    """Return whether the array can keep registrations through a power loss, and whether it does."""
    try:
        data = _query(path, REPORT_CAPABILITIES, 8)
    except CommandError as exc:
        if exc.is_unsupported:
            return False, False
        raise
    return bool(data[2] & 1), bool(data[3] & 1)


def _change(path: ScsiPath, action: int, key: int, other: int, *, persist: bool = False) -> bool:
    kind = 0 if action == REGISTER else REGISTRANTS_ONLY
    parameters = struct.pack(">QQ4xB3x", key, other, persist)
    command = struct.pack(">BBB2xIx", RESERVE_OUT, action, kind, len(parameters))
    return _execute(path, command, parameters).status == GOOD


def replace_key(path: ScsiPath, old: int, new: int) -> bool:
    """Return False, and change nothing, unless the path has the key *old*. 0 stands for none.

    So unless *old* is 0, this never lets a preempted path write again.
    """
    if not read_persistence(path)[0]:
        return _change(path, REGISTER, old, new)
    try:
        return _change(path, REGISTER, old, new, persist=True)
    except CommandError:
        # An array that fails to save the registration may have made it nevertheless.
        return _change(path, REGISTER, old, new) or _change(path, REGISTER, new, new)


def reserve(path: ScsiPath, key: int) -> bool:
    """Return False if the path lacks *key*, or another one holds the reservation."""
    return _change(path, RESERVE, key, 0)


def preempt(path: ScsiPath, key: int, victim: int) -> bool:
    """Return False if the path lacks *key*, or no path has the key *victim*."""
    try:
        return _change(path, PREEMPT_AND_ABORT, key, victim)
    except CommandError as exc:
        if not exc.is_unsupported:
            raise
    return _change(path, PREEMPT, key, victim)


def rewrite_first_block(path: ScsiPath) -> WriteResult:
    """Write the device's first block with the content that it has."""
    try:
        capacity = _read(path, struct.pack(">B9x", READ_CAPACITY), 8, 8)
        block_bytes = int.from_bytes(capacity[4:8])
        block = _read(path, struct.pack(">B6xHx", READ, 1), block_bytes, max(block_bytes, 1))
        reply = _execute(path, struct.pack(">B6xHx", WRITE, 1), block)
    except CommandError as exc:
        if exc.is_standby:
            return "standby"
        raise
    return "written" if reply.status == GOOD else "refused"
