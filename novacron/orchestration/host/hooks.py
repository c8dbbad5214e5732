"""Every call that goes up, from the host or a feature to a feature that builds on it.

A feature fills its hooks in its component's constructor. Each caller decides what it does while
that component is down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, Protocol, TypeVar

from novacron.orchestration.host.failover_waits import Wait
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from pathlib import Path

    import trio

    from novacron import responses
    from novacron.cluster.fence.owners import Owner
    from novacron.orchestration.frame.requests import CreateVm
    from novacron.orchestration.host.promises import ChangePlanner, PromisePart
    from novacron.security import Principal
    from novacron.tasks.queue import Task, TaskContext
    from novacron.vm.networks.driver import PortOpener
    from novacron.vm.qemu.guest import Guest
    from novacron.vm.spec import Image, Publish, Vm

    ConnectPort = Callable[[Vm, Guest, int], Awaitable[trio.abc.HalfCloseableStream]]

UploadKind = Literal["image", "VM"]
UploadProgress = Callable[[int, int], None]
"""Takes the bytes that have arrived, and those that were announced."""

T = TypeVar("T")
P = ParamSpec("P")


class Provider(Record):
    """A feature's end of a hook."""

    take: Callable[[], Any]
    wait: Callable[[], Awaitable[Any]]
    is_down: Callable[[], bool]
    error: Callable[[], VmUnavailableError]


class Hook(Generic[T]):
    """One object of a feature. Wait for it with :meth:`use`, or take it if it is :attr:`loaded`."""

    def __init__(self) -> None:
        self.provider: Provider | None = None

    @property
    def loaded(self) -> T | None:
        """The object, unless its feature has not loaded since the records were opened."""
        return None if self.provider is None else self.provider.take()

    async def use(self) -> T:
        """Return the object, after READY and loading it if necessary. Raises VmUnavailableError."""
        if (provider := self.provider) is None:
            raise self.unavailable_error()
        found: T = await provider.wait()
        return found

    @property
    def is_down(self) -> bool:
        """Whether the feature has failed or is overdue, rather than not needed yet."""
        return self.provider is None or self.provider.is_down()

    def unavailable_error(self) -> VmUnavailableError:
        if self.provider is None:
            return VmUnavailableError("this node was composed without a component that VMs need")
        return self.provider.error()


class FunctionHook(Hook[Callable[P, T]]):
    """A function that also answers while its feature is unloaded or down, so it is simply called.

    *default* answers on a node that was composed without the feature.
    """

    def __init__(self, default: Callable[P, T]) -> None:
        super().__init__()
        self._function = default

    def provide(self, function: Callable[P, T]) -> None:
        self._function = function

    @property
    def loaded(self) -> Callable[P, T]:
        return self._function

    async def use(self) -> Callable[P, T]:
        return self._function

    @property
    def is_down(self) -> bool:
        return False

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._function(*args, **kwargs)


class FenceVerdict(Record):
    """The fence of a pool, or of all pools of a VM."""

    kind: responses.FenceKind
    seconds: float = 0.0
    """How long a takeover waits for it at most."""
    danger: str = ""
    """Without a fence: the cause, and what can happen."""
    remedy: str = ""

    @property
    def risk(self) -> str:
        return self.danger and f"{self.danger}. To fence it, {self.remedy}"


class Leases(Protocol):
    """Documented in :class:`novacron.orchestration.host.fence.Fence`."""

    def deadline(self, id: VmId, name: str) -> float | None: ...

    async def wait_settled(self, id: VmId) -> None: ...

    async def extend_lease(self) -> None: ...

    async def share(self, vm: Vm) -> None: ...

    async def publish(self, vm: Vm) -> None: ...

    async def withdraw(self, id: VmId, name: str, task_id: str) -> None: ...

    def exposed(self, vm: Vm) -> str: ...

    def fencing_of(self, vm: Vm) -> FenceVerdict | None: ...

    def doubt(self, id: VmId) -> str: ...

    def is_marked(self, id: VmId) -> bool: ...

    def replica(self, vm: Vm) -> responses.ReplicaView | None: ...


class Ownership(Protocol):
    async def confirm(self, id: VmId, *, starting: bool) -> None: ...

    def is_superseded(self, vm: Vm) -> bool: ...


