"""What the late write of a cut-off QEMU meets on real NFS. See docs/internals/nfs-late-writes.md.

Its name keeps it out of ``make test-lab``, because it needs an NFS server's package. Each case
waits for a lease, so the cases of a test run side by side, each on a host of its own.
"""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from io import FileIO
from pathlib import Path
from typing import NamedTuple, TypeVar

import pytest

from novacron.vm.storage import qcow2
from novacron.vm.storage.directory.disk_locks import is_locked_for_takeover
from tests.lab.guest.bare_qemu import BareQemu
from tests.lab.guest.commands import run
from tests.lab.guest.nfs_switch import LEASE_SECONDS, Host, Switch, open_switch
from tests.waiting import DEADLINE, wait_until

K = TypeVar("K")
T = TypeVar("T")

BLOCK_BYTES = 4096
FIRST, LATE, NEW = 1, 2, 3
"""The byte that fills a block: before the cut, in the write in flight, and after the takeover."""
REFUSED = "write failed: Input/output error"
RECOVER_LOST_LOCKS = Path("/sys/module/nfs/parameters/recover_lost_locks")
_numbers = itertools.count()


def write(byte: int, block: int = 0) -> str:
    """The command that writes a block and flushes it."""
    return f"write -q -f -P {byte} {block * BLOCK_BYTES} {BLOCK_BYTES}"


def side_by_side(cases: Mapping[K, Callable[[], T]]) -> dict[K, T]:
    with ThreadPoolExecutor(len(cases)) as threads:
        started = {name: threads.submit(case) for name, case in cases.items()}
    return {name: future.result() for name, future in started.items()}


class Outcome(NamedTuple):
    response: str
    """What the former QEMU was told; nothing if its request succeeded."""
    block: int
    """The byte that fills the block on the server in the end."""


class Pool:
    """The export, a host that takes over, and ten that can be cut off: even ones on NFS 4.2."""

    def __init__(self, switch: Switch) -> None:
        self.add_host = switch.add_host
        self.server = switch.server
        self.successor = switch.add_host()
        self.hosts = [switch.add_host(f"vers=4.{2 - number % 2}") for number in range(10)]

    def new_disk(self, content: bytes = bytes([FIRST]) * BLOCK_BYTES, format: str = "raw") -> str:
        """Return the name of a new disk, which is in a directory of its own."""
        name = f"vm{next(_numbers)}/disk.{format}"
        path = self.server.directory / name
        path.parent.mkdir()
        path.parent.chmod(0o777)
        path.write_bytes(content)
        path.chmod(0o666)
        return name

    def is_locked(self, disk: str) -> bool:
        return is_locked_for_takeover(self.successor.pool / disk)

    def wait_for_locks(self, disk: str) -> None:
        wait_until(lambda: not self.is_locked(disk), "the end of the locks", every=0.5)

    def take_over(self, disk: str) -> None:
        self.wait_for_locks(disk)
        with (self.successor.pool / disk).open("r+b") as file:
            file.write(bytes([NEW]) * BLOCK_BYTES)

    def block(self, disk: str) -> int:
        [byte] = set((self.server.directory / disk).read_bytes()[:BLOCK_BYTES])
        return byte

    def restart_server(self, grace_seconds: int = LEASE_SECONDS) -> None:
        self.server.stop()
        self.server.start(grace_seconds)

    def late_request(
        self,
        host: Host,
        request: str = write(LATE),
        *,
        meanwhile: Callable[[str], object] | None = None,
        direct: bool = True,
    ) -> Outcome:
        """Freeze a QEMU whose *request* a cut has caught, take its disk over, and end the cut.

        *meanwhile* gets the disk's name, and replaces the takeover.
        """
        disk = self.new_disk()
        with BareQemu(host.pool / disk, direct=direct) as qemu:
            assert qemu.ask(write(FIRST)) == ""
            with host.cut_off():
                qemu.send(request)
                qemu.wait_until_stuck()
                qemu.freeze()
                (meanwhile or self.take_over)(disk)
                assert not qemu.has_stopped()
            qemu.wait_until_stopped()
            qemu.thaw()
            return Outcome(qemu.response(), self.block(disk))


@pytest.fixture(scope="module")
def shared_pool() -> Iterator[Pool]:
    with open_switch() as switch:
        yield Pool(switch)


@pytest.fixture
def pool(shared_pool: Pool) -> Pool:
    shared_pool.server.allow_delegations(allowed=False)
    # The probe waits out an earlier test's grace period, in which the server delegates nothing.
    shared_pool.wait_for_locks(shared_pool.new_disk())
    return shared_pool


