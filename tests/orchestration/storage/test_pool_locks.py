"""The probe of file locks names the hosts on which they stop nobody, and leaves nothing behind.

The locks are the kernel's, and an overlay mount has local ones. Errors and hangs are injected.
"""

import errno
import fcntl
import os
import threading
from collections import Counter
from contextlib import ExitStack

import pytest
import trio

from novacron.config.schema import VmSettings
from novacron.data_directory import DataDirectory
from novacron.errors import NetworkError
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.storage import pool_locks
from novacron.orchestration.storage.pool_locks import PoolLocks
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.storage import lock_probe, pool_identity
from novacron.vm.storage.pool import Pool, ensure_writable_pool_directories
from novacron.vm.storage.pools import Pools
from tests.orchestration.qemu_host import until
from tests.orchestration.twins import Switchboard
from tests.prerequisites import overlay
from tests.waiting import DEADLINE


class Hosts:
    """Nodes that each reach one directory by a path of their own. The first runs the probe."""

    def __init__(self, root, mounts, monkeypatch):
        self._root, self._mounts, self._monkeypatch = root, mounts, monkeypatch
        self.board, self.pools, self._locks = Switchboard(), {}, []
        self.calls = Counter()
        self.board.passing = lambda *place: self.calls.update([place])
        self.shared = Pool("nfs", root / "nfs")
        self.shared.path.mkdir()
        pool_identity.create_identity(self.shared.path)
        ensure_writable_pool_directories(self.shared)

    def start(self, names, local=""):
        for name in names:
            (home := self._root / name).mkdir()
            if name in local:
                path = self._mounts.enter_context(overlay(self.shared.path, home))
            else:
                (path := home / "mount").symlink_to(self.shared.path)
            self.pools[name] = pools = Pools(VmSettings(), DataDirectory(home))
            pools.add(Pool("nfs", path, shared=True, node=name))
            line = self.board.node(name)
            self._locks.append(locks := PoolLocks(pools, line, Node(name, name)))
            line.methods |= locks.handlers

    def before_locking(self, names, action):
        """Call *action* with the command before each request for a lock on these hosts."""
        request = lock_probe._request

        def intercepted(file, command, *arguments):
            if file.name.relative_to(self._root).parts[0] in names:
                action(command)
            return request(file, command, *arguments)

        self._monkeypatch.setattr(lock_probe, "_request", intercepted)

    async def probe(self, unreachable=None):
        """Return the results in the order of the names, and keep the warnings."""
        report = await self._locks[0].probe("nfs", unreachable)
        self.warnings = report.warnings("nfs", "/mnt/our team")
        return [one["result"] for one in report.results]

    def probe_files(self):
        return list(self.shared.incoming.iterdir())


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    with ExitStack() as mounts:
        yield (hosts := Hosts(tmp_path, mounts, monkeypatch))
    assert not hosts.probe_files()


def failing(number):
    def fail(command):
        raise OSError(number, os.strerror(number))

    return fail


async def test_fifty_hosts_that_share_their_locks_pass_with_two_calls_each(hosts):
    hosts.start([f"n{number}" for number in range(50)], local=())
    assert await hosts.probe() == ["passed"] * 50
    assert hosts.warnings == []
    assert hosts.calls["pool.try_lock", "request"] == 2 * 49
    assert hosts.calls["pool.hold_lock", "request"] == 0


@pytest.mark.parametrize("wrong", ["a", "b", "d", "ab", "ac"])
async def test_only_the_hosts_with_local_locks_are_named(hosts, wrong):
    hosts.start("abcd", local=wrong)
    assert await hosts.probe() == ["local" if name in wrong else "passed" for name in "abcd"]
    [warning] = hosts.warnings
    assert f"only local on {', '.join(wrong)}:" in warning
    for words in (
        "vm recover",
        "nolock",
        "local_lock=none",
        "pool add nfs --shared '/mnt/our team'",
    ):
        assert words in warning


