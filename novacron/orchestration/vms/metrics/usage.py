"""Samples the resource usage of the host and of each running VM, for metrics and graphs."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.orchestration.frame.containment import contained
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.host import Host
from novacron.orchestration.vms.metrics import probes
from novacron.orchestration.vms.metrics.history import FIGURES, HOST_SUBJECT, figures_as_json
from novacron.orchestration.vms.metrics.store import UsageStore
from novacron.pacing import stalls
from novacron.vm.devices import tap_records
from novacron.vm.errors import VmError
from novacron.vm.networks.drivers import USER_ADDRESS
from novacron.vm.qemu import balloon
from novacron.vm.qemu.guest import HEARTBEAT_TIMEOUT_SECONDS, Guest

if TYPE_CHECKING:
    from novacron import responses

SAMPLE_INTERVAL_SECONDS = 15.0
SAMPLES_PER_SAVE = 40
STALE_SECONDS = 4 * SAMPLE_INTERVAL_SECONDS
"""A host's sample of this age no longer counts as its present use."""

_running = observe.Gauge("novacron_vm_running", "VMs running on this node.")
_cpu = observe.Counter(
    "novacron_vm_cpu_seconds_total", "CPU time of a VM, including its devices.", ("vm",)
)
_memory = observe.Gauge(
    "novacron_vm_memory_bytes", "Host memory that a VM currently uses.", ("vm",)
)
_guest_memory = observe.Gauge(
    "novacron_vm_guest_memory_bytes",
    "Memory that a guest uses without its caches, if its balloon driver reports it.",
    ("vm",),
)
_read = observe.Counter(
    "novacron_vm_disk_read_bytes_total", "Bytes a VM read from its disks.", ("vm",)
)
_written = observe.Counter(
    "novacron_vm_disk_written_bytes_total", "Bytes a VM wrote to its disks.", ("vm",)
)
_received = observe.Counter(
    "novacron_vm_network_received_bytes_total",
    "Bytes a VM received. Only its guest agent can count those in the user network.",
    ("vm",),
)
_sent = observe.Counter(
    "novacron_vm_network_sent_bytes_total",
    "Bytes a VM sent. Only its guest agent can count those in the user network.",
    ("vm",),
)
_restarts = observe.Gauge(
    "novacron_vm_restarts", "Automatic restarts of a VM since it was started.", ("vm",)
)

_COUNTERS = {
    _cpu: ("cpu",),
    _read: ("read",),
    _written: ("written",),
    _received: ("tap_received", "received"),
    _sent: ("tap_sent", "sent"),
}
"""The totals whose sum each metric is."""
_QEMU_COUNTERS = ("cpu", "read", "written", "tap_received", "tap_sent")
"""These restart at zero in each QEMU."""
_GUEST_COUNTERS = ("received", "sent")
"""The traffic that passes no known tap. The guest counts it, also across a migration."""

Reading = tuple[float, float]
"""A total reported by the guest, and its age in seconds."""
Traffic = Mapping[str, tuple[int, int]]


