"""Gives each simulated host its launcher, and each run of a node its way to the host's processes."""

from __future__ import annotations

from novacron.orchestration.component import Orchestration
from tests.simulation.qemu import relay
from tests.simulation.qemu.processes import HostProcesses


def equip_world(world):
    world.patches.enter_context(relay.installed())


def equip_host(host):
    """``prepare`` may set ``world.has_watchdogs``. A host stays off after a reset."""
    host.qemu = HostProcesses(host, has_watchdog=getattr(host.world, "has_watchdogs", False))
    host.machine.guest_cpu_seconds = host.qemu.guest_cpu_seconds


def equip_boot(boot):
    boot.vm_settings |= boot.host.qemu.vm_settings()


def equip_components(boot, components):
    components[Orchestration.name].host_processes = lambda: boot.host.qemu
