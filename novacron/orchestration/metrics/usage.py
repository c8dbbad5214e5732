"""Samples the resource usage of the host and of each running VM, for metrics and graphs."""

from __future__ import annotations

import contextlib
import logging
import os
import time
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.durable import write_atomically
from novacron.orchestration.containment import contained
from novacron.orchestration.controller import Controller
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.metrics.history import HOST_SUBJECT, UsageSampleHistory
from novacron.vm.errors import VmError
from novacron.vm.networks.drivers import USER_ADDRESS
from novacron.vm.qemu.guest import HEARTBEAT_TIMEOUT_SECONDS, Guest

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

SAMPLE_INTERVAL_SECONDS = 15.0
SAMPLES_PER_SAVE = 40

_running = observe.Gauge("novacron_vm_running", "VMs running on this node.")
_cpu = observe.Counter(
    "novacron_vm_cpu_seconds_total", "CPU time of a VM, including its devices.", ("vm",)
)
_memory = observe.Gauge(
    "novacron_vm_memory_bytes", "Host memory that a VM currently uses.", ("vm",)
)
_read = observe.Counter(
    "novacron_vm_disk_read_bytes_total", "Bytes a VM read from its disks.", ("vm",)
)
_written = observe.Counter(
    "novacron_vm_disk_written_bytes_total", "Bytes a VM wrote to its disks.", ("vm",)
)
_received = observe.Counter(
    "novacron_vm_network_received_bytes_total",
    "Bytes a VM received, as reported by its guest agent.",
    ("vm",),
)
_sent = observe.Counter(
    "novacron_vm_network_sent_bytes_total",
    "Bytes a VM sent, as reported by its guest agent.",
    ("vm",),
)
_restarts = observe.Gauge(
    "novacron_vm_restarts", "Automatic restarts of a VM since it was started.", ("vm",)
)

_COUNTERS = {"cpu": _cpu, "read": _read, "written": _written, "received": _received, "sent": _sent}
_QEMU_COUNTERS = ("cpu", "read", "written")
"""These restart at zero in each QEMU. The guest counts the others, also across a migration."""

Reading = tuple[float, float]
"""A total reported by the guest, and its age in seconds."""


