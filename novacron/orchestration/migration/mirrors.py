"""The block devices that a migration mirrors: the disks and state files outside shared pools."""

from __future__ import annotations

import socket
from collections.abc import Collection

from novacron.orchestration.frame.peers import Peers
from novacron.orchestration.migration.messages import OfferResponse
from novacron.orchestration.migration.offer import Offer
from novacron.vm.devices.registry import state_files, writable_disks
from novacron.vm.errors import VmConflictError
from novacron.vm.live import mirroring
from novacron.vm.live.mirroring import Mirror
from novacron.vm.qemu.guest import Guest
from novacron.vm.spec import Disk, Vm
from novacron.vm.storage.disk_survey import DiskSurvey
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools


def mirrored_disks(vm: Vm, shared: Collection[str]) -> list[Disk]:
    return [disk for disk in writable_disks(vm) if disk.pool not in shared]


def _state_file_block_nodes(vm: Vm, shared: Collection[str], live: bool) -> list[str]:
    """Return the QEMU block nodes of the VM's state files outside the *shared* pools."""
    return [
        file.node
        for file in state_files(vm)
        if file.pool not in shared and not (live and file.working_copy)
    ]


def exports_of(vm: Vm, shared: Collection[str], *, live: bool = True) -> dict[str, str]:
    """Return the QEMU block node of each NBD export that the destination serves, by name."""
    disks = {disk.name: f"disk-{disk.name}" for disk in mirrored_disks(vm, shared)}
    return disks | {node: node for node in _state_file_block_nodes(vm, shared, live)}


def serve_disks(peers: Peers, service: str, guest: Guest) -> None:
    """Have the engine link each stream of *service* to the NBD server of the waiting QEMU."""
    peers.serve_streams(
        service,
        lambda stream: stream.wait_closed(),
        attach=lambda _: mirroring.connect_to_exports(guest),
    )


async def carry_disk(peers: Peers, node: str, service: str, connection: socket.socket) -> None:
    """Have the engine link an NBD *connection* of the source's QEMU to *service*, until it ends."""
    async with await peers.open_stream(node, service, compress=True, attach=connection) as stream:
        await stream.wait_closed()


async def mirrors_of(
    pools: Pools,
    guest: Guest,
    vm: Vm,
    changes_only: Collection[str],
    shared: Collection[str],
    *,
    live: bool,
) -> list[Mirror]:
    """Return the block devices that the source mirrors to the destination.

    Raises VmConflictError if QEMU is not writing to a disk's recorded overlay.
    """
    found = []
    for disk in mirrored_disks(vm, shared):
        driver = driver_for(pools, disk.pool)
        node = await driver.node_name(guest, disk.file)
        if node is None:
            raise VmConflictError(
                f"cannot migrate {vm.name}",
                why=f"QEMU does not have disk {disk.name} open",
                remedy="restart the VM, or migrate it with --offline",
            )
        whole = disk.name not in changes_only
        tables = await driver.tables_to_create(disk.file, whole=whole) if live else ()
        if not whole:
            found.append(Mirror(disk.name, node, "backed", tables=tables))
        else:
            # Every release creates a new volume for such a disk, whatever else it has of the VM.
            content = await driver.survey(disk, whole=True)
            found.append(Mirror(disk.name, node, "empty", content, tables))
    # A new state file is a copy of a template.
    return found + [
        Mirror(node, node, "unknown") for node in _state_file_block_nodes(vm, shared, live)
    ]


async def survey_offered_disks(
    pools: Pools, offer: Offer, response: OfferResponse
) -> tuple[DiskSurvey, ...]:
    """Survey the disks that a migration would mirror."""
    disks = mirrored_disks(offer.machine, offer.same_storage or ())
    # A destination that lacks a disk's image counts it as part of the disk.
    lacks_image = response.disk_bytes > sum(offer.used_bytes.get(disk.id, 0) for disk in disks)
    found = []
    for disk in disks:
        whole = disk.id not in offer.above and (lacks_image or disk.id not in offer.stands_on)
        if whole:
            found.append(await survey_copy(pools, disk, whole=True))
        else:
            found.append(await _survey_overlays(pools, offer, disk))
    return tuple(found)


async def _survey_overlays(pools: Pools, offer: Offer, disk: Disk) -> DiskSurvey:
    """Survey a disk down to its offered backing file, so with the snapshots to be merged first."""
    driver = driver_for(pools, disk.pool)
    names = await driver.overlay_chain(offer.machine.id, disk.file, offer.above.get(disk.id))
    overlays = (disk.model_copy(update={"file": name}) for name in names)
    found = [await driver.survey(overlay, whole=False) for overlay in overlays]
    return DiskSurvey(*map(sum, zip(*found, strict=True)))


async def survey_copy(pools: Pools, disk: Disk, *, whole: bool) -> DiskSurvey:
    """Survey a disk without the zeroes that a migration skips."""
    content = await driver_for(pools, disk.pool).survey(disk, whole=whole)
    return content._replace(zero_bytes=0) if whole and content.is_mostly_zeroes else content