def test_a_host_reads_the_servers_lease_from_its_mount(pool: Pool) -> None:
    mounts = Path("/proc/self/mountstats").read_text().split("\ndevice ")
    [mount] = [mount for mount in mounts if f" on {pool.successor.pool} " in mount]
    assert re.findall(r"lease_time=(\d+)", mount) == [str(LEASE_SECONDS)]


def test_a_listing_shows_another_hosts_new_file_at_once_and_a_lookup_does_not(pool: Pool) -> None:
    directory = Path(pool.new_disk()).parent
    seen = pool.hosts[0].pool / directory
    for number in range(20):
        name = f"notice{number}"
        assert name not in os.listdir(seen)
        assert not (seen / name).exists()
        (pool.successor.pool / directory / name).touch()
        assert number or not (seen / name).exists()
        assert name in os.listdir(seen)


def test_a_write_lands_under_its_lock_after_a_cut_shorter_than_the_lease(pool: Pool) -> None:
    def probe(disk: str) -> None:
        assert pool.is_locked(disk)

    assert pool.late_request(pool.hosts[0], meanwhile=probe) == Outcome("", LATE)


def test_no_request_changes_a_disk_once_its_lock_has_ended(pool: Pool) -> None:
    late, hosts = pool.late_request, pool.hosts
    outcomes = side_by_side(
        {
            "4.2": partial(late, hosts[0]),
            "4.1": partial(late, hosts[1]),
            "4.0": partial(late, pool.add_host("vers=4.0")),
            "nconnect": partial(late, pool.add_host("nconnect=4")),
            "local_lock is ignored": partial(late, pool.add_host("local_lock=all")),
            "buffered": partial(late, hosts[2], direct=False),
            "discard": partial(late, hosts[4], f"discard -q 0 {BLOCK_BYTES}"),
            "allocate": partial(late, hosts[6], f"truncate -m falloc {2 * BLOCK_BYTES}"),
            "truncate": partial(late, hosts[8], "truncate 0"),
        }
    )
    assert {outcome.block for outcome in outcomes.values()} == {NEW}, outcomes
    for name, outcome in outcomes.items():
        assert re.search("Input/output error|Bad file descriptor", outcome.response), name


def test_locks_outlast_the_lease_until_another_host_asks_for_one(pool: Pool) -> None:
    def wait_out_lease(host: Host, disk: str) -> None:
        wait_until(lambda: pool.server.is_lease_over(host.name), "the lease's end", every=0.5)
        assert "lock" in pool.server.held_by(host.name, disk)

    def ask_for_another_disk(disk: str) -> None:
        wait_out_lease(asked, disk)
        assert not pool.is_locked(other_disk)

    unasked, asked = pool.hosts[:2]
    other_disk = pool.new_disk()
    with BareQemu(asked.pool / other_disk):
        outcomes = side_by_side(
            {
                "unasked": partial(
                    pool.late_request, unasked, meanwhile=partial(wait_out_lease, unasked)
                ),
                "asked": partial(pool.late_request, asked, meanwhile=ask_for_another_disk),
            }
        )
    assert outcomes == {"unasked": Outcome("", LATE), "asked": Outcome(REFUSED, FIRST)}


def test_a_lost_lock_refuses_all_later_io_but_not_a_new_qemu(pool: Pool) -> None:
    host, disk = pool.hosts[0], pool.new_disk()
    with BareQemu(host.pool / disk) as qemu:
        pool.server.end_lease(host.name)
        assert [qemu.ask(write(LATE)) for _ in range(2)] == [REFUSED] * 2
        assert qemu.ask("read -q 0 512") == "read failed: Input/output error"
    with BareQemu(host.pool / disk) as qemu:
        assert qemu.ask(write(NEW)) == ""


def test_a_late_write_lands_on_nfs_3(pool: Pool) -> None:
    assert pool.late_request(pool.add_host(nfs3=True)) == Outcome("", LATE)


def test_a_late_write_lands_with_recover_lost_locks(pool: Pool) -> None:
    assert RECOVER_LOST_LOCKS.read_text() == "N\n"
    RECOVER_LOST_LOCKS.write_text("Y")
    try:
        assert pool.late_request(pool.hosts[0]) == Outcome("", LATE)
    finally:
        RECOVER_LOST_LOCKS.write_text("N")


