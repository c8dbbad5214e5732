"""Gives each simulated host one bridge for its guests, whose uplink can lose its carrier."""

from __future__ import annotations

import os

from novacron.orchestration.availability.outages import checks
from novacron.vm.networks import tap
from novacron.vm.networks.kernel.uplinks import Link
from tests.simulation.scheduler import current_host

BRIDGE = "br0"


def equip_world(world):
    world.vm_settings["bridges"] = (BRIDGE,)
    tap.exists = lambda interface: interface == BRIDGE
    tap.open_tap = lambda bridge: os.open(os.devnull, os.O_RDWR)  # No guest sends a frame.
    checks.read_links = _read_links


def equip_host(host):
    host.has_uplink = True


def _read_links():
    uplink = Link("eth1", has_carrier=current_host().has_uplink, master=BRIDGE)
    return {BRIDGE: Link(BRIDGE, "bridge"), uplink.name: uplink}