class UsageSampler:
    """Periodically samples every VM. An unresponsive VM costs only its own timeout."""

    def __init__(self, power: VmPower, file: Path) -> None:
        self._file = file
        self._history = UsageSampleHistory()
        self._unsaved = False
        self._power = power
        self._last: dict[tuple[str, str], tuple[float, float]] = {}
        """By key and counter: the last sample and its time."""
        self._before_resets: dict[tuple[str, str], float] = {}
        """The sum of the values that each total had reached before its resets."""
        self._shown: set[str] = set()
        self._loaded = False
        self._using_file = trio.Lock()
        self._passes = 0
        self.controller = Controller("sample usage", self._sample)

    async def _sample(self, key: str) -> float:
        """Sample the usage of the host and its VMs, saving the history periodically."""
        await self._load_history_once()
        # Unlike the VMs' gauges, the history gets its first sample after a whole interval.
        if self._passes:
            await self._sample_host()
            self._unsaved = True
            if self._passes % SAMPLES_PER_SAVE == 0:
                await self.save()
        self._passes += 1
        await self.sample_vms()
        return SAMPLE_INTERVAL_SECONDS

    async def _load_history_once(self) -> None:
        async with self._using_file:
            if self._loaded:
                return
            try:
                self._history.load(await trio.Path(self._file).read_bytes())
            except FileNotFoundError:
                pass
            except (OSError, ValueError) as exc:
                log.warning(
                    "discarding the usage history, because %s cannot be read: %s", self._file, exc
                )
            self._loaded = True

    async def sample_vms(self) -> None:
        _running.set(len(self._power.guests))
        # A migration's destination QEMU would show a second series that starts at zero.
        guests = [guest for guest in self._power.guests.values() if self._power.is_in_use(guest)]
        self._drop_stopped({guest.name for guest in guests})
        async with trio.open_nursery() as nursery:
            for guest in guests:
                nursery.start_soon(self._sample_vm_logging_errors, guest)

    def view(self, span: str, subject: str = HOST_SUBJECT) -> responses.UsageHistory:
        """Return the usage history of the host, or of the VM with id *subject*."""
        return self._history.samples_as_json(subject, span, time.time())

    async def save(self) -> None:
        """Save the usage history for the next run of the node."""
        if not self._unsaved:
            return
        self._unsaved = False
        self._history.expire(time.time())
        try:
            async with self._using_file:
                await trio.to_thread.run_sync(write_atomically, self._file, self._history.dump())
        except OSError as exc:
            log.warning("cannot save the usage history to %s: %s", self._file, exc)

    async def export_history(self, id: str) -> bytes:
        """Serialise one VM's usage history, for :meth:`import_history` on another node."""
        await self._load_history_once()
        return self._history.dump(id)

    async def import_history(self, id: str, graphs: bytes) -> None:
        """Merge a migrated VM's usage history. Raises ValueError if it is corrupt."""
        await self._load_history_once()
        self._history.load(graphs, id)
        self._unsaved = True
        await self.save()

    async def export_counters(self, guest: Guest) -> tuple[dict[str, float], dict[str, Reading]]:
        """Return the counters that a migration carries over, without querying the guest agent."""
        fresh: dict[str, float] = {}
        with contextlib.suppress(OSError):
            fresh["cpu"], _ = await trio.to_thread.run_sync(_read_process_usage, guest.process.pid)
        with contextlib.suppress(VmError), trio.move_on_after(HEARTBEAT_TIMEOUT_SECONDS):
            await guest.wait_connected(HEARTBEAT_TIMEOUT_SECONDS)
            fresh |= await _query_disk_io_bytes(guest)
        run, counters, readings = _qemu_process_key(guest), {}, {}
        for what in _COUNTERS:
            counters[what] = self._offset(guest, what)
            last, then = self._last.get((run, what), (0.0, None))
            if what in _QEMU_COUNTERS:
                counters[what] += max(last, fresh.get(what, 0.0))
            elif then is not None:
                readings[what] = last, trio.current_time() - then
        return counters, readings

    def continue_from(self, guest: Guest, readings: Mapping[str, Reading]) -> None:
        """Seed the counters of a migrated VM from *readings*, so that its graphs have no gap."""
        at_launch = dict.fromkeys(_QEMU_COUNTERS, (0.0, guest.process_seconds))
        for what, (total, age_seconds) in {**readings, **at_launch}.items():
            self._last.setdefault(
                (_qemu_process_key(guest), what), (total, trio.current_time() - age_seconds)
            )

    async def _sample_host(self) -> None:
        # Where /proc hides the disks, psutil raises a kind of RuntimeError.
        with contextlib.suppress(OSError, RuntimeError, ValueError):
            memory, totals = await trio.to_thread.run_sync(_read_host_usage)
            self._history.add_sample(HOST_SUBJECT, "memory_bytes", memory, time.time())
            for what, total in totals.items():
                self._record_total(HOST_SUBJECT, HOST_SUBJECT, what, total)

    async def _sample_vm_logging_errors(self, guest: Guest) -> None:
        with contained("sample the usage of a VM", guest.name):
            await self._sample_vm(guest)

    async def _sample_vm(self, guest: Guest) -> None:
        with contextlib.suppress(OSError):
            seconds, resident = await trio.to_thread.run_sync(
                _read_process_usage, guest.process.pid
            )
            self._record_vm_counter(guest, "cpu", seconds)
            _memory.set(resident, guest.name)
            self._history.add_sample(guest.id, "memory_bytes", resident, time.time())
        _restarts.set(self._power.restarts.get(guest.id, 0), guest.name)
        with contextlib.suppress(VmError):
            for what, total in (await _query_disk_io_bytes(guest)).items():
                self._record_vm_counter(guest, what, total)
        with contextlib.suppress(VmError):
            await self._sample_network(guest)
        # Even if only a reading from before a migration is known, as for a paused guest.
        for what, counter in _COUNTERS.items():
            if last := self._last.get((_qemu_process_key(guest), what)):
                counter.values[(guest.name,)] = self._offset(guest, what) + last[0]

    async def _sample_network(self, guest: Guest) -> None:
        interfaces = await guest.agent.interfaces()
        self._record_vm_counter(guest, "received", sum(one.received for one in interfaces))
        self._record_vm_counter(guest, "sent", sum(one.sent for one in interfaces))
        if guest.bridged:
            if guest.user_netdev is not None:
                # Nothing but the guest itself can reach its addresses in the user network.
                interfaces = [one for one in interfaces if USER_ADDRESS not in one.addresses]
            guest.addresses = [address for one in interfaces for address in one.addresses]

    def _record_vm_counter(self, guest: Guest, what: str, total: float) -> None:
        self._record_total(guest.id, _qemu_process_key(guest), what, total)

    def _offset(self, guest: Guest, what: str) -> float:
        """Return how far a counter is ahead of the total that QEMU or the guest reports."""
        carried = (guest.carried_counters or {}).get(what, 0.0)
        return carried + self._before_resets.get((_qemu_process_key(guest), what), 0.0)

    def _record_total(self, subject: str, run: str, what: str, total: float) -> None:
        """Record the rate since the last sample; a total that decreased was reset."""
        now = trio.current_time()
        last, then = self._last.get((run, what), (0.0, now))
        self._last[run, what] = total, now
        if total < last:
            self._before_resets[run, what] = self._before_resets.get((run, what), 0.0) + last
        elif now > then:
            figure, scale = ("cpu_percent", 100) if what == "cpu" else (f"{what}_bps", 1)
            self._history.add_sample(
                subject, figure, scale * (total - last) / (now - then), time.time()
            )

    def _drop_stopped(self, running: set[str]) -> None:
        """Remove the metrics of VMs that are not running; their counters restart with them."""
        for name in self._shown - running:
            for family in (_cpu, _memory, _read, _written, _received, _sent, _restarts):
                family.values.pop((name,), None)
        self._shown = running
        alive = {HOST_SUBJECT, *map(_qemu_process_key, self._power.guests.values())}
        for key in [key for key in self._last if key[0] not in alive]:
            del self._last[key]
            self._before_resets.pop(key, None)