@pytest.mark.parametrize(
    ("names", "wrong", "remote_rounds"), [("ab", "a", 0), ("ab", "b", 0), ("abcdef", "abcdef", 2)]
)
async def test_all_hosts_are_named_if_no_lock_stops_anybody(hosts, names, wrong, remote_rounds):
    hosts.start(names, local=wrong)
    assert await hosts.probe() == ["local"] * len(names)
    assert f"some or all of {', '.join(names)}:" in hosts.warnings[0]
    assert hosts.calls["pool.hold_lock", "request"] == remote_rounds


async def test_a_host_that_is_refused_after_the_release_has_not_passed(hosts):
    hosts.start("ab")
    with ExitStack() as held:

        def lock_too(*place):
            if place == ("pool.try_lock", "request"):
                [file] = hosts.probe_files()
                other = held.enter_context(open(file, "rb"))
                lock_probe._request(other, fcntl.F_OFD_SETLK, fcntl.F_RDLCK, 0)

        hosts.board.passing = lock_too
        assert await hosts.probe() == ["untested", "untested"]
    assert "on b: the file system refuses even a lock that nobody holds" in hosts.warnings[1]


@pytest.mark.parametrize("without", ["a", "c", "abcde"])
async def test_a_file_system_without_locks_is_reported_as_such(hosts, without):
    hosts.start("abcde")
    hosts.before_locking(without, failing(errno.ENOLCK))
    assert await hosts.probe() == ["unsupported" if one in without else "passed" for one in "abcde"]
    [warning] = hosts.warnings
    assert f"has no file locks on {', '.join(without)}." in warning


@pytest.mark.parametrize("broken", "ab")
async def test_an_io_error_leaves_only_its_host_untested(hosts, broken):
    hosts.start("abc")
    hosts.before_locking(broken, failing(errno.EIO))
    assert await hosts.probe() == ["untested" if one == broken else "passed" for one in "abc"]
    assert "Input/output error" in hosts.warnings[0]


async def test_a_single_node_is_untested(hosts):
    hosts.start("a")
    assert await hosts.probe() == ["untested"]
    assert "not tested on a: the cluster has no other node" in hosts.warnings[0]


async def test_nodes_that_cannot_take_part_are_untested_each_with_its_cause(hosts):
    hosts.start("abcde")
    hosts.board.nodes["b"].methods.clear()
    hosts.pools["c"].remove("nfs")
    results = await hosts.probe({Node("d", "d"): NetworkError("no response")})
    assert results == ["passed", "untested", "untested", "untested", "passed"]
    causes = ("b: the node runs an older", "c: the node does not use", "d: the node or its mount")
    for cause, warning in zip(causes, hosts.warnings, strict=True):
        assert f"not tested on {cause}" in warning


@pytest.fixture
def hang():
    """Blocks a thread until the test sets ``over``."""

    def hang(command):
        hang.reached.set()
        hang.over.wait(DEADLINE)

    hang.reached, hang.over = threading.Event(), threading.Event()
    yield hang
    hang.over.set()


@pytest.mark.parametrize("hung", "ab")
async def test_a_hung_mount_is_untested_and_cleared_when_it_returns(hosts, hang, monkeypatch, hung):
    monkeypatch.setattr(pool_locks, "STEP_SECONDS", hang_timeout(0.5))
    monkeypatch.setattr(pool_locks, "REMOVAL_SECONDS", 0.1)
    hosts.start("abc")
    hosts.before_locking(hung, hang)
    assert await hosts.probe() == ["untested" if one == hung else "passed" for one in "abc"]
    assert "respond" in hosts.warnings[0]
    hang.over.set()
    await until(lambda: not hosts.probe_files())


async def test_a_caller_with_a_near_deadline_still_gets_results(hosts):
    hosts.start("ab")
    with trio.fail_after(2 * pool_locks.REMOVAL_SECONDS):
        assert await hosts.probe() == ["untested", "untested"]
    assert "did not finish in time" in hosts.warnings[0]


async def test_a_cancelled_probe_leaves_no_file(hosts):
    hosts.start("ab")
    seen = []

    def cancel(*place):
        seen.extend(hosts.probe_files())
        scope.cancel()

    hosts.board.passing = cancel
    with trio.CancelScope() as scope:
        await hosts.probe()
    assert seen
    assert not hosts.probe_files()
