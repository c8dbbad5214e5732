"""Changes to the NICs of a running VM. Each also updates :meth:`Hypervisor.hardware`."""

from __future__ import annotations

import contextlib
import os

import trio

from novacron.vm.devices.nic import NicDevice, nic_of, user_netdev_id
from novacron.vm.errors import VmConflictError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import hot_plug
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.qmp import QmpError
from novacron.vm.spec import Nic, Vm


async def plug(hypervisor: Hypervisor, guest: Guest, vm: Vm, nic: Nic) -> None:
    """Hot-plug *nic*. Idempotent; after a VmError, :func:`unplug` removes what is left."""
    device = nic_of(nic, await hypervisor.hardware(vm))
    if not await hot_plug.is_attached(guest, device.device_id):
        await _delete_netdev(guest, device)
        # The package may have been upgraded since this QEMU started.
        running = (await guest.execute("query-version"))["qemu"]
        version = (running["major"], running["minor"])
        port = await device.driver.open(vm, hypervisor.tap_sources)
        taps, vhosts = _descriptor_names(device)
        vhosts = vhosts[: len(port.vhosts)]
        try:
            await hypervisor.record_tap(vm, nic, port.taps)
            for name, descriptor in zip(taps + vhosts, port.taps + port.vhosts, strict=True):
                await guest.execute("getfd", {"fdname": name}, descriptor=descriptor)
        finally:
            for descriptor in port.taps + port.vhosts:
                os.close(descriptor)
        await guest.execute("netdev_add", device.qemu_netdev_arguments(taps, vhosts))
        await guest.execute("device_add", device.qemu_device_arguments(version))
    await _record(hypervisor, guest, vm, nic.slot, nic)


async def unplug(hypervisor: Hypervisor, guest: Guest, vm: Vm, nic: Nic) -> None:
    """Hot-unplug *nic*. Idempotent. Raises VmConflictError if the guest holds on."""
    device = nic_of(nic, await hypervisor.hardware(vm))
    if not await hot_plug.detach(guest, device.device_id):
        raise VmConflictError(
            f"{guest.name} did not release the NIC {nic.mac}",
            why=f"timed out after {hot_plug.UNPLUG_TIMEOUT_SECONDS:g} s: the guest is paused, still booting, or lacks PCI hot plug",
            remedy=f"try again, or stop {guest.name} first",
        )
    # The guest has lost the NIC, so the record must follow even if the task is cancelled.
    with trio.CancelScope(shield=True):
        await _delete_netdev(guest, device)
        await _record(hypervisor, guest, vm, nic.slot, None)


def _descriptor_names(device: NicDevice) -> tuple[list[str], list[str]]:
    """Return the names under which QEMU receives the NIC's taps and vhost-net descriptors."""
    queues = range(device.tap_count)
    return (
        [f"{device.netdev_id}-tap{queue}" for queue in queues],
        [f"{device.netdev_id}-vhost{queue}" for queue in queues],
    )


async def _delete_netdev(guest: Guest, device: NicDevice) -> None:
    """Make QEMU close the NIC's tap, also one that an interrupted hot plug has only passed."""
    with contextlib.suppress(QmpError):
        await guest.execute("netdev_del", {"id": device.netdev_id})
    taps, vhosts = _descriptor_names(device)
    for name in taps + vhosts:
        with contextlib.suppress(QmpError):
            await guest.execute("closefd", {"fdname": name})


async def _record(hypervisor: Hypervisor, guest: Guest, vm: Vm, slot: int, nic: Nic | None) -> None:
    hardware = await hypervisor.record_nic(vm, slot, nic)
    guest.user_netdev = user_netdev_id(hardware)
    guest.bridged = any(one.kind != "user" for one in hardware.nics)
    guest.taps = None
    if nic is None:
        guest.addresses = []  # until the agent reports those that remain