def test_the_write_of_a_killed_qemu_lands_and_a_buffered_read_waits_for_it(pool: Pool) -> None:
    def kill_and_read(host: Host) -> tuple[int, int]:
        disk = pool.new_disk()
        with (
            BareQemu(host.pool / disk) as qemu,
            (host.pool / disk).open("rb", 0) as file,
            ThreadPoolExecutor(1) as threads,
        ):
            with host.cut_off():
                qemu.send(write(LATE))
                qemu.wait_until_stuck()
                qemu.kill()
                qemu.wait_until_closing()
                reader = threads.submit(threading.get_native_id).result()
                reading = threads.submit(file.read, 1)
                stack = Path(f"/proc/self/task/{reader}/stack")
                wait_until(lambda: "inode_dio_wait" in stack.read_text(), "the read", every=0.1)
                pool.take_over(disk)
            return reading.result()[0], pool.block(disk)

    hosts = {"4.2": pool.hosts[0], "3": pool.add_host(nfs3=True)}
    outcomes = side_by_side({name: partial(kill_and_read, host) for name, host in hosts.items()})
    assert set(outcomes.values()) == {(LATE, LATE)}, outcomes


def test_a_host_that_returns_in_the_grace_period_keeps_its_locks(pool: Pool) -> None:
    host, disk = pool.hosts[0], pool.new_disk()
    with BareQemu(host.pool / disk) as qemu, ThreadPoolExecutor() as threads:
        with host.cut_off():
            qemu.send(write(LATE))
            qemu.wait_until_stuck()
            pool.restart_server(grace_seconds=3 * LEASE_SECONDS)
            probe = threads.submit(pool.is_locked, disk)
        assert probe.result()
        assert Outcome(qemu.response(), pool.block(disk)) == Outcome("", LATE)


@pytest.mark.parametrize(
    "steps",
    ["restart, take over", "take over, restart", "restart, take over, restart"],
)
def test_a_restart_of_the_server_gives_no_lock_back_after_a_takeover(
    pool: Pool, steps: str
) -> None:
    """After a last restart, the host returns in a grace period that is long enough for it."""
    hosts = [*pool.hosts[:2], pool.add_host("vers=4.0")]
    graces = {"first": LEASE_SECONDS, "last": 4 * LEASE_SECONDS}
    first, last = (
        threading.Barrier(len(hosts), partial(pool.restart_server, seconds), DEADLINE)
        for seconds in graces.values()
    )

    def meanwhile(disk: str) -> None:
        if steps.startswith("restart"):
            first.wait()
        pool.take_over(disk)
        if steps.endswith("restart"):
            last.wait()

    outcomes = side_by_side(
        {host.name: partial(pool.late_request, host, meanwhile=meanwhile) for host in hosts}
    )
    assert set(outcomes.values()) == {Outcome(REFUSED, NEW)}, outcomes


def test_a_delegation_lets_no_late_write_through(pool: Pool) -> None:
    def late_write(host: Host, *, direct: bool) -> tuple[bool, Outcome]:
        held: set[str] = set()

        def meanwhile(disk: str) -> None:
            held.update(pool.server.held_by(host.name, disk))
            pool.take_over(disk)

        outcome = pool.late_request(host, meanwhile=meanwhile, direct=direct)
        return "deleg" in held, outcome

    pool.server.allow_delegations(allowed=True)
    outcomes = side_by_side(
        {
            "direct": partial(late_write, pool.add_host(), direct=True),
            "buffered": partial(late_write, pool.add_host(), direct=False),
            "direct on 4.0": partial(late_write, pool.add_host("vers=4.0"), direct=True),
        }
    )
    assert {outcome for _, outcome in outcomes.values()} == {Outcome(REFUSED, NEW)}, outcomes
    assert not outcomes["direct"][0], "from NFS 4.1 on, O_DIRECT declines a delegation"
    assert outcomes["buffered"][0]


def test_the_probe_sees_a_lock_that_its_host_has_only_cached(pool: Pool) -> None:
    pool.server.allow_delegations(allowed=True)
    host, disk = pool.add_host(), pool.new_disk()

    def request(file: FileIO, command: int, kind: int) -> int:
        packed = qcow2.LOCK_REQUEST.pack(kind, os.SEEK_SET, *qcow2.QEMU_LOCK_BYTES, 0)
        return int(qcow2.LOCK_REQUEST.unpack(fcntl.fcntl(file, command, packed))[0])

    with FileIO(host.pool / disk) as holder, FileIO(pool.successor.pool / disk) as reader:
        request(holder, fcntl.F_OFD_SETLK, fcntl.F_RDLCK)
        assert pool.server.held_by(host.name, disk) == {"open", "deleg"}
        seen = request(reader, fcntl.F_OFD_GETLK, fcntl.F_WRLCK)
        assert seen == fcntl.F_UNLCK, "a reader recalls no delegation"
        assert pool.is_locked(disk)


