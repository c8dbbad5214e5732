"""Admission: the one place that decides whether a VM may be on this node, and may run here."""

from __future__ import annotations

import contextlib
import enum
import logging
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Literal

from novacron.component import JsonObject
from novacron.config.schema import VmSettings
from novacron.database.host_records import HostRecords, Put, Remove
from novacron.errors import NovaCronError
from novacron.orchestration.stored_records import load_records
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.names import Names
from novacron.orchestration.vms.ports import check_ports
from novacron.orchestration.vms.survival import check_survives, obstacle
from novacron.record import Record
from novacron.text import readable
from novacron.vm.cloud_init.seed import seed_files
from novacron.vm.devices.registry import check_host, validate_devices
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.allowances import guest_capacity_bytes
from novacron.vm.qemu.command_line import CPU_MODEL
from novacron.vm.qemu.cpu_probe import CpuProbeError
from novacron.vm.qemu.machine_types import check_machine_type
from novacron.vm.spec import Stored, Vm
from novacron.vm.storage.pools import Pools
from novacron.vm.versions import SPEC_VERSION, check_receiver

log = logging.getLogger("novacron.vm")


class Purpose(enum.Enum):
    """Why a VM asks for admission. The value completes "cannot … NAME"."""

    CREATE = "create"
    EDIT = "change"
    CLONE = "create the clone"
    IMPORT = "import"
    START = "start"
    RESTORE = "restore"
    MIGRATE = "migrate"
    FAIL_OVER = "take over"


_NEW = frozenset({Purpose.CREATE, Purpose.CLONE})
"""The VM is made of what this node has."""
_ARRIVING = frozenset({Purpose.IMPORT, Purpose.MIGRATE, Purpose.FAIL_OVER})
"""The VM exists, and brings its images along."""
_NAMING = _NEW | {Purpose.IMPORT, Purpose.EDIT}
"""The VM may get a name. A duplicate name never keeps a VM from starting or moving."""

Part = Literal["node", "processor", "memory", "disks", "network"]
"""What a check is about, as a migration's dry run reports it."""


class _Case(Record):
    vm: Vm
    purpose: Purpose
    runs: bool
    saved_memory: bool
    before: Vm | None

    @property
    def what(self) -> str:
        return f"cannot {self.purpose.value} {self.vm.name}"

    @property
    def joins(self) -> bool:
        """Whether this node gets one VM more."""
        return self.purpose in _NEW | _ARRIVING

    def touches(self, aspect: Callable[[Vm], object]) -> bool:
        """An edit answers only for what it changes: it may be the way out of another problem."""
        return self.before is None or aspect(self.before) != aspect(self.vm)


class _Cordon(Stored):
    reason: str = ""
    until: float | None = None
    """When it ends by itself, in seconds since the epoch."""


