"""Gives the world its pools, each host its QEMU, and each run of a node its access to both."""

from __future__ import annotations

from tests.simulation import bridges
from tests.simulation.disks import wiring as disks
from tests.simulation.qemu import wiring as qemu


def equip_world(world):
    """Called once, when the hosts exist and before any of them is equipped."""
    disks.equip_world(world)
    qemu.equip_world(world)
    bridges.equip_world(world)


def equip_host(host):
    """Called once for each host, before it is first powered on."""
    disks.equip_host(host)
    qemu.equip_host(host)
    bridges.equip_host(host)


def equip_boot(boot):
    """Called in the node's process, before its components are constructed."""
    disks.equip_boot(boot)
    qemu.equip_boot(boot)


def equip_components(boot, components):
    """Called with the constructed *components* by name, before the first of them starts."""
    qemu.equip_components(boot, components)