class ClusterVmNames(Protocol):
    """Cluster-wide VM names. ``check`` and ``reserve`` raise VmConflictError for a taken name."""

    async def check(self, name: str, vm_id: VmId) -> None: ...

    async def reserve(self, name: str, vm_id: VmId) -> None: ...

    async def is_reported(self, vm_id: str) -> bool:
        """Return whether another node that responds lists the VM, whatever the catalog says."""

    def reconcile(self, name: str) -> None:
        """Update the cluster's claim on *name* after a local reservation has ended."""


class Origin(Record):
    """What became of the VM that a backup or a trash entry is of."""

    doubt: str = ""
    """Why it may still exist; empty if it was deleted."""
    exists: bool = False
    """Whether it, or a VM that has taken its place, is known to exist."""
    predecessors: tuple[str, ...] = ()
    """The ids of the deleted VMs that came back in its place before."""


class VmHistory(Protocol):
    """For a VM that comes back. Only ``turn`` and ``follow_to`` change anything."""

    def turn(self, original: Vm, vm_id: VmId) -> AbstractAsyncContextManager[None]:
        """Keep other restores of *original* waiting while the block judges and saves the VM *vm_id*."""

    async def origin_of(self, original: Vm, *, is_leftover: bool = False) -> Origin:
        """*is_leftover*: it was not deleted here, so a node that is down may have it."""

    def notes_on_restore(
        self, original: Vm, origin: Origin, name: str, *, keeps_identity: bool = False
    ) -> list[str]:
        """Name the schedules, protections and firewall rules that will leave the VM *name* out."""

    async def follow_to(self, vm: Vm) -> None:
        """Make this node's VMs name the saved *vm* in place of the deleted VM that it replaces."""


class PeerRelease(Record):
    """What the release of another node can do for this node's VMs."""

    id: str
    name: str
    spec_version: int
    protects_vms: bool
    """Whether it has replicas and fail-over at all."""
    has_reported: bool = True


class Replaced(Record):
    """In a dry run, a local VM that is deleted first. The new VM is checked under its id."""

    vm: Vm
    to_trash: bool


class NicClaims(Protocol):
    """Keeps the MACs, addresses and published ports of NICs unique in the cluster."""

    async def with_default_network(self, request: CreateVm) -> CreateVm: ...

    async def shared_with(self, project: str) -> Collection[str]: ...

    async def peer_names(self) -> Mapping[VmId, str]: ...

    async def check_request(self, request: CreateVm, id: VmId) -> None: ...

    async def check_free(self, vm: Vm, fixed_macs: Collection[str]) -> None: ...

    def has_private_network(self, request: CreateVm) -> bool: ...

    async def plan(self, vm: Vm, request: CreateVm) -> Vm: ...

    def creating(self, vm: Vm, fixed_macs: Collection[str]) -> AbstractAsyncContextManager[Vm]: ...

    def editing(self, before: Vm, after: Vm) -> AbstractAsyncContextManager[Vm]: ...

    async def adopt(self, vm: Vm, *, exactly: bool = False) -> Vm: ...

    async def notes_on_taken(self, vm: Vm) -> list[str]: ...

    async def release_deleted(self, vm: Vm) -> None: ...

    async def release_forgotten(self, vm_id: VmId) -> None: ...


class NetworkChecks(Protocol):
    """Whether this node can connect a VM's NICs. The checks raise VmError."""

    def ready_networks(self) -> list[str]: ...

    async def check(self, vm: Vm, what: str, *, arriving: bool) -> None: ...

    def check_now(self, vm: Vm, what: str, *, arriving: bool) -> None: ...

    def check_addresses(self, vm: Vm, what: str) -> None: ...

    def check_host_ports(self, vm: Vm, ports: list[Publish]) -> None: ...


