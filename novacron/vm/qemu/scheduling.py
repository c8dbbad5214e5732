"""Gives each running VM its CPU shares, and the CPUs of the NUMA node that its memory prefers.

Nothing is stored. A VM's node is on QEMU's command line, and its shares and CPUs are read from the
kernel, so that neither a restart of the node nor one of the launcher loses them.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import AsyncIterator, Collection, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final
from weakref import WeakKeyDictionary

import trio

from novacron.files.hung_mounts import run_or_abandon
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.vm.errors import VmError, VmUnavailableError
from novacron.vm.qemu import numa
from novacron.vm.qemu.command_line import SANDBOX
from novacron.vm.qemu.guest import Guest
from novacron.vm.qemu.installation import Qemu
from novacron.vm.qemu.launcher import UNIT, Launcher
from novacron.vm.qemu.numa import Choice, Load, NumaNode, Size
from novacron.vm.qemu.processes import Scheduling
from novacron.vm.settings import DEFAULT_CPU_SHARES
from novacron.vm.spec import Hardware, Vm

log = logging.getLogger("novacron.vm")

TIMEOUT_SECONDS: Final = hang_timeout(3.0)
"""Short, because a start or an edit waits. :meth:`VmScheduling.reconcile` catches up."""
PROBE_TIMEOUT_SECONDS: Final = hang_timeout(10.0)
PROBE_AGAIN_SECONDS: Final = 60.0  # So that many starts do not each wait for a probe that fails.
_MISSING_DEVICE: Final = "end-of-probe"
_NO_CONTROLLER: Final = "the VM launcher has no cgroup v2 with the {} controller on this host"
_DELEGATE: Final = f"run the launcher as {UNIT} under cgroup v2"


class SchedulingReport(Record):
    numa_node: int | None = None
    numa_why: str = ""
    """Why the VM has no node, or why its vCPUs or its memory are not all there."""
    shares_warning: str = ""


@dataclass
class _Tenant:
    shares: int
    wants_node: bool
    choice: Choice | None = None
    """None until the command line of an adopted QEMU has been read."""
    is_settled: bool = False
    """Whether it needs, and has, only the kernel's defaults."""
    sample: tuple[float, float] | None = None  # a time, and the CPU seconds that it had used
    failure: str = ""
    lock: trio.Lock = field(default_factory=trio.Lock)


