"""The oracle: every state that each guest's disk has had, from the guests' consoles alone."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import NamedTuple

BLOCK_BYTES, FIRST_BLOCK, BLOCKS = 4096, 8, 1016
DISK_BYTES = (FIRST_BLOCK + BLOCKS) * BLOCK_BYTES
COUNTER_OFFSET = 31 * 512
NUMBERS_PER_WORD = 20
_WORD = 0xFFFFFFFF


class Violation(AssertionError):
    """The product has broken a promise."""


def _next(value: int) -> int:
    value ^= value << 13 & _WORD
    value ^= value >> 17
    return value ^ value << 5 & _WORD


def write_of(identity: int, number: int) -> tuple[int, int]:
    """The block that guest.c writes, and the seed of its content. Some are zeros, and some recur."""
    own = _next(identity ^ number * 0x9E3779B1 & _WORD)
    return FIRST_BLOCK + own % BLOCKS, own if number % 4 else number % 16


def word_of(identity: int, number: int) -> int:
    """What guest.c stores in its TPM."""
    return identity ^ number * 0x9E3779B1 & _WORD


@lru_cache(maxsize=8 * BLOCKS)
def content(seed: int) -> bytes:
    return struct.pack("<1024I", *(seed := _next(seed) for _ in range(1024)))


class State(NamedTuple):
    """A disk at one instant. The states of one VM are ordered by time."""

    boot: int
    """The index of the boot that wrote last, or -1 for the image."""
    writes: int
    """Twice the number on the disk, and one less if the block of that number is still missing."""

    def __str__(self) -> str:
        return f"number {self.writes / 2:g} of boot {self.boot}"


IMAGE = State(-1, 0)


@dataclass
class Boot:
    """A guest's life from its start to its end, through any migrations."""

    vm: History | None
    """None until a test's guest has said whose disk it has."""
    identity: int
    host: str
    found: int
    writer: int
    number: int
    is_test: bool = False
    is_stale: bool = False
    """It has started at a site that had not heard of a promotion."""
    index: int = -1
    origin: State = IMAGE
    blocks: dict[int, int] | None = None
    """The seeds on the disk that it found; None until it has read that."""
    checked: int = -1
    """The last number at which its whole disk was right."""
    shut_down: bool = False
    stamps: dict[int, int] = field(default_factory=dict)
    may_find: frozenset[int] = frozenset({0})
    """The words that its TPM may have at the start; only one, once it has said which."""
    has_read_tpm: bool = False
    stored: int = 0
    """The last number whose word the TPM has confirmed."""

    @property
    def confirmed(self) -> State:
        return State(self.index, 2 * self.number) if self.number > self.found else self.origin

    def blocks_at(self, number: int) -> dict[int, int]:
        assert self.blocks is not None
        writes = (write_of(self.identity, one) for one in range(self.found + 1, number + 1))
        return self.blocks | dict(writes)

    def words(self, first: int, last: int) -> frozenset[int]:
        """All that its TPM had from the end of the number *first* to that of *last*."""
        numbers = range(first - first % NUMBERS_PER_WORD, last + 1, NUMBERS_PER_WORD)
        own = frozenset(word_of(self.identity, one) for one in numbers if one > self.found)
        return own | self.may_find if numbers.start <= self.found else own

    def words_of_copy(self, floor: State, ceiling: State | None = None) -> frozenset[int]:
        """A number is confirmed before its word is stored, so that of *floor* may be missing."""
        first = floor.writes // 2 - 1 if floor.boot == self.index else self.found
        last = ceiling.writes // 2 if ceiling and ceiling.boot == self.index else self.number
        return self.words(first, last)