class ProjectRules(Protocol):
    """Documented in :class:`novacron.orchestration.host.projects.ProjectGuard`."""

    async def check_vm(self, vm: Vm, what: str, trashed: Vm | None) -> None: ...

    async def check_replacement(self, vm: Vm, what: str, replaced: Replaced) -> None: ...

    async def check_move(self, vm: Vm, what: str) -> None: ...

    def reserving_vm(
        self, vm: Vm, what: str, trashed: Vm | None
    ) -> AbstractAsyncContextManager[None]: ...

    def trashing(self, vm: Vm) -> AbstractAsyncContextManager[None]: ...

    async def admit_upload(
        self, name: str, kind: UploadKind, size_bytes: int
    ) -> UploadProgress: ...

    async def check_image(self, name: str, pool: str, *, downloads: bool) -> None: ...

    def reserving_image(self, image: Image) -> AbstractAsyncContextManager[None]: ...

    def reserving_network(self, name: str) -> AbstractAsyncContextManager[None]: ...

    async def with_default_network(self, request: CreateVm) -> CreateVm:
        """Return *request*, which has no NIC, with one in place of a forbidden user network."""

    async def allows_user_network(self, name: str) -> bool: ...

    async def max_cpu_shares(self, name: str) -> int: ...

    async def revive(
        self, name: str, vms: Sequence[Vm], description: str, *, dry_run: bool
    ) -> bool:
        """Create the project *name* so that it allows *vms*. Return False if it exists."""


async def _has_no_record(project: str) -> bool:
    return False


async def _has_no_older_site(version: int) -> bool:
    return True


async def _has_no_other_site(vm: Vm) -> None:
    return None


class HeldSiteCopy(Record):
    """The copy of another site's VM."""

    name: str
    site: str
    pool: str


class SiteVm(Record):
    """A VM that another site runs, and that may come here."""

    id: VmId
    name: str
    site: str

    def note_on_taken_name(self) -> str:
        return f"site {self.site} has a VM {self.name}, which cannot come here while another has its name"


class ReplicationRounds(Protocol):
    """How :mod:`novacron.orchestration.host.claims` displaces a replica's round, or waits for it."""

    async def pause_for_task(self, id: VmId) -> None: ...

    async def wait_round(self, id: VmId) -> None: ...

    def interrupted(self, id: VmId) -> AbstractAsyncContextManager[None]: ...


class Takeover(Protocol):
    """Takes over the VMs of a node that the fence has found lost."""

    def recorded_specs(self, ids: Collection[VmId]) -> Mapping[VmId, bytes]: ...

    async def rank_vms(
        self, described: Mapping[VmId, bytes], lost: Collection[str], owners: Mapping[VmId, Owner]
    ) -> Mapping[VmId, int | str]: ...

    async def check_vms(self, described: Mapping[VmId, bytes]) -> Mapping[VmId, str]: ...

    async def adopt(
        self, id: VmId, description: bytes, lost: str, confirm: Callable[[], None]
    ) -> None: ...


class Outages(Protocol):
    """Documented in :class:`novacron.orchestration.availability.outages.service.HostOutages`."""

    def lost(self) -> Sequence[str]: ...

    def note_on(self, id: VmId) -> str: ...

    def wait_of(self, id: VmId) -> Wait | None: ...

    def faults(self) -> Mapping[str, Sequence[str]]: ...

    async def faults_for(self, vm: Vm, tolerated: Collection[str]) -> Sequence[str]: ...

    async def may_lack_something(self, vm: Vm) -> bool: ...

    async def why_lacking(self, resources: Sequence[tuple[str, str]]) -> str: ...


class MeasuredLoads(Protocol):
    """Documented in :class:`novacron.orchestration.scheduler.balancing.meter.LoadMeter`."""

    def report(self) -> tuple[tuple[Any, ...] | None, Mapping[VmId, Sequence[float]]]: ...

    def resident_bytes(self) -> Mapping[VmId, int]: ...

    def export_history(self, vm: Vm) -> dict[str, Any]: ...

    async def import_history(self, id: VmId, history: Mapping[str, Any]) -> None: ...


class LiveRestores(Protocol):
    """Documented in :class:`novacron.orchestration.vms.live_copies.copies.LiveCopies`."""

    async def prepare_start(self, id: VmId) -> Vm: ...

    def progress(self, vm: Vm) -> tuple[int, str]: ...


class RestoredVm(Protocol):
    """Documented in :class:`novacron.orchestration.nodes.vm_history.restore_notes.Restore`."""

    @property
    def original(self) -> Vm: ...

    @property
    def name(self) -> str: ...

    def is_left_out_by(self, named: Mapping[VmId, str]) -> bool: ...


class LiveImports(Protocol):
    """Documented in :class:`novacron.orchestration.vms.live_copies.imports.ImportCopies`."""

    async def prepare_start(self, id: VmId) -> Vm: ...

    def view(self, vm: Vm) -> responses.LiveImportView | None: ...

    async def cancel(self, id: VmId) -> str: ...


def _no_notes(restore: RestoredVm) -> Sequence[str]:
    return ()


