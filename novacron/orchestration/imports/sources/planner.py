"""Decides what a source's VM becomes here, and finds all that would keep it from running.

Whatever this misses is found only after the VM has stopped at the source.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from dataclasses import dataclass, field

from novacron.errors import NovaCronError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peer_calls import PeerMessage
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.admission import Purpose
from novacron.orchestration.imports.foreign_imports import ForeignImports, refusing_invalid_values
from novacron.orchestration.imports.requests import ImportOptions
from novacron.orchestration.imports.sources import firmware
from novacron.orchestration.imports.sources.losses import kept_tags, real_losses
from novacron.orchestration.imports.sources.networks import (
    choose_networks,
    mapping_option,
    network_of,
)
from novacron.orchestration.imports.sources.nic_limits import excess_nics
from novacron.orchestration.imports.sources.originals import Originals
from novacron.orchestration.imports.sources.pool_moves import as_it_arrives
from novacron.orchestration.imports.sources.records import Import, Source, origin_of
from novacron.orchestration.imports.sources.requests import ImportFromSource
from novacron.orchestration.imports.sources.trial_nics import NO_NICS, trial_networks
from novacron.orchestration.imports.variables import as_decided, notes_on_decision, read_imported
from novacron.orchestration.networks.records import NETWORKS, NICS
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.scheduler.service import Platform
from novacron.orchestration.vms.live_copies.overlays import check_pools
from novacron.parsing.project_names import DEFAULT_PROJECT, in_project, project_of, with_suffix
from novacron.parsing.text import format_size
from novacron.vm.errors import ProjectQuotaError, VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.foreign.model import ForeignNic, ForeignVm
from novacron.vm.sources.driver import Driver
from novacron.vm.sources.errors import SourceLoginError, SourceUnreachableError
from novacron.vm.sources.model import Firmware, Inspection, SourceDisk, SourceVm, Startup, printable
from novacron.vm.spec import Vm
from novacron.vm.storage import allocation
from novacron.vm.storage.backup_chains import imported_disks
from novacron.vm.uefi.imported import ImportedVariables
from novacron.vm.versions import TRIAL_NICS_SPEC_VERSION


class Space(PeerMessage):
    """What one VM will take of a pool."""

    pool: str
    size_bytes: int
    is_shared: bool
    is_staged: bool
    """Whether it takes that only until its disks have moved on."""


def unlisted_vm(name: str) -> SourceVm:
    """Return the original for a plan that has only its name."""
    return SourceVm("", printable(name, 255), "stopped", None, Startup())


@dataclass
class Plan:
    """The import of one VM. Without ``needs`` it has a VM, and the disks of that."""

    original: SourceVm
    origin: str
    disks: tuple[SourceDisk, ...] = ()
    firmware_state: Firmware = field(default_factory=Firmware)
    """As the source has it now, which need not be final."""
    earlier: Import | None = None
    foreign: ForeignVm | None = None
    """With only the NICs that are kept."""
    networks: dict[ForeignNic, str] = field(default_factory=dict)
    """The guest networks of those NICs."""
    segments: list[str] = field(default_factory=list)
    """What a mapping calls the network of each NIC of the original."""
    vm: Vm | None = None
    node: Node | None = None
    """Where the VM is placed."""
    variables: ImportedVariables | None = None
    """Those of :attr:`firmware_state`, unless they are lost."""
    kept: frozenset[str] = frozenset()
    """The keys of the state files that the source fills; see ``firmware.convert``."""
    losses: list[str] = field(default_factory=list)
    needs: list[NovaCronError] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @property
    def what(self) -> str:
        return f"cannot import {self.original.name}"

    def refuse(self, why: str, remedy: str) -> None:
        self.needs.append(VmConflictError(self.what, why=why, remedy=remedy))

    @contextlib.contextmanager
    def noting(self) -> Iterator[None]:
        """Turn the block's error into a need, unless it concerns the whole source."""
        try:
            yield
        except (SourceUnreachableError, SourceLoginError):
            raise
        except NovaCronError as exc:
            self.needs.append(exc)


