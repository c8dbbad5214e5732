"""A simulated host's watchdog device, and the launcher's rule for feeding it."""

from __future__ import annotations

TIMEOUT_SECONDS = 10
FEED_INTERVAL_SECONDS = 1.0
FENCE_MS = 2 * (TIMEOUT_SECONDS + 1) * 1000
"""What the launcher promises for a driver whose timeout is exact."""


class WatchdogDevice:
    """It runs from the first feed, also while the host is frozen, and cuts the host's power.

    Each launcher holds it from its start, because the node could pass only a real device.
    """

    def __init__(self, host):
        self._host = host
        self.path = host.root / "watchdog"
        self.path.touch()
        self.covered = []
        """The launchers' children that rely on it, and dead ones whose writes have not ended."""
        self._timer = None
        host.on_power_off.append(self._stop)

    def feed_unless_overdue(self, now_ms):
        """Do what ``host_watchdog_check`` does."""
        self.covered = [one for one in self.covered if one.may_write_again]
        writers = (one for one in self.covered if one.program.has_requests)
        if not any(0 < one.deadline_ms <= now_ms for one in writers):
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._host.world.scheduler.call_later(TIMEOUT_SECONDS, self.reset)

    def reset(self):
        name = self._host.name
        self._host.world.trace.record(
            "watchdog", f"{name}: the watchdog resets the host", host=name
        )
        self._host.power_off()

    def _stop(self):
        if self._timer is not None:
            self._timer.cancel()
        self.covered, self._timer = [], None