class Admission:
    """Every operation that brings, changes or starts a VM calls :meth:`admit`: when it is submitted, and
    again when its task runs.

    Args:
      running: The VMs that hold memory and ports of this host now.
    """

    def __init__(
        self,
        settings: VmSettings,
        records: HostRecords,
        inventory: Inventory,
        pools: Pools,
        hypervisor: Hypervisor,
        running: Callable[[], Sequence[Vm]],
    ) -> None:
        self._settings = settings
        self._records = records
        self._inventory = inventory
        self._pools = pools
        self._hypervisor = hypervisor
        self._running = running
        self.names = Names(inventory)
        self._kept_cordon: _Cordon | None = None
        self._lent_bytes = 0
        self._starting: dict[str, Vm] = {}
        host = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        self.memory_bytes = host
        for_guests = guest_capacity_bytes(host - settings.reserved_memory_bytes)
        self.memory_limit = max(0, int(for_guests * settings.memory_overcommit))
        self.cpus = len(os.sched_getaffinity(0))
        self.cpu_limit = int(self.cpus * settings.cpu_overcommit)

    async def open(self) -> None:
        cordons, unreadable = await load_records(self._records, "cordon", _Cordon, "cordon")
        if unreadable:
            # Only a cordoned node has this record.
            cordons = [_Cordon(reason="the stored reason and end of the cordon cannot be read")]
        self._kept_cordon = cordons[0] if cordons else None

    async def admit(
        self,
        vm: Vm,
        purpose: Purpose,
        *,
        runs: bool = False,
        saved_memory: bool = False,
        before: Vm | None = None,
    ) -> None:
        """Check *vm* as it would be afterwards. Changes nothing.

        Args:
          runs: Whether the operation starts it; a start always does.
          saved_memory: Whether the guest continues from saved or migrated memory instead of booting.
          before: For an edit, the VM as it is now.

        Raises VmError: the first reason against it.
        """
        case = _Case(vm, purpose, runs or purpose is Purpose.START, saved_memory, before)
        for _, check in self._checks():
            await check(case)

    async def review(
        self, vm: Vm, purpose: Purpose, *, runs: bool = False, saved_memory: bool = False
    ) -> dict[Part, NovaCronError]:
        """What :meth:`admit` would raise, for each part that has a reason against it."""
        case = _Case(vm, purpose, runs or purpose is Purpose.START, saved_memory, None)
        refusals: dict[Part, NovaCronError] = {}
        for part, check in self._checks():
            try:
                await check(case)
            except NovaCronError as exc:
                refusals.setdefault(part, exc)
        return refusals

    @contextlib.contextmanager
    def reserving(self, vm: Vm) -> Iterator[None]:
        """Count *vm* as running while its QEMU is launched, or starts at the same time would all get the
        same room. Enter it right after :meth:`admit`, without an ``await`` between."""
        self._starting[vm.id] = vm
        try:
            yield
        finally:
            del self._starting[vm.id]

    def check_host(self, vm: Vm) -> None:
        """Raises VmError: this host could not run *vm* even if it were empty."""
        check_receiver(vm, SPEC_VERSION, f"cannot run {vm.name}", "this node")
        check_host(vm, self._settings.bridges)
        self.check_size(vm)

    def check_new(self, name: str) -> None:
        """What can be refused before a new VM's spec is known, such as ahead of an upload.

        Raises VmConflictError: the node is cordoned, or the name is taken.
        """
        self.check_cordon(name)
        self._inventory.check_name(name)

    # --- The checks ------------------------------------------------------------------------------

    def _checks(self) -> Sequence[tuple[Part, Callable[[_Case], Awaitable[None]]]]:
        # Capacity comes last: it changes the quickest, and the others may wait.
        return (
            ("node", self._check_version),
            ("node", self._check_placement),
            ("disks", self._check_images),
            ("disks", self._check_survival),
            ("disks", self._check_pools),
            ("node", self._check_devices),
            ("processor", self._check_saved_memory),
            ("network", self._check_network),
            ("memory", self._check_capacity),
        )

    async def _check_version(self, case: _Case) -> None:
        check_receiver(case.vm, SPEC_VERSION, case.what, "this node")

    async def _check_placement(self, case: _Case) -> None:
        vm = case.vm
        # Only the holder of its replica can take a VM over.
        last_resort = case.purpose is Purpose.FAIL_OVER and vm.replicate_seconds
        if case.joins and not last_resort:
            self.check_cordon(vm.name)
        if case.purpose in _NAMING:
            await self.names.check(vm.name, vm.id)
        # A VM that exists goes where there is a place: a drain or a backup may have no other.
        if case.purpose in _NEW:
            shunned = [other for name in vm.away_from for other in self._inventory.named(name)]
            for other in (*shunned, *self._inventory.related.values()):
                if other.id != vm.id and (other.name in vm.away_from or vm.name in other.away_from):
                    raise VmConflictError(
                        f"cannot put {vm.name} on this node",
                        why=f"{other.name} is here, and the two keep away from each other",
                        remedy="choose another node with --on, or change --away-from",
                    )

    async def _check_images(self, case: _Case) -> None:
        vm = case.vm
        if case.purpose in _ARRIVING or not case.touches(lambda vm: (vm.kernel, vm.initrd)):
            return
        needed = {"kernel": vm.kernel, "initrd": vm.initrd}
        if case.purpose is Purpose.CREATE:
            # Later the backing file is enough: after a fail-over its record is another node's.
            needed |= {f"disk {disk.name}": disk.image for disk in vm.disks}
        for use, image in needed.items():
            if image is not None and image not in self._inventory.images:
                raise VmNotFoundError(
                    case.what,
                    why=f"the image of its {use} was deleted",
                    remedy="import the image again and create the VM anew; see `novacron image list`",
                )

    async def _check_survival(self, case: _Case) -> None:
        vm, pools = case.vm, self._pools.all()
        if case.purpose is Purpose.FAIL_OVER:
            if why := obstacle(vm, {}, pools):
                raise VmUnavailableError(f"{vm.name} cannot run here", why=why)
        elif case.purpose in _NEW or case.purpose is Purpose.EDIT:
            # Elsewhere a VM that loses its fail-over is shown as exposed, and keeps running.
            policy_changes = case.touches(lambda vm: (vm.on_node_loss, vm.replicate_seconds))
            if policy_changes or _pools_of(vm) - _pools_of(case.before):
                check_survives(vm, self._inventory.images, pools)

    async def _check_pools(self, case: _Case) -> None:
        # A VM whose files are in a pool already must start even when that is full.
        writes = case.joins and case.purpose is not Purpose.FAIL_OVER
        for name in sorted(_pools_of(case.vm) - _pools_of(case.before)):
            pool = self._pools.get(name)
            await self._pools.check(pool)
            if writes:
                await self._pools.require(pool, 0, case.vm.name)

    async def _check_devices(self, case: _Case) -> None:
        vm = case.vm
        if not (case.joins or case.runs):
            return
        if case.joins:
            validate_devices(vm)
        check_host(vm, self._settings.bridges)
        if case.joins and any(disk.kind == "seed" for disk in vm.disks):
            seed_files(vm)

    async def _check_saved_memory(self, case: _Case) -> None:
        """Saved memory fits only its machine type and CPU model. A guest that boots can get others."""
        if not case.saved_memory:
            return
        vm, facts = case.vm, await self._hypervisor.facts()
        if case.purpose is not Purpose.RESTORE:
            # A migration compares the CPUs of both hosts itself, feature by feature.
            what = f"{vm.name} cannot migrate here live"
            check_machine_type(facts.qemu, vm, what, "migrate it with --offline")
            return
        what = f"cannot restore the memory of {vm.name}"
        remedy = (
            "migrate the VM to a node whose QEMU has it, or boot a copy of the snapshot's disks: "
            f"novacron vm clone {vm.name} NEW --snapshot SNAPSHOT --start"
        )
        check_machine_type(facts.qemu, vm, what, remedy)
        current = self._inventory.machines.get(vm.id)
        known_to_work = current in self._running() and not (current and current.restart_needed)
        if vm.cpu_model in ("", CPU_MODEL) or (
            known_to_work and current and current.cpu_model == vm.cpu_model
        ):
            return
        try:
            await self._hypervisor.cpu.probe(
                facts.qemu, facts.accelerator.name, vm.machine_type, vm.cpu_model
            )
        except CpuProbeError as exc:
            log.warning("the CPU model is not checked: %s", exc, extra={"vm": vm.name})
        except VmInvalidError as exc:
            why = f"QEMU {facts.qemu.text} refuses its CPU model {vm.cpu_model}: {exc.why}"
            raise VmUnavailableError(what, why=why, remedy=remedy) from exc

    async def _check_network(self, case: _Case) -> None:
        vm = case.vm
        if not case.touches(lambda vm: vm.nics):
            return
        if case.purpose in (Purpose.CREATE, Purpose.EDIT):
            for nic in vm.nics:
                if nic.publish and nic.kind != "user":
                    raise VmInvalidError(
                        f"cannot publish ports for {vm.name}",
                        why=f"its NIC is on the bridge {nic.bridge}, where the guest has an address "
                        "of its own and the host forwards nothing",
                        remedy="leave out --publish and connect to the guest's address, or leave out "
                        "--bridge",
                    )
        if case.runs or case.purpose is Purpose.EDIT:
            running = self._running()
            await check_ports(vm, running, next((one for one in running if one.id == vm.id), None))

    async def _check_capacity(self, case: _Case) -> None:
        if case.runs:
            holders = self._starting | {vm.id: vm for vm in self._running()}
            self.check_room(case.vm, holders.values())
        elif case.touches(lambda vm: (vm.cpus, vm.memory_bytes)):
            self.check_size(case.vm)

    # --- Cordon and capacity ---------------------------------------------------------------------

    @property
    def _cordon(self) -> _Cordon | None:
        """The one that holds now."""
        kept = self._kept_cordon
        over = kept is not None and kept.until is not None and kept.until <= time.time()
        return None if over else kept

    async def cordon(self, reason: str, until: float | None = None) -> None:
        cordon = _Cordon(reason=reason, until=until)
        await self._records.apply(Put("cordon", "node", None, cordon.model_dump_json()))
        self._kept_cordon = cordon

    async def uncordon(self) -> None:
        await self._records.apply(Remove("cordon", "node"))
        self._kept_cordon = None

    def check_cordon(self, name: str) -> None:
        """Raises VmConflictError: no new VM is to come here."""
        if (cordon := self._cordon) is not None:
            why = "it is cordoned"
            if cordon.until is not None:
                why += time.strftime(" until %Y-%m-%d %H:%M %Z", time.localtime(cordon.until))
            raise VmConflictError(
                f"cannot put {name} on this node",
                why=f"{why}: {cordon.reason}" if cordon.reason else why,
                remedy="choose another node, or `novacron node uncordon`",
            )

    def check_size(self, machine: Vm) -> None:
        """Raises VmCapacityError: this host could never run it."""
        if machine.memory_bytes > self.memory_limit:
            raise VmCapacityError(
                f"{machine.name} is too large for this host",
                why=f"it wants {readable(machine.memory_bytes)} of memory, and VMs may have "
                f"{readable(self.memory_limit)} of the {readable(self.memory_bytes)} here",
                remedy="give it less with --memory",
                key="vm.memory_overcommit",
            )
        if machine.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"{machine.name} is too large for this host",
                why=f"it wants {machine.cpus} vCPUs, and VMs may have {self.cpu_limit} here",
                remedy="give it fewer with --cpus",
                key="vm.cpu_overcommit",
            )

    @contextlib.contextmanager
    def lending(self, memory_bytes: int) -> Iterator[None]:
        """Within it a migration keeps pages in so much memory, which no VM can have."""
        self._lent_bytes += memory_bytes
        try:
            yield
        finally:
            self._lent_bytes -= memory_bytes

    def _committed(self, running: Iterable[Vm]) -> int:
        """A full host lends from its reserve: that does not put it over its limit."""
        machines = sum(machine.memory_bytes for machine in running)
        return max(machines, min(machines + self._lent_bytes, self.memory_limit))

    def check_room(self, machine: Vm, running: Iterable[Vm]) -> None:
        """Raises VmCapacityError: not beside those that run."""
        self.check_size(machine)
        others = [other for other in running if other.id != machine.id]
        memory = self._committed(others)
        if memory + machine.memory_bytes > self.memory_limit:
            raise VmCapacityError(
                f"there is too little memory for {machine.name}",
                why=f"it wants {readable(machine.memory_bytes)}, and {readable(self.memory_limit - memory)} "
                f"of {readable(self.memory_limit)} are left beside {len(others)} running VMs"
                + (f" and {readable(self._lent_bytes)} for migrations" if self._lent_bytes else ""),
                remedy="stop one, give it less with --memory, or raise the overcommit",
                key="vm.memory_overcommit",
            )
        cpus = sum(other.cpus for other in others)
        if cpus + machine.cpus > self.cpu_limit:
            raise VmCapacityError(
                f"there are too few vCPUs for {machine.name}",
                why=f"it wants {machine.cpus}, and {self.cpu_limit - cpus} of {self.cpu_limit} are left",
                remedy="stop a VM, or raise the overcommit",
                key="vm.cpu_overcommit",
            )

    def view(self, running: Sequence[Vm]) -> JsonObject:
        cordon = self._cordon
        return {
            "cordoned": cordon is not None,
            "reason": cordon.reason if cordon else "",
            "until": cordon.until if cordon else None,
            "memory_bytes": self.memory_bytes,
            "memory_committed_bytes": self._committed(running),
            "memory_limit_bytes": self.memory_limit,
            "cpus": self.cpus,
            "cpus_committed": sum(machine.cpus for machine in running),
            "cpus_limit": self.cpu_limit,
        }


def _pools_of(vm: Vm | None) -> set[str]:
    return set() if vm is None else {vm.pool} | {disk.pool for disk in vm.disks}
