"""Keeps the taps of ``--bridge`` NICs connected. Each names its bridge in its alias."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Sequence

from novacron.vm.errors import VmError
from novacron.vm.networks import tap
from novacron.vm.networks.bridges import check_bridge
from novacron.vm.networks.kernel import docker, foreign_firewall, netlink, path_probe
from novacron.vm.networks.kernel.interfaces import Interface, Interfaces
from novacron.vm.networks.messages import HostReport, Obstacle, PathReport

log = logging.getLogger("novacron.network-service")


def inspect_host(allowed: Sequence[str]) -> HostReport:
    """Repair the taps on the *allowed* bridges, and read the host's firewall. Raises VmError."""
    obstacles = _repair(allowed)
    firewall = foreign_firewall.read()
    return HostReport(firewall.fingerprint, firewall.filters_bridges, obstacles)


def probe(bridge: str, allowed: Sequence[str]) -> PathReport:
    """Repair the taps, then send packets along the path of one on *bridge*. Raises VmError."""
    check_bridge(bridge[:64], tuple(allowed))
    if obstacle := _repair(allowed).get(bridge):
        return PathReport(obstacle=obstacle)
    return path_probe.probe(bridge, None)


def _repair(allowed: Sequence[str]) -> dict[str, Obstacle]:
    if not allowed:
        return {}
    try:
        docker.sync_tap_rules(wanted=True)
    except VmError as exc:
        log.warning("%r", str(exc))  # the probe reports if VMs are cut off
    interfaces, obstacles = Interfaces().by_name, {}
    for found in interfaces.values():
        # A tap that an operator has moved to another bridge stays there.
        bridge = found.master or found.alias
        is_ours = found.kind == "tun" and found.name.startswith(tap.BRIDGE_TAP_PREFIX)
        if is_ours and bridge in allowed and (why := _connect(found, interfaces.get(bridge))):
            obstacles[bridge] = why
    return obstacles


def _connect(found: Interface, bridge: Interface | None) -> Obstacle | None:
    if bridge is None:
        return Obstacle(
            "bridge.missing",
            f"the bridge {found.alias} was deleted under running VMs",
            "create it again; the node then attaches the VMs",
        )
    if found.alias != bridge.name:  # an earlier release made the tap
        with contextlib.suppress(OSError):
            netlink.set_alias(found.name, bridge.name)
    try:
        if found.master is None:
            tap.attach(found.name, bridge.name)
            log.info("attached %s to the bridge %s again", found.name, bridge.name)
        if not found.up:
            tap.set_up(found.name)
    except VmError as exc:
        if tap.exists(found.name):  # its VM may stop at any moment
            return Obstacle(
                "bridge.no_tap", f"{exc.what}: {exc.why}", exc.remedy or "restart the VM"
            )
    return None if bridge.up else path_probe.bridge_down(bridge.name)
