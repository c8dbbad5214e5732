"""Who holds the locks of a repository, and which of them may be removed.

`restic unlock` is never used: it also removes the lock of any host that has been silent for half an
hour or that shares this host's name, although that host may still be pruning.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import datetime
from typing import Final

import trio

from novacron.egress.outbound import format_utc
from novacron.pacing import clock
from novacron.record import Record
from novacron.vm.backups.messages import undeleted_error
from novacron.vm.backups.processes import NoCopies, Process, ProcessCopies, Processes, State
from novacron.vm.backups.target_files import TargetFiles
from novacron.vm.errors import VmError

EXPIRY_SECONDS = 1800.0
"""restic renews its lock every five minutes. After this time nobody waits for it, but it stays."""
UNKNOWN_HOST: Final = "unknown"


class Lock(Record):
    id: str
    host: str = UNKNOWN_HOST
    pid: int = 0
    renewed_at: float = 0.0  # 0 if the lock cannot be read
    exclusive: bool = False  # as for a prune or a check; backups and restores share their locks

    @property
    def is_expired(self) -> bool:
        return 0 < self.renewed_at < clock.wall() - EXPIRY_SECONDS


class Holder(Record):
    lock: Lock
    state: State = "unknown"
    node: str = ""  # the name of the node that knows the process

    def __str__(self) -> str:
        lock = self.lock
        if not lock.renewed_at:
            return f"the unreadable lock {lock.id[:8]}"
        if self.node:
            return f"restic on {self.node} (pid {lock.pid})"
        return (
            f"restic on host {lock.host} (pid {lock.pid}, last seen {format_utc(lock.renewed_at)})"
        )


AskNodes = Callable[[Sequence[Lock]], Awaitable[Iterable[Holder]]]


async def _ask_nobody(locks: Sequence[Lock]) -> Iterable[Holder]:
    return ()


class ResticNode(Record):
    """The node that runs restic. *ask_others* returns what the other nodes know of locks."""

    name: str
    processes: Processes
    ask_others: AskNodes = _ask_nobody
    copies: ProcessCopies = NoCopies()

    async def record(self, target: str, pid: int) -> str:
        """Return the name of the new record; nothing if the process has already ended."""
        if not (added := await trio.to_thread.run_sync(self.processes.add, target, pid)):
            return ""
        self.copies.put(*added)
        return added[0]

    async def discard(self, record: str) -> None:
        self.copies.drop(record)
        await trio.to_thread.run_sync(self.processes.discard, record)

    async def ended(self) -> dict[str, Process]:
        return await trio.to_thread.run_sync(self.processes.ended, self.copies.read())

    async def own_states(self, locks: Sequence[Lock]) -> list[State]:
        state, copies = self.processes.state, self.copies.read()

        def read() -> list[State]:
            return [state(one.host, one.pid, one.renewed_at, copies) for one in locks]

        return await trio.to_thread.run_sync(read)


class Locks:
    """*query* runs restic once, without a lock. All methods raise VmError."""

    def __init__(
        self, query: Callable[..., Awaitable[bytes]], files: TargetFiles, node: ResticNode
    ) -> None:
        self._query = query
        self._files = files
        self._node = node
        self._known: dict[str, Lock] = {}

    async def holders(self) -> list[Holder]:
        locks = [await self._read(id) for id in await self._ids()]
        states = await self._node.own_states(locks)
        found = {
            lock.id: Holder(lock, state, "" if state == "unknown" else self._node.name)
            for lock, state in zip(locks, states, strict=True)
        }
        if foreign := [one.lock for one in found.values() if one.state == "unknown"]:
            for holder in await self._node.ask_others(foreign):
                if holder.state != "unknown" and found[holder.lock.id].state != "running":
                    found[holder.lock.id] = holder
        if any(one.state == "unknown" for one in found.values()):
            # Nobody knows a process that has meanwhile finished and removed its lock.
            return [found[id] for id in await self._ids() if id in found]
        return list(found.values())

    async def remove(self, holders: Iterable[Holder]) -> None:
        """Remove these very locks, and none that another process has taken since."""
        paths = {f"locks/{holder.lock.id}" for holder in holders}
        for path in paths:
            await self._files.remove(path)
        if paths and (kept := paths.intersection(await self._files.sizes("locks"))):
            raise undeleted_error(
                f"cannot remove a lock from backup target {self._files.name}",
                f"{min(kept)} is still listed",
            )

    async def _ids(self) -> list[str]:
        return re.findall(r"(?m)^[0-9a-f]{64}$", (await self._query("list", "locks")).decode())

    async def _read(self, id: str) -> Lock:
        if id not in self._known:
            # It may be gone by now, or a power loss may have left it empty.
            with contextlib.suppress(VmError, ValueError, LookupError, TypeError):
                fields = json.loads(await self._query("cat", "lock", id))
                at = datetime.fromisoformat(fields["time"]).timestamp()
                host = re.sub(r"[^\w.-]", "_", fields["hostname"])[:253] or UNKNOWN_HOST
                self._known[id] = Lock(id, host, int(fields["pid"]), at, bool(fields["exclusive"]))
        return self._known.get(id, Lock(id))


def describe_holders(holders: Iterable[Holder]) -> str:
    return " and ".join(dict.fromkeys(map(str, holders)))


def unlock_commands(target: str, holders: Iterable[Holder]) -> list[str]:
    """Return the commands that remove the locks whose holders no node knows."""
    hosts = sorted({one.lock.host for one in holders if one.state == "unknown"})
    return [f"novacron backup target unlock {target} --host {host}" for host in hosts]


def unlock_advice(target: str, holders: Iterable[Holder]) -> str:
    commands = " and ".join(f"`{one}`" for one in unlock_commands(target, holders))
    return commands and f"if that host is off or runs no restic, run {commands}"
