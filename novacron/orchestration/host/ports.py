"""Checks that the ports a VM publishes are free on this host."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

import trio

from novacron.environment.host_files import HostFiles as Host
from novacron.environment.ports import find_port_owners
from novacron.orchestration.frame.cluster_records import is_released
from novacron.parsing.address import join_address
from novacron.parsing.project_names import name_for
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.spec import Publish, Vm


async def check_ports(vm: Vm, others: Iterable[Vm], before: Vm | None = None) -> None:
    """Check that every port *vm* publishes is free, or held by its running self *before*.

    Raises VmInvalidError for an address of another host, and VmConflictError for a port in use.
    """
    requested = vm.published_ports()
    held = before.published_ports() if before else []
    others = [*others]
    held += [port for one in others if is_released(one.id) for port in one.published_ports()]
    others = [one for one in others if not is_released(one.id)]
    for index, port in enumerate(requested):
        if any(_ports_conflict(port, other) for other in requested[:index]):
            raise VmInvalidError(
                f"cannot publish {format_port(port)} for {vm.name}",
                why="the host port is listed twice",
                remedy="map each host port to only one guest port",
            )
        for other in others:
            if other.id != vm.id and any(
                _ports_conflict(port, theirs) for theirs in other.published_ports()
            ):
                user = name_for(vm.name, other.name, "VM")
                raise VmConflictError(
                    f"cannot publish {format_port(port)} for {vm.name}",
                    why=f"the port is in use by {user}",
                    remedy="choose another port"
                    + (f", or stop {user}" if user == other.name else ""),
                )
        if not any(_ports_conflict(port, one) for one in held):
            await trio.to_thread.run_sync(_check_port_bindable, vm.name, port)


def other_publisher(port: Publish, others: Iterable[Vm]) -> Vm | None:
    """Return one of *others* that could not run beside a VM which publishes *port* on this host."""
    return next(
        (vm for vm in others if any(_ports_conflict(port, one) for one in vm.published_ports())),
        None,
    )


def check_forwarding(vm: Vm, qemu_error: str) -> None:
    """Raise VmConflictError if QEMU failed because its user may not bind a privileged port."""
    low = [port for port in vm.published_ports() if port.host_port < 1024]
    if low and "host forwarding rule" in qemu_error:
        raise VmConflictError(
            f"cannot publish {format_port(low[0])} for {vm.name}",
            why="the user that QEMU runs as may not bind ports below 1024",
            remedy=f"choose a port of 1024 or higher, or allow lower ports for all users of this host: sysctl net.ipv4.ip_unprivileged_port_start={low[0].host_port}",
        )


def _ports_conflict(one: Publish, other: Publish) -> bool:
    anywhere = "0.0.0.0"
    return (one.protocol, one.host_port) == (other.protocol, other.host_port) and (
        one.host_address == other.host_address or anywhere in (one.host_address, other.host_address)
    )


def format_port(port: Publish) -> str:
    return join_address(port.host_address, port.host_port) + (
        "/udp" if port.protocol == "udp" else ""
    )


def _check_port_bindable(name: str, port: Publish) -> None:
    kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
    try:
        with socket.socket(socket.AF_INET, kind) as trial:
            # As QEMU does, so that a recently closed connection does not block the port.
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            trial.bind((port.host_address, port.host_port))
    except OSError as exc:
        what = f"cannot publish {format_port(port)} for {name}"
        if exc.errno == errno.EADDRINUSE:
            by = ", ".join(
                f"pid {one.pid} ({one.name})" for one in find_port_owners(port.host_port, Host())
            )
            raise VmConflictError(
                what,
                why=f"the port is in use by {by or 'another process'}",
                remedy="choose another port",
            ) from exc
        if exc.errno == errno.EACCES:
            raise VmConflictError(
                what,
                why="this user may not bind ports below 1024",
                remedy="choose a port of 1024 or higher",
            ) from exc
        raise VmInvalidError(
            what,
            why="this host does not have that address"
            if exc.errno == errno.EADDRNOTAVAIL
            else exc.strerror or str(exc),
            remedy="use an IPv4 address of this host; `ip -4 address` lists them",
        ) from exc