class VmScheduling:
    """No failure here keeps a VM from running; :meth:`report` tells what it lacks."""

    def __init__(self, launcher: Launcher) -> None:
        self._launcher = launcher
        self._processes = launcher.processes
        self._tenants: WeakKeyDictionary[Guest, _Tenant] = WeakKeyDictionary()
        self._starting: list[tuple[int, Size]] = []
        self._allowed: Scheduling | None = None
        """The launcher's own CPUs and nodes, to which an operator may have limited all VMs."""
        self._probed: tuple[str, str] | None = None
        self._refusal, self._probe_again_at = "", math.inf
        self._probe_lock = trio.Lock()

    @cached_property
    def _has_several_nodes(self) -> bool:
        return sum(bool(one.cpus and one.memory_bytes) for one in self._processes.numa_nodes()) > 1

    def follow(self, guest: Guest, vm: Vm) -> None:
        """Take the settings of *vm* for its *guest*, from the next :meth:`apply` or pass on."""
        tenant = self._tenants.get(guest)
        if tenant is None:
            self._tenants[guest] = _Tenant(vm.cpu_shares, vm.numa == "auto")
        elif (tenant.shares, tenant.wants_node) != (vm.cpu_shares, vm.numa == "auto"):
            tenant.shares, tenant.wants_node = vm.cpu_shares, vm.numa == "auto"
            tenant.is_settled = False

    @property
    def has_work(self) -> bool:
        return any(not one.is_settled for one in self._tenants.values())

    async def check_shares(self, what: str) -> None:
        """Raise VmUnavailableError (*what*) if this host cannot give CPU shares."""
        if not (await self._read_launcher()).weight:
            raise VmUnavailableError(
                what,
                why=f"CPU shares would have no effect: {_NO_CONTROLLER.format('cpu')}",
                remedy=f"{_DELEGATE}, choose another node, or use --cpu-shares {DEFAULT_CPU_SHARES}",
            )

    @contextlib.asynccontextmanager
    async def choosing(
        self, vm: Vm, qemu: Qemu, near: Collection[int], *, disks_only: bool
    ) -> AsyncIterator[Choice]:
        """Choose a node for *vm*. Launch its QEMU and call :meth:`started` inside the block.

        *near* are the nodes of its PCI devices.
        """
        if disks_only or vm.numa == "off" or not self._has_several_nodes:
            yield Choice(None)
            return
        if why := await self._why_unsupported(qemu):
            yield Choice(None, why)
            return
        await self._read_adopted()
        # Nothing waits from here to the reservation, so VMs that start at once see each other.
        nodes, size = self._nodes(), Size(vm.cpus, vm.memory_bytes)
        residents = [
            (node.id, _size_of(guest))
            for guest in self._running()
            if (node := self._home(guest, nodes))
        ]
        choice = numa.choose(size, nodes, [*residents, *self._starting], near)
        reserved = [] if choice.node is None else [(choice.node, size)]
        self._starting += reserved
        try:
            yield choice
        finally:
            for one in reserved:
                self._starting.remove(one)

    async def started(self, guest: Guest, choice: Choice) -> None:
        tenant = self._tenants[guest]
        tenant.choice = choice
        tenant.is_settled = self._needs_only_defaults(tenant)
        with trio.CancelScope(shield=True):  # The caller must get to supervise the guest.
            await self.apply(guest, confine=True)

    async def node_for(self, guest: Guest, grown: Hardware) -> int | None:
        """Return the node that a new DIMM is to prefer, with which the guest will be *grown*."""
        if not self._has_several_nodes:
            return None
        await self._read_adopted()
        node = self._home(guest, self._nodes())
        return node.id if node and numa.fits(_size_of(grown), node) else None

    async def apply(self, guest: Guest, *, confine: bool | None = None) -> None:
        """Bring the kernel in line with the guest's settings and size, or log why that fails.

        *confine*: whether its vCPUs are to keep to its node, if it has one; None leaves that.
        """
        if (tenant := self._tenants.get(guest)) is None or tenant.is_settled:
            return
        failure = "the VM launcher did not respond"
        with stalls.move_on_after(TIMEOUT_SECONDS):
            try:
                async with tenant.lock:
                    failure = await self._apply(guest, tenant, confine)
            except VmError as exc:
                failure = str(exc)
        if failure and failure != tenant.failure and guest.is_alive:
            log.warning(
                "cannot set the VM's CPU shares or CPUs: %s", failure, extra={"vm": guest.name}
            )
        tenant.failure = failure

    async def _apply(self, guest: Guest, tenant: _Tenant, confine: bool | None) -> str:
        await self._read_adopted()
        found, shares = await self._read(guest), tenant.shares
        cpus = self._missing_cpus(guest, found, self._nodes(), confine)
        weight = shares if found.weight and found.weight != shares else 0
        if weight or cpus:
            await self._launcher.schedule(guest.id, weight, numa.format_cpus(cpus))
        tenant.is_settled = shares == tenant.shares and self._needs_only_defaults(tenant)
        return "" if found.weight or shares == DEFAULT_CPU_SHARES else _NO_CONTROLLER.format("cpu")

    def _missing_cpus(
        self, guest: Guest, found: Scheduling, nodes: Sequence[NumaNode], confine: bool | None
    ) -> frozenset[int]:
        """Return the CPUs that the guest is to have, or none if it has them."""
        home = self._home(guest, nodes)
        if not (self._has_several_nodes and found.has_cpuset) or (home and confine is None):
            return frozenset()
        wanted = home.cpus if home and confine else _cpus_of(nodes)
        # The kernel also lists CPUs that are offline.
        return frozenset() if found.cpus & self._online_cpus() == wanted else wanted

    async def reconcile(self) -> None:
        """Release the vCPUs of VMs from crowded nodes, confine them again, and repair the rest."""
        guests = [guest for guest in self._running() if not self._tenants[guest].is_settled]
        await self._read_adopted()
        pids = [guest.process.pid for guest in guests]
        usage, found = await trio.to_thread.run_sync(
            lambda: (self._processes.usage(pids), [*map(self._processes.scheduling, pids)])
        )
        nodes, online = self._nodes(), self._online_cpus()
        loads: dict[NumaNode, dict[Guest, Load]] = {node: {} for node in nodes}
        for guest, now in zip(guests, found, strict=True):
            used_cpus = self._measure(guest, usage.get(guest.process.pid, (0.0, 0))[0])
            if (home := self._home(guest, nodes)) and used_cpus is not None:
                loads[home][guest] = Load(guest.cpus, used_cpus, now.cpus & online <= home.cpus)
        confined: dict[Guest, bool] = {}
        for node, its in loads.items():
            confined.update(zip(its, numa.confine(len(node.cpus), [*its.values()]), strict=True))
        for guest, now in zip(guests, found, strict=True):
            tenant, confine = self._tenants[guest], confined.get(guest)
            is_right = now.weight == tenant.shares and not self._missing_cpus(
                guest, now, nodes, confine
            )
            if not is_right or tenant.failure or self._needs_only_defaults(tenant):
                await self.apply(guest, confine=confine)

    def _measure(self, guest: Guest, cpu_seconds: float) -> float | None:
        """Return how many CPUs the guest has used since the last pass; None in its first."""
        tenant, now = self._tenants[guest], trio.current_time()
        last, tenant.sample = tenant.sample, (now, cpu_seconds)
        return max(0.0, cpu_seconds - last[1]) / (now - last[0]) if last and now > last[0] else None

    async def report(self, guest: Guest) -> SchedulingReport:
        """Return what the kernel gives the guest now. It does not ask the launcher or QEMU."""
        if (tenant := self._tenants.get(guest)) is None or tenant.is_settled:
            return SchedulingReport()
        await self._read_adopted()
        found, warning = await self._read(guest), ""
        if not found.weight and tenant.shares != DEFAULT_CPU_SHARES:
            warning = f"the VM's CPU shares have no effect: {_NO_CONTROLLER.format('cpu')}; {_DELEGATE}, or migrate the VM"
        elif found.weight not in (0, tenant.shares):
            why = tenant.failure or "the node is about to correct that"
            warning = f"the VM has {found.weight} CPU shares instead of {tenant.shares}: {why}"
        node, why = self._describe_node(guest, found)
        if node is not None:
            used = await trio.to_thread.run_sync(self._processes.memory_by_node, guest.process.pid)
            why = "; ".join(filter(None, (why, numa.describe_spill(node, used))))
        return SchedulingReport(node, why, warning)

    def _describe_node(self, guest: Guest, found: Scheduling) -> tuple[int | None, str]:
        tenant, nodes = self._tenants[guest], self._nodes()
        if not (self._has_several_nodes and tenant.wants_node):
            return None, ""
        if home := self._home(guest, nodes):
            if found.cpus & self._online_cpus() <= home.cpus:
                return home.id, ""
            why = tenant.failure or "they return once the node has the time for them"
            return home.id, f"its vCPUs use all nodes: {why}"
        choice = tenant.choice or Choice(None)
        if choice.node is not None:
            return None, f"the VM has outgrown node {choice.node}"
        if not any(numa.fits(_size_of(guest), node) for node in nodes):
            return None, "the VM is larger than any node"
        return None, choice.why_none or "one is chosen at the VM's next start or migration"

    def _needs_only_defaults(self, tenant: _Tenant) -> bool:
        return tenant.shares == DEFAULT_CPU_SHARES and not self._has_several_nodes

    def _running(self) -> list[Guest]:
        """Return the guests that still run, and stop looking after the others."""
        running = []
        for guest, tenant in [*self._tenants.items()]:
            if guest.is_alive:
                running.append(guest)
            else:
                tenant.is_settled = True
        return running

    def _online_cpus(self) -> frozenset[int]:
        return _cpus_of(self._processes.numa_nodes())

    def _nodes(self) -> list[NumaNode]:
        """Return the host's nodes, each with the CPUs and memory that VMs may use."""
        nodes = self._processes.numa_nodes() if self._has_several_nodes else []
        if (allowed := self._allowed) is None or not allowed.cpus:
            return nodes
        return [
            node._replace(
                cpus=node.cpus & allowed.cpus,
                memory_bytes=node.memory_bytes if node.id in allowed.memory_nodes else 0,
            )
            for node in nodes
        ]

    def _home(self, guest: Guest, nodes: Sequence[NumaNode]) -> NumaNode | None:
        tenant = self._tenants.get(guest)
        if tenant is None or tenant.choice is None or not tenant.wants_node:
            return None
        chosen = (node for node in nodes if node.id == tenant.choice.node)
        return next((node for node in chosen if numa.fits(_size_of(guest), node)), None)

    async def _read(self, guest: Guest) -> Scheduling:
        return await trio.to_thread.run_sync(self._processes.scheduling, guest.process.pid)

    async def _read_launcher(self) -> Scheduling:
        pid = await self._launcher.pid()
        self._allowed = await trio.to_thread.run_sync(self._processes.scheduling, pid)
        return self._allowed

    async def _read_adopted(self) -> None:
        """Learn the nodes of the VMs that an earlier run of the node has started."""
        unread = [guest for guest, tenant in self._tenants.items() if tenant.choice is None]
        if not (unread and self._has_several_nodes):
            return
        # The command line of a QEMU whose disk hangs may be locked.
        with stalls.move_on_after(TIMEOUT_SECONDS):
            if self._allowed is None:
                with contextlib.suppress(VmError):
                    await self._read_launcher()
            for guest in unread:
                line = await run_or_abandon(self._processes.command_line, guest.process.pid)
                tenant = self._tenants[guest]
                tenant.choice = tenant.choice or Choice(numa.node_of_command_line(line))

    async def _why_unsupported(self, qemu: Qemu) -> str:
        allowed = await self._read_launcher()
        if not allowed.has_cpuset:
            # Memory alone would only keep the kernel from moving it to where the vCPUs run.
            return f"{_NO_CONTROLLER.format('cpuset')}; {_DELEGATE}"
        if len(usable := [one for one in self._nodes() if one.cpus and one.memory_bytes]) < 2:
            return "the VM launcher is limited to the CPUs or memory of one node"
        async with self._probe_lock:
            if self._probed != (qemu.path, qemu.text) or trio.current_time() > self._probe_again_at:
                why = self._refusal = await self._why_qemu_refuses(qemu, usable[0].id)
                self._probed = qemu.path, qemu.text
                self._probe_again_at = trio.current_time() + (
                    PROBE_AGAIN_SECONDS if why else math.inf
                )
        return self._refusal and f"QEMU cannot prefer a node: {self._refusal}"

    async def _why_qemu_refuses(self, qemu: Qemu, node: int) -> str:
        """A QEMU without libnuma, or under a filter against mbind(2), would not start the VM."""
        backend = f"memory-backend-ram,id=probe,size=1M{numa.backend_options(node)}"
        options = f"-machine none -nodefaults -no-user-config -display none -sandbox {SANDBOX}"
        with stalls.move_on_after(PROBE_TIMEOUT_SECONDS):
            try:
                # It creates devices after memory, and exits at the first error.
                output = await self._launcher.run_and_capture(
                    qemu.path, *options.split(), "-object", backend, "-device", _MISSING_DEVICE
                )
            except VmError as exc:
                return str(exc)
            return "" if _MISSING_DEVICE in output else output.strip()[-200:] or "it gave no reason"
        return f"timed out after {PROBE_TIMEOUT_SECONDS:g} s"


def _size_of(sized: Guest | Hardware) -> Size:
    return Size(sized.cpus, sized.memory_bytes)


def _cpus_of(nodes: Sequence[NumaNode]) -> frozenset[int]:
    return frozenset(cpu for node in nodes for cpu in node.cpus)
