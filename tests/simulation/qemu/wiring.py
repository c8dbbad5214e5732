"""Gives each simulated host its launcher, and each run of a node its way to the host's processes."""

from __future__ import annotations

from unittest.mock import AsyncMock

from novacron.orchestration.component import Orchestration
from novacron.vm.storage.write_back import WriteBack
from tests.simulation.qemu import relay
from tests.simulation.qemu.processes import HostProcesses


def equip_world(world):
    world.patches.enter_context(relay.installed())
    # Its thread polls in real time, for a page cache that the simulated disks do not have.
    WriteBack.keep_up = AsyncMock()


def equip_host(host):
    host.qemu = HostProcesses(host)
    host.machine.guest_cpu_seconds = host.qemu.guest_cpu_seconds


def equip_boot(boot):
    boot.vm_settings |= boot.host.qemu.vm_settings()


def equip_components(boot, components):
    components[Orchestration.name].host_processes = lambda: boot.host.qemu
