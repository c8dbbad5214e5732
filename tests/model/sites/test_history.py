"""The oracle accepts the disks that a guest had, and finds the planted ones."""

from __future__ import annotations

import struct
import zlib

import pytest

from tests.model.sites.history import (
    BLOCK_BYTES,
    COUNTER_OFFSET,
    DISK_BYTES,
    History,
    Oracle,
    Violation,
    content,
    word_of,
    write_of,
)

SITES = {"main-1": "main", "main-2": "main", "dr-1": "dr"}


class Guest:
    """Does to a copy of *disk* what guest.c does, and keeps the disk of each number."""

    def __init__(self, oracle: Oracle, host: str, identity: int, disk: bytes, id: str = "db"):
        self._oracle, self._id, self._identity = oracle, id, identity
        self.host, self.disk = host, bytearray(disk)
        self.had: dict[int, bytes] = {}
        self.number, writer = struct.unpack_from("<II", disk, COUNTER_OFFSET)
        self.say("<", writer)
        self.read_disk()

    def say(self, mark: str, value: int) -> None:
        self._oracle.hear(self._id, self.host, mark, self._identity, self.number, value)

    def read_disk(self) -> None:
        self.say("=", zlib.crc32(self.disk))

    def write_counter(self) -> None:
        self.number += 1
        struct.pack_into("<II", self.disk, COUNTER_OFFSET, self.number, self._identity)

    def write(self, count: int = 1) -> Guest:
        for _ in range(count):
            self.write_counter()
            self.disk[self.place(self.number)] = content(write_of(self._identity, self.number)[1])
            self.had[self.number] = bytes(self.disk)
            self.say("#", 0)
        return self

    def place(self, number: int) -> slice:
        block, _ = write_of(self._identity, number)
        return slice(block * BLOCK_BYTES, (block + 1) * BLOCK_BYTES)


@pytest.fixture
def oracle() -> Oracle:
    oracle = Oracle(bytes(DISK_BYTES), SITES)
    oracle.vms |= {name: History(name) for name in ("db", "web")}
    return oracle


@pytest.fixture
def first(oracle: Oracle) -> Guest:
    """It has written 7, and its copy was reported to have 3."""
    guest = Guest(oracle, "main-1", 101, bytes(DISK_BYTES)).write(3)
    oracle.vms["db"].floor = oracle.vms["db"].running.confirmed
    return guest.write(4)


@pytest.fixture
def lost(oracle: Oracle, first: Guest) -> History:
    oracle.vms["db"].lost_site = "main"
    return oracle.vms["db"]


def test_a_switch_there_and_back_keeps_every_write(oracle: Oracle, first: Guest) -> None:
    second = Guest(oracle, "dr-1", 102, first.disk).write(2)
    Guest(oracle, "main-2", 103, second.disk).write().read_disk()
    assert oracle.vms["db"].running.checked == 10


@pytest.mark.parametrize("host", ["dr-1", "main-2"])
def test_a_switch_or_restart_may_not_lose_one_write(
    oracle: Oracle, first: Guest, host: str
) -> None:
    with pytest.raises(Violation, match="lost write"):
        Guest(oracle, host, 102, first.had[6])


def test_a_power_cut_may_come_between_the_counter_and_its_block(
    oracle: Oracle, first: Guest
) -> None:
    first.write_counter()
    Guest(oracle, "main-1", 102, first.disk).write().read_disk()
    assert oracle.vms["db"].running.checked == 9


def test_a_confirmed_block_may_not_be_missing(oracle: Oracle, first: Guest) -> None:
    first.disk[first.place(7)] = bytes(BLOCK_BYTES)
    with pytest.raises(Violation, match="lost write"):
        Guest(oracle, "dr-1", 102, first.disk)


def test_only_a_failover_within_the_site_may_lose_writes(oracle: Oracle, first: Guest) -> None:
    oracle.vms["db"].may_fail_over = True
    second = Guest(oracle, "main-2", 102, first.had[5]).write(2)
    with pytest.raises(Violation, match="lost write"):
        Guest(oracle, "dr-1", 103, second.had[6])


@pytest.mark.parametrize("id", ["db", "its test"])
class TestACopy:
    def test_may_have_any_state_since_its_reported_round(
        self, oracle: Oracle, first: Guest, lost: History, id: str
    ) -> None:
        Guest(oracle, "dr-1", 102, first.had[3], id).write()
        assert [*lost.boots, *lost.tests][-1].found == 3

    def test_may_not_be_older(self, oracle: Oracle, first: Guest, lost: History, id: str) -> None:
        with pytest.raises(Violation, match="lost write"):
            Guest(oracle, "dr-1", 102, first.had[2], id)

    def test_may_not_be_younger_than_asked_for(
        self, oracle: Oracle, first: Guest, lost: History, id: str
    ) -> None:
        lost.ceiling = lost.floor
        with pytest.raises(Violation, match="too late"):
            Guest(oracle, "dr-1", 102, first.had[4], id)

    @pytest.mark.parametrize("plant", ["first bit", "last bit", "missing block", "later block"])
    def test_may_not_differ(
        self, oracle: Oracle, first: Guest, lost: History, id: str, plant: str
    ) -> None:
        disk = bytearray(first.had[5])
        if plant.endswith("bit"):
            disk[0 if plant == "first bit" else -1] ^= 1
        else:
            number, other = (4, 3) if plant == "missing block" else (6, 6)
            disk[first.place(number)] = first.had[other][first.place(number)]
        with pytest.raises(Violation, match="wrong disk"):
            Guest(oracle, "dr-1", 102, disk, id)


