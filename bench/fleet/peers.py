"""Runs all lightweight peers in one process, which takes a line of JSON for each order."""

from __future__ import annotations

import contextlib
import gc
import json
import logging
import os
import random
import select
import subprocess
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, Self

import trio

from bench.fleet.peer import Peer, Voter
from bench.fleet.peer_host import PeerHost, Template
from bench.fleet.real_nodes import LEASE_WARNINGS
from bench.harness import ROOT, BenchError, child_environment, python_command
from novacron.cluster.fence import heartbeat
from novacron.cluster.fence.heartbeat import HEARTBEAT_PREFIX
from novacron.cluster.state.gossip.core import Members
from novacron.orchestration.fence.engine import RENEWAL_FAILURES
from novacron.orchestration.host.pool_sharing import POOL_IDENTITY
from novacron.orchestration.nodes.calls import HOST_READ
from novacron.pacing.retry import seconds_to_tick

POOL = "shared"
_ORDER_SECONDS = 600.0
_CONNECTING_AT_ONCE = 32
_PUBLISHING_AT_ONCE = 3
_START_GAP_SECONDS = 0.12
_NICENESS = -15
_CLOCK_OFFSET: ContextVar[float] = ContextVar("clock_offset")


class PeerPlan(NamedTuple):
    id: str
    name: str
    pki: str
    vm_names: list[str]
    fails_over: bool


class PeerProcess:
    """The process of the peers; leaving the context kills it."""

    def __init__(self) -> None:
        self.process = subprocess.Popen(
            python_command("-m", __name__),
            cwd=ROOT,
            env=child_environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        with self.process:
            self.process.kill()

    def raise_priority(self) -> None:
        """Let the voters be the ones that lack CPU time, which needs root.

        Real hosts have CPUs of their own. Starved together in one event loop, the peers would miss
        their heartbeats whatever the voters do.
        """
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, self.process.pid, _NICENESS)

    def order(self, name: str, *arguments: object) -> Any:
        """Call the method *name* of :class:`_Peers` there, and return its result."""
        orders, results = self.process.stdin, self.process.stdout
        assert orders is not None
        assert results is not None
        if self.process.poll() is None:
            print(json.dumps([name, *arguments]), file=orders, flush=True)
        if select.select([results], [], [], _ORDER_SECONDS)[0] and (line := results.readline()):
            return json.loads(line)
        raise BenchError(f"the peers failed at: {name}")


class _Peers(logging.Handler):
    def __init__(self, nursery: trio.Nursery) -> None:
        super().__init__()
        self._nursery = nursery
        self._peers: dict[str, Peer] = {}
        self._unserved: Counter[str] = Counter()
        self._lease_warnings = 0

    def emit(self, record: logging.LogRecord) -> None:
        self._lease_warnings += str(record.msg).startswith(LEASE_WARNINGS)

    async def start(
        self, plans: list[Any], voter_rows: list[Any], fields: list[str], at_once: bool
    ) -> None:
        """Connect the peers and publish their VMs; then start their periodic work."""
        voters, template = [Voter(*row) for row in voter_rows], Template(*fields)
        planned = [PeerPlan(*row) for row in plans]
        members = Members([*(one.id for one in voters), *(one.id for one in planned)])
        # One process has the objects of all hosts, and its collections would pause them all.
        gc.set_threshold(100_000)
        for plan in planned:
            host = PeerHost(plan.id, plan.name, template, plan.vm_names, fails_over=plan.fails_over)
            host.create_files()
            host.status = _status_of(host, {}, members)
            self._peers[plan.name] = Peer(host, Path(plan.pki), voters, members, self._unserved)
        first, *others = self._peers.values()
        await first.connect(self._nursery)
        status = (await first.call(HOST_READ.method, {}))["host"]
        identity = await first.call(POOL_IDENTITY.method, {"pool": POOL})
        for peer in self._peers.values():
            peer.imitate(_status_of(peer.host, status, members), identity)
        # In groups: each voter tells all its peers of every change of the members.
        connects = [partial(peer.connect, self._nursery) for peer in others]
        await _in_groups(connects, _CONNECTING_AT_ONCE)
        await _in_groups([peer.publish for peer in self._peers.values()], _PUBLISHING_AT_ONCE)
        revision = (await first.store.list(HEARTBEAT_PREFIX)).revision
        gc.freeze()
        for peer in self._peers.values():
            _CLOCK_OFFSET.set(random.random())
            if at_once:
                self._nursery.start_soon(peer.run, revision, trio.TASK_STATUS_IGNORED)
            else:
                await self._nursery.start(peer.run, revision)
            # For its first seconds, each reads all heartbeats with every poll.
            await trio.sleep(random.uniform(0, 2 * _START_GAP_SECONDS))

    async def edit(self) -> None:
        """Change one VM on each peer."""
        async with trio.open_nursery() as nursery:
            for peer in self._peers.values():
                nursery.start_soon(peer.edit_vm)

    async def kill(self, name: str) -> tuple[float, list[str]]:
        """Return when the peer sent its last heartbeat (monotonic), and the ids of its VMs."""
        peer = self._peers.pop(name)
        return await peer.die(), list(peer.host.vms)

    async def switch_off(self) -> None:
        for peer in self._peers.values():
            peer.switch_off()

    async def switch_on(self, spread_seconds: float) -> None:
        """Have the peers' boots end evenly over that time."""
        for number, peer in enumerate(self._peers.values(), 1):
            _CLOCK_OFFSET.set(random.random())
            boot_seconds = spread_seconds * number / len(self._peers)
            self._nursery.start_soon(peer.switch_on, self._nursery, boot_seconds)

    async def count_starting(self) -> int:
        """Count the peers that lack their lease or the records."""
        return sum(not peer.is_up for peer in self._peers.values())

    async def counts(self) -> dict[str, Any]:
        warnings = self._lease_warnings + int(RENEWAL_FAILURES.values[()])
        return {"lease_warnings": warnings, "unserved": self._unserved}


async def _in_groups(steps: Sequence[Callable[[], Awaitable[None]]], size: int) -> None:
    for start in range(0, len(steps), size):
        async with trio.open_nursery() as nursery:
            for step in steps[start : start + size]:
                nursery.start_soon(step)


def _status_of(host: PeerHost, real: dict[str, Any], members: Members) -> dict[str, Any]:
    """Return a real host's status for a peer: cordoned, since it cannot take a VM."""
    sees = {id: random.uniform(0.0002, 0.0004) for id in members.ordered if id != host.id}
    own = {"id": host.id, "name": host.name, "cordoned": True, "sees": sees}
    return {"version": "", "pools": [], **real, **own}


def _seconds_to_own_tick(now: float, period_seconds: float) -> float:
    """Each node's clock has its own offset. With one clock, all peers would poll at one instant."""
    return seconds_to_tick(now + _CLOCK_OFFSET.get(), period_seconds)


async def _serve_orders() -> None:
    vars(heartbeat)["seconds_to_tick"] = _seconds_to_own_tick
    orders = trio.lowlevel.FdStream(os.dup(sys.stdin.fileno()))
    async with trio.open_nursery() as nursery:
        peers = _Peers(nursery)
        logging.getLogger().addHandler(peers)
        line = b""
        async for data in orders:
            if (line := line + data).endswith(b"\n"):
                (name, *arguments), line = json.loads(line), b""
                print(json.dumps(await getattr(peers, name)(*arguments)), flush=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(_serve_orders)
