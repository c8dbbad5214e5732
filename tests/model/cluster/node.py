"""``python -m tests.model.cluster.node DIRECTORY NAME SKEW PLANT MODULE …``: a program of one host.

The host has a boot id and a time of day of its own. Its nights fall when the model says so.
"""

from __future__ import annotations

import ctypes
import runpy
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from tests.model.cluster import stalls
from tests.model.cluster.plants import PLANTS
from tests.model.plants import _replace

_CLONE_NEWNS, _MS_BIND, _MS_REC_SLAVE = 0x20000, 0x1000, 0x84000
BACKUP_RETRY_SECONDS = 10.0
SCHEDULE_POLL_SECONDS = 1.0
RECOVERY_SECONDS = 40.0


def _use_boot_id(file: Path) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    if (
        libc.unshare(_CLONE_NEWNS)
        or libc.mount(None, b"/", None, _MS_REC_SLAVE, None)
        or libc.mount(bytes(file), b"/proc/sys/kernel/random/boot_id", None, _MS_BIND, None)
    ):
        raise OSError(ctypes.get_errno(), "cannot mount a boot id")


def _skew_clock(seconds: int) -> None:
    """As in tests/trials/skewed_node.py."""
    from novacron.vm.backups import processes

    # restic's locks have the true time, and are compared with the start of its process.
    processes.clock = SimpleNamespace(wall=time.time)
    true_ns = time.time_ns
    time.time_ns = lambda: true_ns() + seconds * 10**9
    time.time = lambda: time.time_ns() / 1e9


def _shorten_days(night: Path) -> None:
    """A schedule runs once a day, and repeats a failed backup after a quarter of an hour."""
    from novacron.orchestration.backups import core, runner

    core.latest_run = lambda schedule, now: float(night.read_text())
    runner.RETRY_SECONDS = BACKUP_RETRY_SECONDS
    runner.POLL_INTERVAL_SECONDS = min(runner.POLL_INTERVAL_SECONDS, SCHEDULE_POLL_SECONDS)


def _shorten_recoveries() -> None:
    """A host that has had a fault gets no VMs from another that still has it, for three minutes."""
    from novacron.orchestration.availability.outages import core

    _replace(core, "RECOVERY_SECONDS", RECOVERY_SECONDS)


def _evaluate_alerts_when_asked() -> None:
    """Otherwise a step would be judged by the alerts from before it."""
    from novacron.monitoring.alerts.service import Alerting

    view = Alerting.view

    async def fresh_view(self: Alerting) -> Any:
        await self.evaluate()
        return await view(self)

    _replace(Alerting, "view", fresh_view)


if __name__ == "__main__":
    directory, name, skew, plant, module = sys.argv[1:6]
    del sys.argv[1:6]
    _use_boot_id(Path(directory, f"{name}.boot"))
    _skew_clock(int(skew))
    if module == "novacron.boot" and (night := Path(directory, "night")).exists():
        _shorten_days(night)
        _shorten_recoveries()
        stalls.install(stalls.stall_file(Path(directory), name))
        _evaluate_alerts_when_asked()
    if plant:
        PLANTS[plant]()
    runpy.run_module(module, run_name="__main__")