@pytest.mark.parametrize("id", ["web", "a test"])
def test_a_vm_may_not_get_another_guests_writes(
    oracle: Oracle, first: Guest, lost: History, id: str
) -> None:
    other = Guest(oracle, "dr-1", 102, bytes(DISK_BYTES) if id == "web" else first.disk, id)
    with pytest.raises(Violation, match="another guest"):
        Guest(oracle, "dr-1", 103, other.write(9).disk)


def test_a_live_migration_may_not_drop_a_block(first: Guest) -> None:
    first.host = "dr-1"
    first.write().read_disk()
    first.disk[first.place(6)] = bytes(BLOCK_BYTES)
    with pytest.raises(Violation, match="wrong disk"):
        first.write().read_disk()


def test_both_ends_of_a_migration_may_not_go_on(first: Guest) -> None:
    first.host = "dr-1"
    first.say("#", 0)  # A line of the console that came along.
    with pytest.raises(Violation, match="two writers"):
        first.say("#", 1)


def test_a_lost_site_may_write_only_until_it_has_heard(
    oracle: Oracle, first: Guest, lost: History
) -> None:
    Guest(oracle, "dr-1", 102, first.had[5]).write()
    first.write()
    lost.lost_site = ""
    with pytest.raises(Violation, match="two writers"):
        first.write()


def test_a_site_that_returns_with_its_link_may_not_start_the_vm(
    oracle: Oracle, first: Guest, lost: History
) -> None:
    Guest(oracle, "dr-1", 102, first.had[5]).write()
    with pytest.raises(Violation, match="two writers"):
        Guest(oracle, "main-1", 103, first.disk)


def test_the_way_back_may_not_end_on_the_old_disk(
    oracle: Oracle, first: Guest, lost: History
) -> None:
    Guest(oracle, "dr-1", 102, first.had[5]).write()
    lost.may_start_stale = True
    stale = Guest(oracle, "main-1", 103, first.disk).write()
    lost.lost_site = ""
    for identity, disk in ((104, first.disk), (105, stale.disk)):
        with pytest.raises(Violation, match=r"lost write|given up"):
            Guest(oracle, "main-1", identity, disk)


@pytest.fixture
def with_tpm(oracle: Oracle) -> Guest:
    """It has written 90 and stored four words, and its copy was reported to have 50."""
    guest = Guest(oracle, "main-1", 101, bytes(DISK_BYTES))
    guest.say("?", 0)
    for _ in range(4):
        guest.write(20).say("+", 0)
    oracle.vms["db"].floor = oracle.vms["db"].running.confirmed._replace(writes=2 * 50)
    return guest.write(10)


@pytest.mark.parametrize(
    ("lost_site", "found", "oldest"), [("", 90, 80), ("main", 50, 40), ("main", 61, 60)]
)
def test_only_a_promotion_may_find_an_older_tpm_and_none_older_than_its_disk(
    oracle: Oracle, with_tpm: Guest, lost_site: str, found: int, oldest: int
) -> None:
    oracle.vms["db"].lost_site = lost_site
    guest = Guest(oracle, "dr-1", 102, with_tpm.had[found])
    for word in (0, word_of(101, oldest - 20), word_of(999, oldest)):
        with pytest.raises(Violation, match="wrong TPM"):
            guest.say("?", word)
    guest.say("?", word_of(101, oldest))


def test_a_running_guest_must_find_its_last_word(with_tpm: Guest) -> None:
    with_tpm.write(10).say("?", word_of(101, 80))
    with pytest.raises(Violation, match="wrong TPM"):
        with_tpm.say("?", word_of(101, 60))


def test_a_backup_must_have_what_was_written_before_it_was_due(
    oracle: Oracle, with_tpm: Guest
) -> None:
    def check(disk: bytes, stored: int) -> None:
        vm = oracle.vms["db"]
        oracle.check_backup(vm, disk, word_of(101, stored).to_bytes(4, "big"), vm.floor)

    check(with_tpm.had[50], 40)
    with pytest.raises(Violation, match="lost write"):
        check(with_tpm.had[49], 40)
    with pytest.raises(Violation, match="wrong disk"):
        check(b"x" + with_tpm.had[50][1:], 40)
    with pytest.raises(Violation, match="wrong TPM"):
        check(with_tpm.had[61], 40)
