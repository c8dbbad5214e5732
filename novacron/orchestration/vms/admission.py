"""Whether this host has room for one more machine, and whether anybody may be put on it."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import time
from collections.abc import Iterable, Iterator, Sequence

import trio

from novacron.address import join_address
from novacron.component import JsonObject
from novacron.config.schema import VmSettings
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.environment.machine import Machine as Host
from novacron.environment.ports import holders
from novacron.text import readable
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.qemu.allowances import guest_capacity_bytes
from novacron.vm.spec import Publish, Stored, Vm


class _Cordon(Stored):
    reason: str = ""
    until: float | None = None
    """When it ends by itself, in seconds since the epoch."""


class Admission:
    """Capacity with a stated overcommit, and the cordon."""

    def __init__(self, settings: VmSettings, records: HostRecords) -> None:
        self._settings = settings
        self._records = records
        self._kept_cordon: _Cordon | None = None
        self._lent_bytes = 0
        host = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        self.memory_bytes = host
        for_guests = guest_capacity_bytes(host - settings.reserved_memory_bytes)
        self.memory_limit = max(0, int(for_guests * settings.memory_overcommit))
        self.cpus = len(os.sched_getaffinity(0))
        self.cpu_limit = int(self.cpus * settings.cpu_overcommit)

    async def open(self) -> None:
        for body in await self._records.load("cordon"):
            self._kept_cordon = _Cordon.model_validate_json(body)

    @property
    def _cordon(self) -> _Cordon | None:
        """The one that holds now."""
        kept = self._kept_cordon
        over = kept is not None and kept.until is not None and kept.until <= time.time()
        return None if over else kept

    async def cordon(self, reason: str, until: float | None = None) -> None:
        cordon = _Cordon(reason=reason, until=until)
        await self._records.apply(Put("cordon", "node", None, cordon.model_dump_json()))
        self._kept_cordon = cordon

    async def uncordon(self) -> None:
        await self._records.apply(Remove("cordon", "node"))
        self._kept_cordon = None

    def check_cordon(self, name: str) -> None:
        """Raises VmConflictError: no new machine is to come here."""
        if (cordon := self._cordon) is not None:
            why = "it is cordoned"
            if cordon.until is not None:
                why += time.strftime(" until %Y-%m-%d %H:%M %Z", time.localtime(cordon.until))
            raise VmConflictError(
                f"cannot put {name} on this node",
                why=f"{why}: {cordon.reason}" if cordon.reason else why,
                remedy="choose another node, or `novacron node uncordon`",
            )

    def check_size(self, machine: Vm) -> None:
        """Raises VmCapacityError: this host could never run it."""
        if machine.memory_bytes > self.memory_limit:
            raise VmCapacityError(
                f"{machine.name} is too large for this host",
                why=f"it wants {readable(machine.memory_bytes)} of memory, and machines may have "
                f"{readable(self.memory_limit)} of the {readable(self.memory_bytes)} here",
                remedy="give it less with --memory",
                key="vm.memory_overcommit",
            )
        if machine.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"{machine.name} is too large for this host",
                why=f"it wants {machine.cpus} processors, and machines may have {self.cpu_limit} here",
                remedy="give it fewer with --cpus",
                key="vm.cpu_overcommit",
            )

    @contextlib.contextmanager
    def lending(self, memory_bytes: int) -> Iterator[None]:
        """Within it a move keeps pages in so much memory, which no machine can have."""
        self._lent_bytes += memory_bytes
        try:
            yield
        finally:
            self._lent_bytes -= memory_bytes

    def _committed(self, running: Iterable[Vm]) -> int:
        """A full host lends from its reserve: that does not put it over its limit."""
        machines = sum(machine.memory_bytes for machine in running)
        return max(machines, min(machines + self._lent_bytes, self.memory_limit))

    def check_room(self, machine: Vm, running: Iterable[Vm]) -> None:
        """Raises VmCapacityError: not beside those that run."""
        self.check_size(machine)
        others = [other for other in running if other.id != machine.id]
        memory = self._committed(others)
        if memory + machine.memory_bytes > self.memory_limit:
            raise VmCapacityError(
                f"there is too little memory for {machine.name}",
                why=f"it wants {readable(machine.memory_bytes)}, and {readable(self.memory_limit - memory)} "
                f"of {readable(self.memory_limit)} are left beside {len(others)} running machines"
                + (
                    f" and {readable(self._lent_bytes)} for moves under way"
                    if self._lent_bytes
                    else ""
                ),
                remedy="stop one, give it less with --memory, or raise the overcommit",
                key="vm.memory_overcommit",
            )
        cpus = sum(other.cpus for other in others)
        if cpus + machine.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"there are too few processors for {machine.name}",
                why=f"it wants {machine.cpus}, and {self.cpu_limit - cpus} of {self.cpu_limit} are left",
                remedy="stop a machine, or raise the overcommit",
                key="vm.cpu_overcommit",
            )

    def view(self, running: Sequence[Vm]) -> JsonObject:
        cordon = self._cordon
        return {
            "cordoned": cordon is not None,
            "reason": cordon.reason if cordon else "",
            "until": cordon.until if cordon else None,
            "memory_bytes": self.memory_bytes,
            "memory_committed_bytes": self._committed(running),
            "memory_limit_bytes": self.memory_limit,
            "cpus": self.cpus,
            "cpus_committed": sum(machine.cpus for machine in running),
            "cpus_limit": self.cpu_limit,
        }


async def check_ports(machine: Vm, others: Iterable[Vm], before: Vm | None = None) -> None:
    """Check that every port *machine* publishes is free on this host.

    Args:
      before: The same machine as it runs now, with ports that it holds itself.

    Raises:
      VmInvalidError: the address is none of this host.
      VmConflictError: a port is taken; says by whom.
    """
    wanted = [port for nic in machine.nics for port in nic.publish]
    held = [port for nic in before.nics for port in nic.publish] if before else []
    for index, port in enumerate(wanted):
        if any(_meet(port, other) for other in wanted[:index]):
            raise VmInvalidError(
                f"cannot publish {_named(port)} for {machine.name}",
                why="it is given twice",
                remedy="give each port of the host to one of the guest",
            )
        for other in others:
            if other.id != machine.id and any(
                _meet(port, theirs) for nic in other.nics for theirs in nic.publish
            ):
                raise VmConflictError(
                    f"cannot publish {_named(port)} for {machine.name}",
                    why=f"{other.name} has it",
                    remedy=f"choose another port, or stop {other.name}",
                )
        if not any(_meet(port, one) for one in held):
            await trio.to_thread.run_sync(_try, machine.name, port)


def check_forwarding(machine: Vm, complaint: str) -> None:
    """Raises VmConflictError: QEMU ended with *complaint* because it may not open a port that this node
    may: it runs as another user."""
    low = [port for nic in machine.nics for port in nic.publish if port.host_port < 1024]
    if low and "host forwarding rule" in complaint:
        raise VmConflictError(
            f"cannot publish {_named(low[0])} for {machine.name}",
            why="ports below 1024 are closed to the user that QEMU runs as",
            remedy="choose a port from 1024 on, or open them to all users of this host: "
            f"sysctl net.ipv4.ip_unprivileged_port_start={low[0].host_port}",
        )


def _meet(one: Publish, other: Publish) -> bool:
    anywhere = "0.0.0.0"
    return (one.protocol, one.host_port) == (other.protocol, other.host_port) and (
        one.host_address == other.host_address or anywhere in (one.host_address, other.host_address)
    )


def _named(port: Publish) -> str:
    return join_address(port.host_address, port.host_port) + (
        "/udp" if port.protocol == "udp" else ""
    )


def _try(name: str, port: Publish) -> None:
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    try:
        with socket.socket(socket.AF_INET, kind) as trial:
            # As QEMU does: a connection that was closed lately is in nobody's way.
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            trial.bind((port.host_address, port.host_port))
    except OSError as exc:
        what = f"cannot publish {_named(port)} for {name}"
        if exc.errno == errno.EADDRINUSE:
            by = ", ".join(f"pid {one.pid} ({one.name})" for one in holders(port.host_port, Host()))
            raise VmConflictError(
                what,
                why=f"the port is taken by {by or 'another process'}",
                remedy="choose another port",
            ) from exc
        if exc.errno == errno.EACCES:
            raise VmConflictError(
                what,
                why="ports below 1024 are not for this user",
                remedy="choose a port from 1024 on",
            ) from exc
        raise VmInvalidError(
            what,
            why="this host does not have that address"
            if exc.errno == errno.EADDRNOTAVAIL
            else exc.strerror or str(exc),
            remedy="use an IPv4 address of this host; `ip -4 address` lists them",
        ) from exc