class Planner:
    def __init__(
        self, host: Host, cluster: ClusterRecords, foreign: ForeignImports, originals: Originals
    ) -> None:
        self._inventory = host.inventory
        self._pools = host.pools
        self._admission = host.admission
        self._cluster = cluster
        self._foreign = foreign
        self._originals = originals

    def outline(self, source: Source, original: SourceVm) -> Plan:
        """Begin a plan with what a listing tells."""
        origin = origin_of(source, original)
        plan = Plan(original, origin, earlier=self._originals.of_origin(origin))
        if plan.earlier is not None:
            plan.needs.append(self._originals.conflict(plan.earlier, plan.what))
            return plan
        for blocker in original.blockers:
            plan.needs.append(VmInvalidError(plan.what, why=blocker.why, remedy=blocker.remedy))
        if original.state in ("paused", "suspended") and not original.blockers:
            plan.refuse(f"it is {original.state} at {source.name}", "resume it there")
        return plan

    async def examine(
        self, source: Source, driver: Driver, id: str, request: ImportFromSource
    ) -> Plan:
        """Begin a plan with all that the source can tell and prove while the VM runs there."""
        inspection = await driver.inspect(id)
        plan = self.outline(source, inspection.vm)
        if plan.earlier is not None:
            return plan
        plan.disks = inspection.disks
        if inspection.vm.state == "running" and not request.live:
            remedy = "stop it there" + ("" if request.trial else ", or import it with --live")
            plan.refuse(f"it is running at {source.name}", remedy)
        if inspection.vm.guarded_by and not request.trial:
            by_hand = (await driver.read_guard(id)).undo_by_hand
            plan.refuse(
                "an import that this cluster does not know keeps it from starting",
                f"if no other cluster is importing it, lift that at {source.name}: {by_hand}",
            )
        if not inspection.vm.blockers:
            with plan.noting():
                await driver.probe(inspection.disks)
                plan.disks = await driver.measure_data(inspection)
                await self.read_firmware(driver, plan, inspection)
                if not request.trial:
                    plan.warnings += (await driver.read_guard(id)).not_enforced
        return plan

    async def read_firmware(self, driver: Driver, plan: Plan, inspection: Inspection) -> None:
        if inspection.has_firmware_state:
            plan.firmware_state = await driver.read_firmware(inspection.vm.id)

    async def build(self, plans: Sequence[Plan], request: ImportFromSource) -> None:
        """Give each plan its VM and its losses, unless that fails."""
        platform = await self._foreign.platform()
        for plan in plans:
            if plan.earlier is None and plan.original.foreign is not None:
                with plan.noting(), refusing_invalid_values():
                    await self._build(plan, plan.original.foreign, request, platform)

    async def _build(
        self, plan: Plan, whole: ForeignVm, request: ImportFromSource, platform: Platform
    ) -> None:
        plan.variables = await read_imported(whole, plan.firmware_state.uefi_variables)
        plan.warnings += notes_on_decision(whole, plan.variables)
        whole = as_decided(whole, plan.variables)
        project = project_of(request.name) if request.name else request.project or DEFAULT_PROJECT
        name = request.name
        if request.trial and not name and whole.name:
            name = with_suffix(in_project(project, whole.name), "trial")
        nics = whole.nics
        vlans = {name: one.vlan or 0 for name, one in self._cluster.view(NETWORKS).items()}
        networks, unmapped = choose_networks(nics, request.network_map, project, vlans)
        if not request.trial:
            plan.networks = networks
        elif nics and not await self._admission.releases.all_support(TRIAL_NICS_SPEC_VERSION):
            plan.warnings.append(NO_NICS)
            nics, networks, unmapped = (), {}, []
        else:
            networks, unmapped = trial_networks(nics, request.network_map), []
        for lacking in dict.fromkeys(map(network_of, unmapped)):
            plan.refuse(
                f"no network is given for {lacking}",
                f"add {mapping_option(lacking)}, with `user` or one from `novacron network list`, or `none` to omit the NIC",
            )
        for excess in [*excess_nics(networks, unmapped, len(whole.disks))]:
            plan.refuse(excess.why, excess.remedy)
            # The plan goes on without them, to find the other needs and the losses too.
            networks = {nic: one for nic, one in networks.items() if nic not in excess.nics}
            unmapped = [*unmapped, *excess.nics]
        options = ImportOptions(
            **request.model_dump(include={"pool", "cpus", "memory_bytes", "project"}), name=name
        ).model_copy(update={"networks": ",".join(networks.values())})
        order = tuple(one for one in whole.boot_order if one not in unmapped)
        labels = tuple(one.label for one in whole.nics if one not in unmapped)
        foreign = whole._replace(nics=tuple(networks), boot_order=order, nic_labels=labels)
        vm, omitted = await self._foreign.build_vm(
            foreign, options, platform, isolated=request.trial
        )
        autostart = "always" if plan.original.startup.autostart else vm.autostart
        settings = {"autostart": autostart, "tags": kept_tags(plan.original)}
        plan.vm = vm.model_copy(update={"autostart": "never"} if request.trial else settings)
        plan.foreign = foreign
        plan.kept = frozenset(firmware.convert(vm, plan.firmware_state, plan.variables))
        plan.losses = real_losses(plan.original, omitted, plan.kept, whole.nics)
        plan.losses += [
            f"{nic.label} ({network_of(nic)}): it is mapped to no network"
            for nic in nics
            if nic not in networks and nic not in unmapped
        ]
        plan.losses += plan.variables.losses if plan.variables else ()
        plan.warnings += firmware.notes_on_kept(vm, plan.kept)

    async def admit(self, plan: Plan, request: ImportFromSource) -> None:
        """Check that this node can take the VM of *plan*, and run it if it must."""
        if plan.vm is not None:
            await self.check_cluster(plan, request, await self.holders_of_identities())
            await self.check_node(plan, request, (), {})

    async def check_cluster(
        self, plan: Plan, request: ImportFromSource, holders: MutableMapping[str, str]
    ) -> None:
        """Make the checks that are the same on every node. Adds the VM to *holders*."""
        assert plan.vm is not None
        with plan.noting():
            await self._admission.projects.check(plan.vm, plan.what)
        if not request.trial:
            _check_identity(plan, plan.vm, holders)

    async def check_node(
        self,
        plan: Plan,
        request: ImportFromSource,
        earlier: Sequence[Vm],
        promised_bytes: Mapping[str, int],
    ) -> list[Space]:
        """Check that this node can take the VM beside the *earlier* ones, and return its space."""
        vm, runs = plan.vm, request.runs
        assert vm is not None
        refusals = await self._admission.dry_run(vm, Purpose.IMPORT, runs=runs)
        plan.needs += refusals.values()
        if runs and earlier and "memory" not in refusals:
            with plan.noting():
                self._admission.capacity.check_free(vm, [*self._admission.holders(), *earlier])
        spaces: list[Space] = []
        if "disks" in refusals:
            return spaces
        with plan.noting():
            arriving = as_it_arrives(self._pools, vm, request)
            check_pools(self._pools, arriving)
            stages = [arriving]
            if arriving.pool != vm.pool:
                await self._check_staging(plan, arriving, request)
                stages += [] if request.trial else [vm]
            elif request.staging_pool:
                plan.warnings.append(
                    f"--staging-pool has no effect, because its disks are copied straight into pool {vm.pool}"
                )
            for stage in stages:
                needed_bytes = self._bytes_left_to_copy() + Counter(promised_bytes)
                before = needed_bytes[stage.pool]
                await self._check_room(plan, stage, needed_bytes, is_copied=not request.trial)
                space = Space(
                    pool=stage.pool,
                    size_bytes=needed_bytes[stage.pool] - before,
                    is_shared=self._pools.get(stage.pool).shared,
                    is_staged=stage is not stages[-1],
                )
                spaces.append(space)
        return spaces

    async def _check_staging(self, plan: Plan, staged: Vm, request: ImportFromSource) -> None:
        assert plan.vm is not None
        refusals = await self._admission.dry_run(staged, Purpose.IMPORT, runs=request.runs)
        try:
            if "disks" in refusals:
                raise refusals["disks"]
            if not request.trial:
                plan.warnings.append(
                    f"its disks are copied into pool {staged.pool}, and then move to pool {plan.vm.pool}"
                )
            await self._admission.projects.check(staged, plan.what)
        except ProjectQuotaError:
            return  # That is the same in every pool, and so is noted already.
        except NovaCronError as exc:
            exc.remedy = "; or ".join(
                filter(None, (exc.remedy, f"replace pool {staged.pool} with --staging-pool"))
            )
            raise

    async def holders_of_identities(self) -> dict[str, str]:
        """Return the names of the cluster's VMs, other than trials, by their MACs and UUIDs."""
        await self._cluster.refresh()
        trials, holders = self._originals.trial_ids(), {}
        for mac, nic in self._cluster.view(NICS).items():
            holders[mac] = nic.vm_name
        own = self._originals.node.id
        for id, listed in self._cluster.view(VMS).items():
            if listed.node != own and id not in trials:
                macs = (nic["mac"] for nic in listed.spec.get("nics", ()))
                holders |= {
                    one.lower(): listed.name for one in (listed.spec.get("uuid", ""), *macs)
                }
        for vm in self._inventory.vms.values():
            if vm.id not in trials:
                holders |= dict.fromkeys(_identities(vm), vm.name)
        return holders

    def _bytes_left_to_copy(self) -> Counter[str]:
        """Return, by pool, what the imports that are under way will still take."""
        left: Counter[str] = Counter()
        for vm in self._inventory.vms.values():
            for disk, export in (
                imported_disks(vm) if vm.importing and not vm.importing.trial else ()
            ):
                if not allocation.is_thick(self._pools, disk.pool):
                    left[disk.pool] += max(0, (export.data_bytes or 0) - export.copied_bytes)
        return left

    async def _check_room(
        self, plan: Plan, vm: Vm, needed_bytes: Counter[str], *, is_copied: bool
    ) -> None:
        pool, unknown_bytes = self._pools.get(vm.pool), 0
        if allocation.is_thick(self._pools, pool.name):
            needed_bytes.update(allocation.by_pool(self._pools, vm.disks))
        elif is_copied:
            for disk in plan.disks:
                needed_bytes[pool.name] += min(disk.allocated_bytes or 0, disk.size_bytes)
                unknown_bytes += disk.size_bytes if disk.allocated_bytes is None else 0
        total_bytes = needed_bytes[pool.name]
        await self._pools.require_space(pool, total_bytes, vm.name, staged=False)
        try:
            if unknown_bytes:
                most_bytes = total_bytes + unknown_bytes
                await self._pools.require_space(pool, most_bytes, vm.name, staged=False)
        except VmCapacityError:
            plan.warnings.append(
                f"the source does not say how much of {format_size(unknown_bytes)} is in use, and pool {pool.name} has no room for all of it"
            )


def _identities(vm: Vm) -> list[str]:
    return [one.lower() for one in (vm.uuid, *(nic.mac for nic in vm.nics)) if one]


def _check_identity(plan: Plan, vm: Vm, holders: MutableMapping[str, str]) -> None:
    """Refuse what a file's import would replace, as a guest without its MAC loses its addresses."""
    taken: dict[str, list[str]] = {}
    for identity in _identities(vm):
        if holder := holders.get(identity):
            kind = "MAC address" if ":" in identity else "UUID"
            taken.setdefault(holder, []).append(f"{kind} {identity}")
        holders.setdefault(identity, vm.name)
    for holder, identities in taken.items():
        plan.refuse(
            f"{holder} has its {' and its '.join(identities)}",
            f"if {holder} is an earlier import of it, delete that first; otherwise change one of the two",
        )
