"""Samples the usage of the host and of each running machine, for metrics and graphs."""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import time
from pathlib import Path

import trio

from novacron import observe
from novacron.component import JsonObject
from novacron.durable import write_atomically
from novacron.orchestration.containment import contained
from novacron.orchestration.metrics.history import HOST, History
from novacron.orchestration.vms.power import Power
from novacron.vm.errors import VmError
from novacron.vm.qemu.guest import Guest

log = logging.getLogger("novacron.orchestration")

INTERVAL = 15.0
"""Seconds between two samples: what Prometheus asks for by default."""
SAVE_EVERY = 40
"""Samples that a crash may lose of the history."""

_running = observe.Gauge("novacron_vm_running", "Virtual machines that run on this node.")
_cpu = observe.Counter(
    "novacron_vm_cpu_seconds_total", "Processor time of a machine, its devices included.", ("vm",)
)
_memory = observe.Gauge(
    "novacron_vm_memory_bytes", "Memory of the host that a machine holds now.", ("vm",)
)
_read = observe.Counter(
    "novacron_vm_disk_read_bytes_total", "Bytes a machine read from its disks.", ("vm",)
)
_written = observe.Counter(
    "novacron_vm_disk_written_bytes_total", "Bytes a machine wrote to its disks.", ("vm",)
)
_received = observe.Counter(
    "novacron_vm_network_received_bytes_total",
    "Bytes a machine received, as its guest agent says.",
    ("vm",),
)
_sent = observe.Counter(
    "novacron_vm_network_sent_bytes_total",
    "Bytes a machine sent, as its guest agent says.",
    ("vm",),
)
_restarts = observe.Gauge(
    "novacron_vm_restarts", "Restarts of a machine by its policy since it was started.", ("vm",)
)


class Usage:
    """Samples every machine now and then. One that does not answer costs its own deadline alone."""

    def __init__(self, power: Power, file: Path) -> None:
        self._file = file
        self._history = History()
        self._unsaved = False
        self._power = power
        self._last: dict[tuple[str, str], tuple[float, float]] = {}
        """Each total as it was sampled last, and when."""
        self._shown: set[str] = set()

    async def run(self) -> None:
        try:
            self._history.load(await trio.Path(self._file).read_bytes())
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as exc:
            log.warning("graphs begin anew, since %s cannot be read: %s", self._file, exc)
        for number in itertools.count(1):
            guests = list(self._power.guests.values())
            _running.set(len(guests))
            self._forget({guest.name for guest in guests})
            async with trio.open_nursery() as nursery:
                for guest in guests:
                    nursery.start_soon(self._sample, guest)
            await trio.sleep(INTERVAL)
            await self._sample_host()
            self._unsaved = True
            if number % SAVE_EVERY == 0:
                await self.save()

    def view(self, span: str, subject: str = HOST) -> JsonObject:
        """The history of the host, or of the machine with that id."""
        return self._history.view(subject, span, time.time())

    async def save(self) -> None:
        """Keep the history for the next run of the node."""
        if not self._unsaved:
            return
        self._unsaved = False
        self._history.expire(time.time())
        try:
            await trio.to_thread.run_sync(write_atomically, self._file, self._history.dump())
        except OSError as exc:
            log.warning("cannot keep the graphs in %s: %s", self._file, exc)

    async def _sample_host(self) -> None:
        # Where /proc hides the disks, psutil raises a kind of RuntimeError.
        with contextlib.suppress(OSError, RuntimeError, ValueError):
            memory, totals = await trio.to_thread.run_sync(_host)
            self._history.add(HOST, "memory_bytes", memory, time.time())
            for what, total in totals.items():
                self._advance(HOST, HOST, what, total)

    async def _sample(self, guest: Guest) -> None:
        with contained("sample the usage of a VM", guest.name):
            await self._sample_vm(guest)

    async def _sample_vm(self, guest: Guest) -> None:
        with contextlib.suppress(OSError):
            seconds, resident = await trio.to_thread.run_sync(_process, guest.process.pid)
            self._count(_cpu, guest, "cpu", seconds)
            _memory.set(resident, guest.name)
            self._history.add(guest.id, "memory_bytes", resident, time.time())
        _restarts.set(self._power.restarts.get(guest.id, 0), guest.name)
        with contextlib.suppress(VmError):
            blocks = await guest.execute("query-blockstats", wait_while_busy=False)
            self._count(_read, guest, "read", sum(one["stats"]["rd_bytes"] for one in blocks))
            self._count(_written, guest, "written", sum(one["stats"]["wr_bytes"] for one in blocks))
        with contextlib.suppress(VmError):
            await self._ask_agent(guest)

    async def _ask_agent(self, guest: Guest) -> None:
        interfaces = await guest.agent.interfaces()
        self._count(_received, guest, "received", sum(one.received for one in interfaces))
        self._count(_sent, guest, "sent", sum(one.sent for one in interfaces))
        if guest.bridged:
            guest.addresses = [address for one in interfaces for address in one.addresses]

    def _count(self, counter: observe.Counter, guest: Guest, what: str, total: float) -> None:
        run = f"{guest.id}:{guest.process.pid}"
        counter.inc(guest.name, by=self._advance(guest.id, run, what, total))

    def _advance(self, subject: str, run: str, what: str, total: float) -> float:
        """Note the rate, and return what came since the last sample. A total that went back began anew."""
        now = trio.current_time()
        last, then = self._last.get((run, what), (0.0, now))
        self._last[run, what] = total, now
        if total < last:
            return total
        if now > then:
            figure, scale = ("cpu_percent", 100) if what == "cpu" else (f"{what}_bps", 1)
            self._history.add(subject, figure, scale * (total - last) / (now - then), time.time())
        return total - last

    def _forget(self, running: set[str]) -> None:
        """A machine that does not run has no figures; its counters begin anew with it."""
        for name in self._shown - running:
            for family in (_cpu, _memory, _read, _written, _received, _sent, _restarts):
                family.values.pop((name,), None)
        self._shown = running
        alive = {f"{guest.id}:{guest.process.pid}" for guest in self._power.guests.values()}
        alive.add(HOST)
        self._last = {key: value for key, value in self._last.items() if key[0] in alive}


def _host() -> tuple[int, dict[str, float]]:
    """Bytes of memory in use, and totals since the host started."""
    import psutil

    cpu, memory = psutil.cpu_times(), psutil.virtual_memory()
    totals = {"cpu": cpu.user + cpu.nice + cpu.system + cpu.irq + cpu.softirq}
    # Devices alone: partitions, volumes and bridges count the same bytes again.
    for name, disk in psutil.disk_io_counters(perdisk=True).items():
        if os.path.exists(f"/sys/block/{name}/device"):
            totals["read"] = totals.get("read", 0) + disk.read_bytes
            totals["written"] = totals.get("written", 0) + disk.write_bytes
    for name, card in psutil.net_io_counters(pernic=True).items():
        if os.path.exists(f"/sys/class/net/{name}/device"):
            totals["received"] = totals.get("received", 0) + card.bytes_recv
            totals["sent"] = totals.get("sent", 0) + card.bytes_sent
    return memory.total - memory.available, totals


def _process(pid: int) -> tuple[float, int]:
    """Processor time in seconds and resident memory in bytes."""
    text = Path(f"/proc/{pid}/stat").read_bytes()
    fields = text[text.rindex(b")") + 2 :].split()
    ticks = int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK"), int(fields[21]) * os.sysconf("SC_PAGE_SIZE")
