"""Entries on Ceph's blocklist that outlast any suspension of a host.

Ceph confirms a new expiry but keeps an entry that exists, and librbd adds one of an hour when any
client breaks a silent owner's lock. ``profile rbd`` cannot remove an entry. So a short one is noted
in the index as ``blocklist/ADDRESS``, and whichever node first sees it gone adds a long one.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from typing import Final

from novacron.pacing import clock
from novacron.record import Record
from novacron.vm.storage.pool import PoolUnavailableError
from novacron.vm.storage.rbd.server import RbdServer

log = logging.getLogger("novacron.vm")

BLOCKLIST_SECONDS: Final = 5 * 365 * 86400.0  # Ceph's default of an hour is less than a night
SHORT_SECONDS: Final = 365 * 86400.0
ATTEMPTS: Final = 3
SHORT_ENTRY_HINT: Final = (
    "the nodes renew it just after it expires; to avoid that gap, replace it as Ceph's "
    "administrator while the VM's former host is off or suspended"
)
_PREFIX: Final = "blocklist/"


class ShortEntry(Record):
    address: str
    vm_name: str
    expires_at: float
    """Zero once Ceph has dropped it."""

    def summary(self) -> str:
        when = time.strftime("expires at %F %T %Z", time.localtime(self.expires_at))
        entry = f"Ceph's blocklist entry for a former QEMU of {self.vm_name}"
        return f"{entry} {when if self.expires_at else 'has expired'}"

    def replace_command(self) -> str:
        return (
            f"ceph osd blocklist rm {self.address} && "
            f"ceph osd blocklist add {self.address} {BLOCKLIST_SECONDS:.0f}"
        )


def _is_short(expires_at: float) -> bool:
    return expires_at < clock.wall() + SHORT_SECONDS


class Blocklist:
    def __init__(self, server: RbdServer) -> None:
        self._pool = server.pool.name
        self._call = server.call

    async def add(self, addresses: Sequence[str], vm_name: str) -> None:
        """Blocklist a VM's former clients. Raises VmError unless Ceph then lists them all."""
        expiries = await self._add_and_read_back(addresses)
        short = [ShortEntry(one, vm_name, at) for one, at in expiries.items() if _is_short(at)]
        if short:
            await self._call("update", {_PREFIX + one.address: vm_name for one in short})
        for one in short:
            text = "%s; %s: %s"
            details = one.summary(), SHORT_ENTRY_HINT, one.replace_command()
            log.warning(text, *details, extra={"vm": vm_name})

    async def _add_and_read_back(self, addresses: Sequence[str]) -> dict[str, float]:
        # An entry that expires at that moment takes the new one with it.
        for _ in range(ATTEMPTS):
            await self._call("blocklist", addresses, BLOCKLIST_SECONDS)
            expiries: dict[str, float] = await self._call("blocklisted", addresses)
            if not (missing := set(addresses) - expiries.keys()):
                return expiries
        raise PoolUnavailableError(
            f"cannot lock a former QEMU out of pool {self._pool}",
            why=f"Ceph's blocklist lacks {min(missing)}, although it was added",
            remedy="see `ceph osd blocklist ls` and `ceph status`",
        )

    async def _noted(self) -> list[ShortEntry]:
        notes = await self._call("keys", _PREFIX)
        names = {key.removeprefix(_PREFIX): name for key, name in notes.items()}
        expiries = await self._call("blocklisted", sorted(names)) if names else {}
        return [ShortEntry(one, name, expiries.get(one, 0.0)) for one, name in names.items()]

    async def short_entries(self) -> list[ShortEntry]:
        return [one for one in await self._noted() if _is_short(one.expires_at)]

    async def renew(self) -> list[ShortEntry]:
        """Replace the short entries that have expired, and return those that remain."""
        remaining = []
        for entry in await self._noted():
            if not entry.expires_at:
                expiries = await self._add_and_read_back([entry.address])
                entry = entry._replace(expires_at=expiries[entry.address])
            if _is_short(entry.expires_at):
                remaining.append(entry)
            else:
                await self._call("update", {_PREFIX + entry.address: None})
                text = "the blocklist entry of the VM's former Ceph client %s lasts for years"
                log.info(text, entry.address, extra={"vm": entry.vm_name})
        return remaining
