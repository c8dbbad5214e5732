"""Checks that VMs can be attached to the bridges in ``vm.bridges``, and that packets cross them."""

from __future__ import annotations

import os
import shlex
import socket

from novacron import __version__
from novacron.orchestration.checks.doctor.findings import (
    NETWORK_UNIT,
    Finding,
    failed,
    from_error,
    ok,
    warning,
)
from novacron.vm.errors import VmError
from novacron.vm.networks.bridges import Bridges
from novacron.vm.networks.client import NetworkServiceClient
from novacron.vm.networks.host_service import NetworkService
from novacron.vm.networks.messages import PathReport


async def check_network_service(service: NetworkServiceClient) -> Finding:
    restart = f"systemctl restart {NETWORK_UNIT}"
    try:
        status = await service.ping()
    except VmError as exc:
        return from_error("network_service.unusable", exc, "restart the network service", restart)
    if status.version != __version__:
        return outdated_service(status.version)
    return ok(f"allows {', '.join(status.bridges) or 'no bridge'}")


def outdated_service(version: str) -> Finding:
    return warning(
        "network_service.outdated",
        f"the network service runs NovaCron {version}, but the node runs {__version__}",
        "restart the network service; VMs keep running",
        f"systemctl restart {NETWORK_UNIT}",
    )


async def check_bridge_usable(bridges: Bridges, service: NetworkService, name: str) -> Finding:
    quoted = shlex.quote(name)
    try:
        socket.if_nametoindex(name)
    except OSError:
        return failed(
            "bridge.missing",
            f"this host has no bridge {name}",
            "add the bridge to the host's network configuration (this command lasts until a reboot), or remove it from vm.bridges",
            f"ip link add {quoted} type bridge && ip link set {quoted} up",
        )
    try:
        # The tap device disappears with its descriptor.
        os.close(await bridges.open_tap(name))
    except VmError as exc:
        return from_error(
            "bridge.no_tap",
            exc,
            "read the log of the service that creates tap devices",
            f"journalctl -u {NETWORK_UNIT} -n 20",
        )
    try:
        path = await service.probe_bridge(name)
    except VmError as exc:
        return probe_failure(exc)
    if path.obstacle is not None:
        return failed(
            path.obstacle.code, path.obstacle.cause, path.obstacle.remedy, *path.obstacle.commands
        )
    return ok(f"is up, and a tap device could be attached; {describe_path(path)}")


def describe_path(path: PathReport) -> str:
    passed = f"a probe passed: {', '.join(path.passed)}" if path.passed else ""
    return "; ".join(filter(None, (passed, path.untested)))


def probe_failure(error: VmError) -> Finding:
    """Build the finding for a probe that could not be sent, which says nothing about the guests."""
    finding = from_error(
        "path.not_probed",
        error,
        "read the log of the network service",
        f"journalctl -u {NETWORK_UNIT} -n 20",
    )
    return finding._replace(status="warning")