@dataclass(frozen=True)
class Round:
    confirmed: int
    """How many blocks the former QEMU writes before the cut."""
    in_flight: int
    replies_only: bool
    cut_seconds: float | None
    """Without it, the cut lasts until the new QEMU has written."""

    @classmethod
    def draw(cls, dice: random.Random) -> Round:
        shorter, about_the_lease = dice.uniform(0, 0.5), dice.uniform(0.7, 1.3)
        leases = dice.choice([shorter, about_the_lease, None, None])
        seconds = None if leases is None else leases * LEASE_SECONDS
        return cls(dice.randint(1, 40), dice.randint(1, 4), dice.random() < 0.25, seconds)


@pytest.fixture(scope="module")
def empty_qcow2(tmp_path_factory: pytest.TempPathFactory) -> bytes:
    path = tmp_path_factory.mktemp("image") / "empty.qcow2"
    run("qemu-img", "create", "-f", "qcow2", str(path), "1M")
    return path.read_bytes()


def play(
    pool: Pool,
    host: Host,
    disk: str,
    round: Round,
    once_cut_off: Callable[[], object],
    *,
    fence: bool = True,
) -> list[str]:
    """Fail over in the middle of ordered blocks, and return the confirmed writes that are gone.

    The new QEMU continues after the last confirmed block, as a guest's journal does.
    """
    notice = Path(disk).with_name("notice")
    continued = range(round.confirmed, round.confirmed + round.in_flight + 2)

    def take_over() -> None:
        (pool.successor.pool / notice).touch()
        if fence:
            pool.wait_for_locks(disk)
        new = running.enter_context(BareQemu(pool.successor.pool / disk, locking=fence))
        for block in continued:
            assert new.ask(write(NEW, block)) == ""

    with contextlib.ExitStack() as running, ThreadPoolExecutor() as threads:
        with BareQemu(host.pool / disk) as former:
            for block in range(round.confirmed):
                assert former.ask(write(FIRST, block)) == ""
            with host.cut_off(replies_only=round.replies_only):
                for block in continued[: round.in_flight]:
                    assert former.ask(f"aio_{write(LATE, block)}") == ""
                former.wait_until_stuck()
                former.freeze()
                once_cut_off()
                takeover = threads.submit(take_over)
                if round.cut_seconds is None:
                    takeover.result()
                else:
                    time.sleep(round.cut_seconds)
            directory = host.pool / notice.parent
            wait_until(lambda: notice.name in os.listdir(directory), "the notice", every=0.5)
            former.wait_until_stopped()
        takeover.result()
    expected = dict.fromkeys(range(round.confirmed), FIRST) | dict.fromkeys(continued, NEW)
    with BareQemu(pool.server.directory / disk, locking=False) as reader:
        return [
            f"block {block} of {round}"
            for block, byte in expected.items()
            if reader.ask(f"read -q -P {byte} {block * BLOCK_BYTES} {BLOCK_BYTES}")
        ]


@pytest.mark.parametrize(
    ("seed", "restart", "delegations"), [(1, False, False), (2, True, False), (3, True, True)]
)
def test_ten_takeovers_lose_no_confirmed_write(
    pool: Pool, empty_qcow2: bytes, seed: int, restart: bool, delegations: bool
) -> None:
    pool.server.allow_delegations(allowed=delegations)
    dice = random.Random(seed)
    all_cut_off = threading.Barrier(
        len(pool.hosts), pool.restart_server if restart else None, DEADLINE
    )
    rounds = {}
    for host in pool.hosts:
        disk, round = pool.new_disk(empty_qcow2, "qcow2"), Round.draw(dice)
        once_cut_off = all_cut_off.wait if restart else lambda: None
        rounds[round] = partial(play, pool, host, disk, round, once_cut_off)
    gone = side_by_side(rounds)
    assert list(gone.values()) == [[]] * 10


def test_a_takeover_without_the_fence_loses_a_confirmed_write(
    pool: Pool, empty_qcow2: bytes
) -> None:
    round = Round(confirmed=5, in_flight=1, replies_only=False, cut_seconds=None)
    disk = pool.new_disk(empty_qcow2, "qcow2")
    gone = play(pool, pool.hosts[0], disk, round, lambda: None, fence=False)
    assert gone == [f"block 5 of {round}"]