def _qemu_process_key(guest: Guest) -> str:
    """Return ``VM_ID:PID``, which tells one run of a VM's QEMU from the next."""
    return f"{guest.id}:{guest.process.pid}"


async def _query_disk_io_bytes(guest: Guest) -> dict[str, float]:
    blocks = await guest.execute("query-blockstats", wait_while_busy=False)
    return {
        "read": sum(one["stats"]["rd_bytes"] for one in blocks),
        "written": sum(one["stats"]["wr_bytes"] for one in blocks),
    }


def _read_host_usage() -> tuple[int, dict[str, float]]:
    """Return the host's used memory in bytes, and its CPU, disk and network totals since boot."""
    import psutil

    cpu, memory = psutil.cpu_times(), psutil.virtual_memory()
    totals = {"cpu": cpu.user + cpu.nice + cpu.system + cpu.irq + cpu.softirq}
    # Physical devices only: partitions, volumes and bridges count the same bytes again.
    for name, disk in psutil.disk_io_counters(perdisk=True).items():
        if os.path.exists(f"/sys/block/{name}/device"):
            totals["read"] = totals.get("read", 0) + disk.read_bytes
            totals["written"] = totals.get("written", 0) + disk.write_bytes
    for name, nic in psutil.net_io_counters(pernic=True).items():
        if os.path.exists(f"/sys/class/net/{name}/device"):
            totals["received"] = totals.get("received", 0) + nic.bytes_recv
            totals["sent"] = totals.get("sent", 0) + nic.bytes_sent
    return memory.total - memory.available, totals


def _read_process_usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU time in seconds and resident memory in bytes."""
    text = Path(f"/proc/{pid}/stat").read_bytes()
    fields = text[text.rindex(b")") + 2 :].split()
    ticks = int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK"), int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