class UsageSampler:
    """Periodically samples every VM. An unresponsive VM costs only its own timeout."""

    def __init__(self, host: Host, file: Path) -> None:
        self.store = UsageStore(file, lambda: host.inventory.vms)
        self._host = host
        self._power = host.power
        self._last: dict[tuple[str, str], tuple[float, float]] = {}
        """By key and counter: the last sample and its time."""
        self._before_resets: dict[tuple[str, str], float] = {}
        """The sum of the values that each total had reached before its resets."""
        self._guest_memory: dict[str, int | None] = {}
        """The last report by key, once QEMU has been told to collect them."""
        self._latest: dict[str, dict[str, float]] = {}
        """By key: the figures of the last pass."""
        self._host_sample: tuple[float, Mapping[str, float]] | None = None
        """The time and the figures of the host's last sample."""
        self._shown: set[str] = set()
        self._passes = 0
        self.controller = Controller("sample usage", self._sample)

    async def _sample(self, key: str) -> float:
        """Sample the usage of the host and its VMs, saving the history periodically."""
        await self.store.archive_if_due()
        # Unlike the VMs' gauges, the history gets its first sample after a whole interval.
        if self._passes:
            await self._sample_host()
            if self._passes % SAMPLES_PER_SAVE == 0:
                await self.store.save()
        self._passes += 1
        await self.sample_vms()
        return SAMPLE_INTERVAL_SECONDS

    async def sample_vms(self) -> None:
        _running.set(len(self._power.all_guests()))
        # A migration's destination QEMU would show a second series that starts at zero.
        guests = [guest for guest in self._power.all_guests() if self._power.is_in_use(guest)]
        self._drop_stopped({guest.name for guest in guests})
        if guests:
            processes, traffic = await self._read_kernel_counters(guests)
            async with trio.open_nursery() as nursery:
                for guest in guests:
                    process = processes.get(guest.process.pid)
                    nursery.start_soon(self._sample_vm_logging_errors, guest, process, traffic)

    def latest(self) -> list[responses.VmUsage]:
        """Return what each running VM used in the last pass."""
        return [
            {
                "id": guest.id,
                "name": guest.name,
                **figures_as_json(figures.get(name, math.nan) for name in FIGURES),
            }
            for guest in self._power.all_guests()
            if (figures := self._latest.get(_qemu_process_key(guest))) and not guest.migrated_to
        ]

    def latest_of_host(self) -> responses.HostUsage | None:
        """Return what the host used in the last pass, unless that is stale."""
        if self._host_sample is None:
            return None
        at, figures = self._host_sample
        if trio.current_time() - at > STALE_SECONDS:
            return None
        cpu = figures.get("cpu_percent")
        return {"cpu_percent": cpu and round(cpu, 1), "memory_bytes": int(figures["memory_bytes"])}

    async def export_counters(self, guest: Guest) -> tuple[dict[str, float], dict[str, Reading]]:
        """Return the counters that a migration carries over, without querying the guest agent."""
        processes, traffic = await self._read_kernel_counters([guest])
        fresh = _tap_totals(guest, traffic)
        fresh["cpu"], _ = processes.get(guest.process.pid, (0.0, 0))
        with contextlib.suppress(VmError), stalls.move_on_after(HEARTBEAT_TIMEOUT_SECONDS):
            await guest.wait_connected(HEARTBEAT_TIMEOUT_SECONDS)
            fresh |= await probes.query_disk_io_bytes(guest)
        run, counters, readings = _qemu_process_key(guest), {}, {}
        for what in (*_QEMU_COUNTERS, *_GUEST_COUNTERS):
            counters[what] = self._offset(guest, what)
            last, then = self._last.get((run, what), (0.0, None))
            if what in _QEMU_COUNTERS:
                counters[what] += max(last, fresh.get(what, 0.0))
            elif then is not None:
                readings[what] = last, trio.current_time() - then
        return counters, readings

    def continue_from(self, guest: Guest, readings: Mapping[str, Reading]) -> None:
        """Seed the counters of a migrated VM from *readings*, so that its graphs have no gap."""
        counted = [what for what in _QEMU_COUNTERS if guest.bridged or not what.startswith("tap_")]
        at_launch = dict.fromkeys(counted, (0.0, guest.process_seconds))
        for what, (total, age_seconds) in {**readings, **at_launch}.items():
            self._last.setdefault(
                (_qemu_process_key(guest), what), (total, trio.current_time() - age_seconds)
            )

    async def _sample_host(self) -> None:
        # Where /proc hides the disks, psutil raises a kind of RuntimeError.
        with contextlib.suppress(OSError, RuntimeError, ValueError):
            memory, totals = await trio.to_thread.run_sync(probes.read_host_usage)
            figures: dict[str, float] = {"memory_bytes": memory}
            self._add_rates(figures, HOST_SUBJECT, totals)
            self.store.add(HOST_SUBJECT, figures)
            self._host_sample = trio.current_time(), figures

    async def _read_kernel_counters(
        self, guests: Sequence[Guest]
    ) -> tuple[dict[int, tuple[float, int]], Traffic]:
        """Read the processes and taps of all *guests* in one thread, which costs more than they do."""
        for guest in guests:
            if guest.taps is None and (vm := self._host.inventory.vms.get(guest.id)):
                nics = (await self._host.hypervisor.hardware(vm)).nics
                guest.taps = await trio.to_thread.run_sync(tap_records.find, guest.directory, nics)
        pids, has_taps = [one.process.pid for one in guests], any(one.taps for one in guests)
        return await trio.to_thread.run_sync(
            lambda: (
                self._host.hypervisor.processes.usage(pids),
                probes.read_tap_traffic() if has_taps else {},
            )
        )

    async def _sample_vm_logging_errors(
        self, guest: Guest, process: tuple[float, int] | None, traffic: Traffic
    ) -> None:
        with contained("sample the usage of a VM", guest.name):
            await self._sample_vm(guest, process, traffic)

    async def _sample_vm(
        self, guest: Guest, process: tuple[float, int] | None, traffic: Traffic
    ) -> None:
        run = _qemu_process_key(guest)
        figures: dict[str, float] = {}
        self._add_rates(figures, run, _tap_totals(guest, traffic))
        if process is not None:
            self._add_rates(figures, run, {"cpu": process[0]})
            figures["memory_bytes"] = process[1]
            _memory.set(process[1], guest.name)
        _restarts.set(self._power.state(guest.id).restarts, guest.name)
        with contextlib.suppress(VmError):
            self._add_rates(figures, run, await probes.query_disk_io_bytes(guest))
            await self._sample_guest_memory(guest)
        if (used := self._guest_memory.get(run)) is None:
            _guest_memory.values.pop((guest.name,), None)
        else:
            figures["guest_memory_bytes"] = used
            _guest_memory.set(used, guest.name)
        with contextlib.suppress(VmError):
            self._add_rates(figures, run, await self._query_agent(guest))
        self._latest[run] = figures
        self.store.add(guest.id, figures)
        # Even if only a reading from before a migration is known, as for a paused guest.
        for counter, parts in _COUNTERS.items():
            if known := [last[0] for what in parts if (last := self._last.get((run, what)))]:
                offset = sum(self._offset(guest, what) for what in parts)
                counter.values[(guest.name,)] = offset + sum(known)

    async def _sample_guest_memory(self, guest: Guest) -> None:
        run = _qemu_process_key(guest)
        if run not in self._guest_memory:
            await balloon.start_reports(guest)
        elif self._passes % 2:  # The guest reports only that often.
            return
        report = await balloon.last_report(guest)
        self._guest_memory[run] = report.total_bytes - report.available_bytes if report else None

    async def _query_agent(self, guest: Guest) -> dict[str, float]:
        """Note the guest's addresses, and return the totals of the traffic that no tap counts."""
        interfaces = reachable = await guest.agent.interfaces()
        if guest.bridged:
            if guest.user_netdev is not None:
                # Nothing but the guest itself can reach its addresses in the user network.
                reachable = [one for one in interfaces if USER_ADDRESS not in one.addresses]
            guest.addresses = [address for one in reachable for address in one.addresses]
        if guest.taps is None:  # Its NICs have changed during this pass.
            return {}
        if guest.taps:
            if guest.user_netdev is None:
                return {}
            interfaces = [one for one in interfaces if USER_ADDRESS in one.addresses]
        return {
            "received": sum(one.received for one in interfaces),
            "sent": sum(one.sent for one in interfaces),
        }

    def _offset(self, guest: Guest, what: str) -> float:
        """Return how far a counter is ahead of the total that QEMU or the guest reports."""
        carried = (guest.carried_counters or {}).get(what, 0.0)
        return carried + self._before_resets.get((_qemu_process_key(guest), what), 0.0)

    def _add_rates(self, figures: dict[str, float], run: str, totals: Mapping[str, float]) -> None:
        """Add the rates since the last sample to *figures*; a total that decreased was reset."""
        now = trio.current_time()
        for what, total in totals.items():
            last, then = self._last.get((run, what), (0.0, now))
            self._last[run, what] = total, now
            if total < last:
                self._before_resets[run, what] = self._before_resets.get((run, what), 0.0) + last
            elif now > then:
                name = what.removeprefix("tap_")
                figure, scale = ("cpu_percent", 100) if name == "cpu" else (f"{name}_bps", 1)
                figures[figure] = figures.get(figure, 0.0) + scale * (total - last) / (now - then)

    def _drop_stopped(self, running: set[str]) -> None:
        """Remove the metrics of VMs that are not running; their counters restart with them."""
        for name in self._shown - running:
            for counter in _COUNTERS:
                counter.values.pop((name,), None)
            for gauge in (_memory, _guest_memory, _restarts):
                gauge.values.pop((name,), None)
        self._shown = running
        alive = {HOST_SUBJECT, *map(_qemu_process_key, self._power.all_guests())}
        for key in [key for key in self._last if key[0] not in alive]:
            del self._last[key]
            self._before_resets.pop(key, None)
        for run in (self._latest.keys() | self._guest_memory.keys()) - alive:
            self._latest.pop(run, None)
            self._guest_memory.pop(run, None)


def _qemu_process_key(guest: Guest) -> str:
    """Return ``VM_ID:PID``, which tells one run of a VM's QEMU from the next."""
    return f"{guest.id}:{guest.process.pid}"


def _tap_totals(guest: Guest, traffic: Traffic) -> dict[str, float]:
    if not guest.taps or not all(name in traffic for name in guest.taps):
        return {}
    return {
        "tap_received": sum(traffic[name][0] for name in guest.taps),
        "tap_sent": sum(traffic[name][1] for name in guest.taps),
    }