@dataclass
class History:
    """One VM. The steps say here which of the manual's exceptions apply at the moment."""

    name: str
    boots: list[Boot] = field(default_factory=list)
    current: Boot | None = None
    floor: State = IMAGE
    """The copy, and the replica, were reported to hold at least this."""
    ceiling: State | None = None
    """With ``--at``, the guest had written no more than this by then."""
    may_fail_over: bool = False
    """To its replica, which loses writes."""
    may_lose_host: bool = False
    """With the changes to its TPM that were not yet in the shared pool."""
    lost_site: str = ""
    """The VM is being promoted away from this site, which has not heard of that."""
    may_start_stale: bool = False
    """The lost site may start the VM, because it cannot reach the other."""
    tests: list[Boot] = field(default_factory=list)

    @property
    def running(self) -> Boot:
        assert self.current is not None
        return self.current


class Oracle:
    def __init__(self, image: bytes, sites: Mapping[str, str]) -> None:
        """*sites* has the site of each host."""
        self._image, self._sites = image, sites
        self.vms: dict[str, History] = {}
        """By id. A guest with any other id belongs to a test."""
        self._boots: dict[int, Boot] = {}
        self.checks = self.tpm_checks = 0

    def disk(self, blocks: Mapping[int, int], number: int, writer: int) -> bytearray:
        disk = bytearray(self._image)
        struct.pack_into("<II", disk, COUNTER_OFFSET, number, writer)
        for block, seed in blocks.items():
            disk[block * BLOCK_BYTES : (block + 1) * BLOCK_BYTES] = content(seed)
        return disk

    def hear(self, id: str, host: str, mark: str, identity: int, number: int, value: int) -> None:
        """Take a line of a console, perhaps for the second time, or raise Violation."""
        if mark == "<":
            vm = self.vms.get(id)
            boot = Boot(vm, identity, host, number, value, number, is_test=vm is None)
            self._boots.setdefault(identity, boot)
            return
        boot = self._boots[identity]
        if boot.blocks is None:
            assert (mark, number) == ("=", boot.found), f"a line of {id} on {host} was missed"
            self._begin(boot, value)
        elif mark == "=":
            self._check_disk(boot, host, number, value)
        elif mark == "?":
            self._check_tpm(boot, host, number, value)
        elif mark == "+":
            if value:
                raise Violation(f"wrong TPM: that of {boot.vm.name} on {host} fails: {value:#x}")
            boot.stored = max(boot.stored, number)
        elif mark == ".":
            boot.shut_down = True
        else:
            self._note_write(boot, host, number, value)

    def check_backup(self, vm: History, disk: bytes, tpm: bytes, floor: State) -> None:
        """Raise Violation unless the guest had both, at *floor* or later."""
        number, identity = struct.unpack_from("<II", disk, COUNTER_OFFSET)
        writer, who = self._boots.get(identity), f"the backup of {vm.name}"
        reader = Boot(vm, 0, "", number, identity, number)
        found, _ = self._find_state(reader, writer, zlib.crc32(disk), who)
        if writer is None or writer.is_stale or found < floor:
            raise Violation(f"lost write: {who} has {found}, but was due after {floor}")
        # swtpm does not encrypt what it stores.
        if not any(word.to_bytes(4, "big") in tpm for word in writer.words_of_copy(found)):
            raise Violation(f"wrong TPM: {who} has no word that was stored since {found}")
        self.checks += 1

    def _check_tpm(self, boot: Boot, host: str, number: int, word: int) -> None:
        before = max(number - 1, boot.found)
        if word not in (expected := boot.words(before, before)):
            raise Violation(
                f"wrong TPM: that of {boot.vm.name} on {host} has {word} at {number}, "
                f"and none of {sorted(expected)}"
            )
        if number == boot.found and not boot.has_read_tpm:
            boot.may_find, boot.has_read_tpm = frozenset({word}), True
            self.tpm_checks += 1

    def _begin(self, boot: Boot, checksum: int) -> None:
        writer = self._boots.get(boot.writer)
        vm = boot.vm = boot.vm or (writer.vm if writer else None)
        if vm is None:
            raise Violation(f"wrong disk: a test on {boot.host} has one that no guest has written")
        who = f"{'the test of ' * boot.is_test}{vm.name} on {boot.host}"
        boot.origin, boot.blocks = self._find_state(boot, writer, checksum, who)
        boot.checked = boot.found
        self.checks += 1
        site = self._sites[boot.host]
        if writer:
            ceiling = None if site == vm.lost_site else vm.ceiling
            # A copy's TPM is no older than its disk. That in a shared pool may be, and so may a
            # copy that was taken from there before the next guest wrote.
            is_copy = boot.is_test or site != self._sites[writer.host]
            may_lag = vm.may_lose_host and not (is_copy and writer is vm.current)
            boot.may_find = writer.words_of_copy(vm.floor if may_lag else boot.origin, ceiling)
        if boot.is_test:
            _check_copy(vm, boot.origin, who)
            vm.tests.append(boot)
            return
        boot.index = len(vm.boots)
        vm.boots.append(boot)
        if site == vm.lost_site:
            boot.is_stale = True
            if not vm.may_start_stale:
                raise Violation(f"two writers: {who} has started after its promotion")
            return
        if writer and writer.is_stale:
            raise Violation(f"wrong disk: {who} has the writes of a copy that was given up")
        if last := vm.current:
            last_site = self._sites[last.host]
            is_taken_over = last_site == site and last.host != boot.host
            if (is_taken_over and vm.may_fail_over) or last_site == vm.lost_site:
                _check_copy(vm, boot.origin, who)
            elif boot.origin < last.confirmed or (
                writer is not last and boot.origin != last.origin
            ):
                raise Violation(
                    f"lost write: {who} found {boot.origin}, but had written {last.confirmed}"
                )
            elif not (is_taken_over and vm.may_lose_host):
                boot.may_find = last.words(last.stored, last.number)
        vm.current = boot

    def _find_state(
        self, boot: Boot, writer: Boot | None, checksum: int, who: str
    ) -> tuple[State, dict[int, int]]:
        found, states = boot.found, []
        if (found, boot.writer) == (0, 0):
            states = [(IMAGE, {})]
        elif writer is None or writer.vm is not boot.vm or writer.is_test:
            raise Violation(f"wrong disk: {who} has one that another guest has written")
        elif writer.found < found <= writer.number + 1:
            states = [
                (State(writer.index, 2 * found - missing), writer.blocks_at(found - missing))
                for missing in (0, 1)
            ]
        for state, blocks in states:
            if zlib.crc32(self.disk(blocks, found, boot.writer)) == checksum:
                return state, blocks
        raise Violation(f"wrong disk: {who} found the number {found} in a state that it never had")

    def _check_disk(self, boot: Boot, host: str, number: int, checksum: int) -> None:
        if number <= boot.checked:
            return
        if zlib.crc32(self.disk(boot.blocks_at(number), number, boot.identity)) != checksum:
            raise Violation(f"wrong disk: that of {boot.vm.name} on {host} changed before {number}")
        boot.checked = number
        self.checks += 1

    def _note_write(self, boot: Boot, host: str, number: int, stamp: int) -> None:
        vm = boot.vm
        if number in boot.stamps:
            if boot.stamps[number] != stamp:
                raise Violation(f"two writers: {vm.name} wrote {number} again on {host}")
            return
        if not (boot.is_test or boot is vm.current or self._sites[host] == vm.lost_site):
            raise Violation(
                f"two writers: {vm.name} wrote on {host}, and runs on {vm.running.host}"
            )
        boot.stamps[number] = stamp
        if number > boot.number:
            boot.number, boot.host = number, host


def _check_copy(vm: History, found: State, who: str) -> None:
    if found < vm.floor:
        raise Violation(f"lost write: {who} found {found}, but its copy had {vm.floor}")
    if vm.ceiling and found > vm.ceiling:
        raise Violation(f"too late: {who} found {found}, but was to have at most {vm.ceiling}")
