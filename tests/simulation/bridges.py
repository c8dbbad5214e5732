"""Gives each simulated host two bridges for its guests, whose uplinks lose their carriers together."""

from __future__ import annotations

import os

from novacron.orchestration.availability.outages import checks
from novacron.orchestration.migration import harms
from novacron.vm.networks import tap
from novacron.vm.networks.kernel.uplinks import Link
from novacron.vm.networks.messages import PortDescriptors
from tests.simulation.scheduler import current_host

BRIDGES = BRIDGE, RARE_BRIDGE = "br0", "br1"
"""Only one VM uses the second, so it is idle on all hosts but one."""


def equip_world(world):
    world.vm_settings["bridges"] = BRIDGES
    tap.exists = lambda interface: interface in BRIDGES
    tap.open_tap = lambda bridge: os.open(os.devnull, os.O_RDWR)  # No guest sends a frame.
    tap.open_queues = lambda bridge, queues: PortDescriptors(
        tuple(tap.open_tap(bridge) for _ in range(queues)), ()
    )
    checks.read_links = harms.read_links = _read_links


def equip_host(host):
    host.has_uplink = True


def _read_links():
    links = [Link(bridge, "bridge") for bridge in BRIDGES]
    for number, bridge in enumerate(BRIDGES, 1):
        links.append(Link(f"eth{number}", has_carrier=current_host().has_uplink, master=bridge))
    return {link.name: link for link in links}
