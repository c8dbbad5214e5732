"""The blocks of a running guest's RAM: the main one, and one for each DIMM.

A migration numbers the pages of all blocks in one sequence, so that each gets lanes and deltas.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Mapping

from novacron.record import Record
from novacron.system.guest_ram import GuestRam, RamBlock
from novacron.units import MIB
from novacron.vm.qemu.command_line import RAM_ID
from novacron.vm.qemu.guest import Guest

REGION_BYTES = 2 * MIB
"""A lane carries whole regions, so that one thread faults in each huge page."""


class SendPlan(Record):
    ram: GuestRam | None
    recheck: bool = False
    """Whether the sender must look for writes that QEMU has missed."""
    pause: bool = False
    """Whether the guest must be paused throughout: such writes would be lost, or abort QEMU."""


def lay_out(sizes: Mapping[str, int]) -> list[RamBlock]:
    """Number the blocks of these sizes, given in the order of their creation. Pure.

    The order is that of QEMU's stream: the largest first. Both ends of a migration compute it, so
    it is part of the wire format.
    """
    blocks: list[RamBlock] = []
    for name, size_bytes in sorted(sizes.items(), key=lambda item: -item[1]):
        offset_bytes = -(-end_bytes(blocks) // REGION_BYTES) * REGION_BYTES
        blocks.append(RamBlock(name, offset_bytes, size_bytes))
    return blocks


def end_bytes(blocks: Iterable[RamBlock]) -> int:
    return max((block.offset_bytes + block.size_bytes for block in blocks), default=0)


async def query(guest: Guest) -> dict[RamBlock, int]:
    """Return the guest's blocks, each with the guest-physical address of its start."""
    sizes = {RAM_ID: int(await _property_of_main_block(guest, "size"))}
    # The pc machine maps the start of its RAM at address 0.
    addresses = {RAM_ID: 0}
    devices = [device["data"] for device in await guest.execute("query-memory-devices")]
    for dimm in sorted(devices, key=lambda dimm: dimm["slot"]):
        name = dimm["memdev"].rpartition("/")[2]
        sizes[name], addresses[name] = dimm["size"], dimm["addr"]
    return {block: addresses[block.name] for block in lay_out(sizes)}


async def is_private(guest: Guest) -> bool:
    """Return whether RAM is written through QEMU's process, which also reaches its DIMMs."""
    return not await _property_of_main_block(guest, "share")


async def _property_of_main_block(guest: Guest, name: str) -> int:
    return int(await guest.execute("qom-get", {"path": f"/objects/{RAM_ID}", "property": name}))


async def misses_writes(guest: Guest) -> bool:
    """Return whether QEMU's dirty log is unreliable; see ``native/src/pages/nc_pages_recheck.h``."""
    return (
        bool(await guest.execute("query-memory-devices"))
        and not (await guest.execute("query-kvm"))["enabled"]
    )


@contextlib.contextmanager
def forbidding_resume(guest: Guest, *, forbidden: bool) -> Iterator[None]:
    """Keep the operator and the controllers from resuming the guest during the block."""
    guest.must_stay_paused = forbidden
    try:
        yield
    finally:
        guest.must_stay_paused = False


async def aborts_at_writes(guest: Guest) -> bool:
    """Return whether QEMU would abort if the guest wrote during a migration.

    The fix of 9.0, which 8.2 may have too, resets the TLBs for a range as long as the DIMM but at
    the start of the main block, and asserts that the range ends there too.
    """
    if not await misses_writes(guest) or await _major_version(guest) < 8:
        return False
    sizes = {block.name: block.size_bytes for block in await query(guest)}
    return max(sizes.values()) > sizes[RAM_ID]


async def _major_version(guest: Guest) -> int:
    return int((await guest.execute("query-version"))["qemu"]["major"])


async def plan_sending(guest: Guest, opened: GuestRam | None, *, takes_dimms: bool) -> SendPlan:
    """Decide how to migrate the guest's RAM, given what of it could be *opened* here."""
    if opened is not None and opened.address and not opened.blocks:
        return SendPlan(opened)
    blocks = tuple(await query(guest))
    if len(blocks) == 1:
        return SendPlan(opened)
    unreliable = await misses_writes(guest)
    if not takes_dimms:
        return SendPlan(None, pause=unreliable)
    if opened is None or not opened.blocks:
        return SendPlan(GuestRam(-1, end_bytes(blocks), blocks=blocks), pause=unreliable)
    return SendPlan(opened, recheck=unreliable, pause=await aborts_at_writes(guest))
