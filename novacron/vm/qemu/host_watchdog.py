"""The host's watchdog device, which resets the host if a guarded QEMU may write too late."""

from __future__ import annotations

from novacron.record import Record


class HostWatchdog(Record):
    """The last known state of the device."""

    seconds: float = 0.0
    """The time from its last feed to the reset; 0 if it is not armed."""
    problem: str = ""
    """Why a configured device is not armed."""