async def _has_no_api(*call: object) -> Any:
    raise VmUnavailableError("this node was composed without the API")


class Hooks:
    """All hooks, grouped by the component that provides them."""

    def __init__(self) -> None:
        # any feature, by the name of its component; `promises` asks them all
        self.promises: dict[str, Hook[PromisePart]] = {}
        # promises
        self.planner: Hook[ChangePlanner] = Hook()
        # orchestration: from admission to power, which asks admission before each start
        self.running_vms: FunctionHook[[], Sequence[Vm]] = FunctionHook(tuple)
        # vms
        self.count_trash_entries: Hook[Callable[[str], int]] = Hook()
        self.admit_write: Hook[Callable[[Path, int, str], Awaitable[None]]] = Hook()
        self.is_disk_full: FunctionHook[[], bool] = FunctionHook(bool)
        # fence
        self.leases: Hook[Leases] = Hook()
        self.ownership: Hook[Ownership] = Hook()
        self.quorum_check: Hook[Callable[[Vm], Awaitable[None]]] = Hook()
        self.start_order: Hook[Callable[[VmId], Awaitable[object]]] = Hook()
        self.before_task: Hook[Callable[[Task], Awaitable[None]]] = Hook()
        # nodes
        self.vm_names: Hook[ClusterVmNames] = Hook()
        self.peer_releases: Hook[Callable[[], Sequence[PeerRelease]]] = Hook()
        # guest_networks
        self.nic_claims: Hook[NicClaims] = Hook()
        self.network_checks: Hook[NetworkChecks] = Hook()
        self.taps: Hook[PortOpener] = Hook()
        self.connect_port: Hook[ConnectPort] = Hook()
        # storage: takes the task that holds a VM, the VM's id, and a temporary snapshot's name
        self.remove_snapshot: Hook[Callable[[TaskContext, VmId, str], Awaitable[None]]] = Hook()
        self.vm_history: Hook[VmHistory] = Hook()
        # projects
        self.projects: Hook[ProjectRules] = Hook()
        self.has_project_record: FunctionHook[[str], Awaitable[bool]] = FunctionHook(_has_no_record)
        # drains
        self.outages: Hook[Outages] = Hook()
        self.loads: Hook[MeasuredLoads] = Hook()
        # replication
        self.replication: Hook[ReplicationRounds] = Hook()
        # backups
        self.live_restores: Hook[LiveRestores] = Hook()
        self.schedule_names: FunctionHook[[], Sequence[str]] = FunctionHook(tuple)
        self.schedules_lost_by: FunctionHook[[RestoredVm], Sequence[str]] = FunctionHook(_no_notes)
        # sources
        self.live_imports: Hook[LiveImports] = Hook()
        # failover
        self.takeovers: Hook[Takeover] = Hook()
        # site_protection: they take a node's id, a VM's name and a project's name
        self.site_copies_on: FunctionHook[[str], Sequence[HeldSiteCopy]] = FunctionHook(
            lambda node: ()
        )
        self.site_vms_named: FunctionHook[[str], Sequence[SiteVm]] = FunctionHook(lambda name: ())
        self.site_uses_of: FunctionHook[[str], Mapping[str, set[str]]] = FunctionHook(
            lambda project: {}
        )
        self.protections_lost_by: FunctionHook[[RestoredVm], Sequence[str]] = FunctionHook(
            _no_notes
        )
        # site_protection: the shortest interval of a VM's rounds to other sites; 0 if it has none
        self.site_round_seconds: FunctionHook[[Vm], float] = FunctionHook(lambda vm: 0.0)
        # site_pairing: whether all paired sites support a spec version; None if unknown
        self.sites_support: FunctionHook[[int], Awaitable[bool | None]] = FunctionHook(
            _has_no_older_site
        )
        # site_recovery: raises VmError if another site runs the VM, or may
        self.check_primary_site: FunctionHook[[Vm], Awaitable[None]] = FunctionHook(
            _has_no_other_site
        )
        # site_migration: from a SiteTarget to its SiteRoute, two types that the host cannot import
        self.route_to_site: Hook[Callable[[Any], Any]] = Hook()
        # api: takes the caller, an operation's name, its request's fields, and a node or ""
        self.call_operation: FunctionHook[
            [Principal, str, Mapping[str, object], str], Awaitable[Any]
        ] = FunctionHook(_has_no_api)
