"""``restore --all``: reads what a target says of the cluster, plans, and carries the plan out."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from novacron.errors import NovaCronError
from novacron.files.stored import new_id
from novacron.orchestration.backups import core, giving, restore_plan
from novacron.orchestration.backups.library import BackupLibrary, byte_progress
from novacron.orchestration.backups.network_definitions import create_adapted
from novacron.orchestration.backups.records import Schedule
from novacron.orchestration.backups.requests import RestoreAllBackups, RestoreBackup
from novacron.orchestration.backups.restore_change import change_of_restores
from novacron.orchestration.backups.restore_nodes import OutcomeUnknownError, RestoreNodes, Survey
from novacron.orchestration.backups.restore_placement import Place, place
from novacron.orchestration.backups.restore_plan import Plan, PlannedVm, Present
from novacron.orchestration.backups.restore_selection import LastSeen, Selection, select
from novacron.orchestration.backups.restores import PlannedChanges, RestoreTask, choose_pool
from novacron.orchestration.backups.schedule_index import collection_of
from novacron.orchestration.backups.schedule_store import ScheduleStore
from novacron.orchestration.backups.targets import backup_view
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host import Host
from novacron.orchestration.host.costs import (
    CostlyTask,
    cost_of_unread_disks,
)
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.task_plans import as_notes, plan_losses
from novacron.orchestration.networks.wiring import NetworkServices
from novacron.pacing import clock
from novacron.parsing.project_names import DEFAULT_PROJECT, project_of
from novacron.parsing.text import format_count
from novacron.tasks.queue import Task, TaskContext
from novacron.tasks.traits import Resource, Traits
from novacron.units import VmId
from novacron.vm.backups.index import Backup, Index, plausible
from novacron.vm.backups.manifest import Lineage, Manifest
from novacron.vm.backups.reader import BackupReader
from novacron.vm.backups.repository import Repository
from novacron.vm.errors import VmConflictError, VmNotFoundError
from novacron.vm.storage.pool import LOCAL

if TYPE_CHECKING:
    from novacron import responses

MAX_OUTLINE_ATTEMPTS: Final = 50
"""How many of a cluster's newest backups are tried: one may be damaged or made without a quorum."""
MAX_PARALLEL_READS: Final = 4  # each restic takes up to 60 MiB to derive its key


class RestoreAllTask(CostlyTask):
    KIND = "backup.restore_all"
    TRAITS = Traits(
        title="Restoring all VMs from backup target {}",
        report="restore all",
        resource=Resource("backup_target", id_at="", makes=None),
        visible_to="no member",
        takes_slot=False,
        delays_balancing="the restore of all VMs",
        cancelled_without=(),
        reads=None,
        holds=None,
    )
    request: RestoreAllBackups

    def cost(self, host: Host) -> str:
        return cost_of_unread_disks(host.pools, self.request.pool)


class _Manifests:
    """Reads each manifest once, and remembers why one is unreadable; both by backup id."""

    def __init__(self, task: TaskContext, repository: Repository, index: Index) -> None:
        self._open = partial(BackupReader.open, repository, index, progress=byte_progress(task))
        self._limiter = trio.CapacityLimiter(MAX_PARALLEL_READS)
        self.read: dict[str, Manifest] = {}
        self.errors: dict[str, NovaCronError] = {}

    async def load(self, backup: Backup) -> Manifest | None:
        if backup.id not in self.read and backup.id not in self.errors:
            try:
                async with self._limiter:
                    self.read[backup.id] = (await self._open(backup)).manifest
            except NovaCronError as exc:
                self.errors[backup.id] = exc
        return self.read.get(backup.id)


class _Outcome:
    """What one run has done, or in a dry run would do."""

    def __init__(self, plan: Plan, failures: list[str]) -> None:
        self.failures = failures
        self.notes = [*plan.notes]
        self.vms: list[responses.RestoredVm] = []
        self.new_vms: list[Lineage] = []
        self.networks: list[str] = []
        self.schedules: list[str] = []
        self.effects: list[responses.PlanEffect] = []
        """What other VMs have lost to the restored ones."""


class ClusterRestores:
    def __init__(
        self,
        host: Host,
        hooks: Hooks,
        library: BackupLibrary,
        networks: NetworkServices,
        nodes: RestoreNodes,
    ) -> None:
        self._library = library
        self._pools = host.pools
        self._tasks = host.tasks
        self._hooks = hooks
        self._names = host.admission.names
        self._projects = host.admission.projects
        self._networks = networks.topology
        self._administration = networks.networks
        self._nodes = nodes
        host.tasks.register(RestoreAllTask, self._run)

    async def restore_all(self, request: RestoreAllBackups, caller: str) -> Task:
        target = await self._library.find_target(request.target)
        self._pools.get(request.pool or LOCAL)
        arguments = RestoreAllTask(request=request)
        return await self._tasks.enqueue(arguments, target.name, caller=caller)

    async def _run(self, task: TaskContext, arguments: RestoreAllTask) -> None:
        request = arguments.request
        task.progress(f"listing the backups in {request.target}")
        repository = self._library.repository(await self._library.find_target(request.target), task)
        index = await repository.index()  # With the names that the backups' outlines have too.
        manifests, target = _Manifests(task, repository, index), repository.name
        selection = await self._select(request, index, manifests)
        selection = giving.without_predecessors(self._library, selection)
        survey = await self._nodes.survey()
        present = await self._present(survey)
        away = restore_plan.at_other_sites(selection, present)
        absent = [c for c in restore_plan.missing(selection, present.vms) if c.vm.id not in away]
        wanted = [one for one in absent if not (one.deleted and request.skip_deleted)]
        task.progress(f"reading the manifests of {format_count(len(wanted), 'VM')}")
        async with trio.open_nursery() as nursery:
            for one in wanted:
                nursery.start_soon(manifests.load, one.backup)
        plan = restore_plan.plan(
            selection, manifests.read, present, target, skip_deleted=request.skip_deleted
        )
        unreadable = [one for one in wanted if one.backup.id in manifests.errors]
        failures = [f"{one.vm.name}: {manifests.errors[one.backup.id]}" for one in unreadable]
        outcome = _Outcome(plan, failures)
        outcome.notes += index.doubts()
        namesakes = (other for one in plan.vms for other in self._hooks.site_vms_named(one.vm.name))
        outcome.notes += [other.note_on_taken_name() for other in namesakes]
        await self._create_projects(plan, index, outcome, dry_run=request.dry_run)
        await self._create_networks(task, plan, outcome, dry_run=request.dry_run)
        earlier = restore_plan.new_ids(selection, present.vms, present.away)
        judge = partial(self._judge, request, plan, earlier)
        if request.dry_run:
            places = place(plan.vms, survey.hosts, request.pool, outcome.networks)
            _predict(plan, request, places, outcome)
            losses = await judge(places)
        else:
            hosts = await self._nodes.survey()  # It now shows which nodes have the networks.
            places = place(plan.vms, hosts.hosts, request.pool, ())
            losses = await judge(places)
            all_readable = all(one.deleted for one in unreadable)
            await self._restore_vms(task, request, plan, places, outcome, may_revive=all_readable)
            losses["effects"] = _as_restored(losses["effects"], outcome)
            new_ids = restore_plan.new_ids(
                selection, [*present.vms, *outcome.new_vms], present.away
            )
            await self._relink(survey.nodes, new_ids, outcome)
            await self._save_schedules(plan, new_ids, outcome)
        # The notes have named the namesakes, and what each restore has taken from other VMs.
        said = [one for one in losses["effects"] if one["kind"] == "namesake"] + outcome.effects
        unsaid = [one for one in losses["effects"] if one not in said]
        outcome.notes += as_notes({**losses, "effects": unsaid})
        if outcome.failures and not request.dry_run:
            raise _incomplete(outcome)
        await task.commit(result=_result(request, plan, outcome) | {"plan": losses})

    async def _judge(
        self,
        request: RestoreAllBackups,
        plan: Plan,
        earlier: Mapping[VmId, VmId],
        places: Mapping[str, Place],
    ) -> responses.Plan:
        def pool_for(former: str) -> str:
            return choose_pool(self._pools, request.pool, former).name

        change = change_of_restores(plan.vms, places, earlier, pool_for)
        return await plan_losses(self._hooks, change)

    async def _select(
        self, request: RestoreAllBackups, index: Index, manifests: _Manifests
    ) -> Selection:
        backups = core.up_to(index.backups, request.at)
        by_cluster: dict[str, list[Backup]] = {}
        for backup in reversed(plausible(backups, clock.wall())):
            by_cluster.setdefault(backup.cluster, []).append(backup)
        clusters = []
        for cluster, newest_first in by_cluster.items():
            for backup in newest_first[:MAX_OUTLINE_ATTEMPTS]:
                manifest = await manifests.load(backup)
                if manifest is not None and manifest.cluster is not None:
                    clusters.append(LastSeen(cluster, backup.created_at, manifest.cluster))
                    break
                if manifest is not None and not cluster:
                    break  # An earlier release names no cluster, and stores no outlines.
        selection = select(backups, clusters, self._library.cluster_id(), request.cluster or "")
        if not selection.choices:
            known = ", ".join(sorted(one[:8] for one in by_cluster if one))
            raise VmNotFoundError(
                f"backup target {request.target} has no backups to restore",
                why=f"it has backups of these clusters: {known}"
                if request.cluster and known
                else "",
                remedy=f"see `novacron backup list --from {request.target}`",
                missing="backup",
            )
        return selection

    async def _present(self, survey: Survey) -> Present:
        await self._library.cluster.load()
        answered = {name for host in survey.hosts for name in host.vms}
        # The records of a lost node's VMs may outlast their claim to their names.
        vms = [
            vm for vm in self._library.vms() if vm.name in answered or await self._is_taken(vm.name)
        ]
        return Present(
            vms,
            dict(self._networks.networks),
            [*self._networks.nics.values()],
            {*self._library.schedules},
            {*self._library.targets},
            self._library.away(),
        )

    async def _is_taken(self, name: str) -> bool:
        try:
            await self._names.check(name)
        except VmConflictError:
            return True
        return False

    async def _create_projects(
        self, plan: Plan, index: Index, outcome: _Outcome, *, dry_run: bool
    ) -> None:
        """Create the projects that no longer exist, and give each the backups of its VMs.

        A VM's backup has none of its project's settings.
        """
        vms = [one.vm for one in plan.vms]
        names = [*(vm.name for vm in vms), *(network.name for network in plan.networks)]
        for name in sorted(set(map(project_of, names)) - {DEFAULT_PROJECT}):
            own = [vm for vm in vms if project_of(vm.name) == name]
            try:
                rules = await self._projects.rules()
                is_new = await rules.revive(name, own, "restored from backups", dry_run=dry_run)
                if is_new:
                    outcome.notes.append(
                        f"project {name} {'would be' if dry_run else 'was'} created without a "
                        "quota, and allows what its VMs need"
                    )
                if not dry_run:
                    choices = [one.choice for one in plan.vms if project_of(one.vm.name) == name]
                    await giving.give_restored(
                        self._library, index.backups, choices, name, is_revived=is_new
                    )
            except NovaCronError as exc:
                outcome.failures.append(f"project {name}: {exc}")

    async def _create_networks(
        self, task: TaskContext, plan: Plan, outcome: _Outcome, *, dry_run: bool
    ) -> None:
        create = self._administration.check_new if dry_run else self._administration.create
        for request in plan.networks:
            task.progress(f"{'checking' if dry_run else 'creating'} network {request.name}")
            try:
                is_created, notes = await create_adapted(create, request)
            except NovaCronError as exc:
                outcome.failures.append(f"network {request.name}: {exc}")
            else:
                outcome.networks += [request.name] if is_created else []
                outcome.notes += notes

    async def _restore_vms(
        self,
        task: TaskContext,
        request: RestoreAllBackups,
        plan: Plan,
        places: Mapping[str, Place],
        outcome: _Outcome,
        *,
        may_revive: bool,
    ) -> None:
        """One at a time, so that the order also decides on MACs, image names and pool space."""
        for number, one in enumerate(plan.vms):
            name, where = one.vm.name, places[one.vm.name]
            if one.choice.deleted and not may_revive:
                outcome.notes.append(
                    f"{name}: it was deleted, and waits until all living VMs are restored"
                )
                continue
            task.progress(f"restoring {name} on {where.node_name}", number, len(plan.vms), "VMs")
            try:
                where, result = await self._restore(task, request, one, where, outcome.notes)
            except NovaCronError as exc:
                outcome.failures.append(f"{name}: {exc}")
                may_revive &= one.choice.deleted
                continue
            ancestors = {one.choice.backup.vm_id: one.choice.backup.created_at}
            outcome.new_vms.append(Lineage(id=result["vm"]["id"], name=name, ancestors=ancestors))
            # The node has checked the VM alone; only the plan knows of the other stopped VMs.
            needs = result["before_start"] or where.obstacles
            outcome.vms.append(_vm_view(request, one, where, needs))
            outcome.effects += result["plan"]["effects"] if "plan" in result else []
            outcome.notes += [f"{name}: {result['warning']}"] if result.get("warning") else []

    async def _restore(
        self,
        task: TaskContext,
        request: RestoreAllBackups,
        one: PlannedVm,
        where: Place,
        notes: list[str],
    ) -> tuple[Place, responses.NewVmResult]:
        """Restore a VM in its place, or else here: another node may not reach the target."""
        vm, own = one.vm, self._nodes.own
        single = RestoreBackup(
            target=request.target, pool=request.pool, source=one.choice.backup.id
        )
        changes = PlannedChanges(name=vm.name, nics=vm.nics, autostart=vm.autostart)

        async def restore_on(node: Node) -> responses.NewVmResult:
            arguments = RestoreTask(id=new_id(), request=single, changes=changes)
            return await self._nodes.restore(task, node, arguments, vm.name)

        try:
            return where, await restore_on(Node(where.node_id, where.node_name))
        except NovaCronError as exc:
            if where.node_id == own.id or isinstance(exc, OutcomeUnknownError):
                raise
            result = await restore_on(own)
            notes.append(f"{vm.name} is on {own.name}, because {where.node_name} failed: {exc}")
            return Place(own.id, own.name), result

    async def _relink(
        self, nodes: Sequence[Node], new_ids: Mapping[VmId, VmId], outcome: _Outcome
    ) -> None:
        for node in nodes if new_ids else ():
            try:
                await self._nodes.relink(node, new_ids)
            except NovaCronError as exc:
                outcome.failures.append(f"firewall rules and start order on {node.name}: {exc}")

    async def _save_schedules(
        self, plan: Plan, new_ids: Mapping[VmId, str], outcome: _Outcome
    ) -> None:
        """Add the plan's schedules; those and the ones of an earlier run then name the restored VMs."""

        def relinked(new: Schedule | None, old: Schedule | None) -> Schedule | None:
            schedule = old or (new and new.model_copy(update={"since": clock.wall()}))
            return schedule and restore_plan.relinked(schedule, plan, new_ids)

        stale = [
            one for one in self._library.schedules.values() if new_ids.keys() & (one.vms or {})
        ]
        due = {one.name: (one, None) for one in stale} | {
            one.name: (one, one) for one in plan.schedules
        }
        for name, (known, new) in due.items():
            try:
                collections = await self._library.cluster.start()
                if new and new.by_members:
                    # This ties it to the project that has the name now.
                    await ScheduleStore(collections).save(relinked(new, None) or new)
                else:
                    await collections.update(collection_of(known), name, partial(relinked, new))
            except VmNotFoundError:
                outcome.notes.append(f"left out schedule {name}: its project does not exist")
            except NovaCronError as exc:
                outcome.failures.append(f"schedule {name}: {exc}")
            else:
                outcome.schedules += [name] if new else []


def _as_restored(
    foreseen: Sequence[responses.PlanEffect], outcome: _Outcome
) -> list[responses.PlanEffect]:
    """Return the effects of the restores that have succeeded, with the ids that their VMs got."""
    ids = {vm.name: vm.id for vm in outcome.new_vms}
    own: list[responses.PlanEffect] = [
        one if one["kind"] == "namesake" else {**one, "vm_id": ids[one["vm"]]}
        for one in foreseen
        if one["vm"] in ids
    ]
    # A VM that this run has restored had nothing to lose to a later one.
    return own + [one for one in outcome.effects if one["vm"] not in ids]


def _predict(
    plan: Plan, request: RestoreAllBackups, places: Mapping[str, Place], outcome: _Outcome
) -> None:
    outcome.schedules = [one.name for one in plan.schedules]
    outcome.notes += [f"cannot restore {one}" for one in outcome.failures]
    for one in plan.vms:
        where = places[one.vm.name]
        outcome.vms.append(_vm_view(request, one, where, where.obstacles))


def _vm_view(
    request: RestoreAllBackups, one: PlannedVm, where: Place, before_start: Sequence[str]
) -> responses.RestoredVm:
    return {
        "name": one.vm.name,
        "node": where.node_name,
        "backup": backup_view(request.target, one.choice.backup),
        "cluster": one.choice.cluster or None,
        "deleted": one.choice.deleted,
        "before_start": [*before_start],
    }


def _result(
    request: RestoreAllBackups, plan: Plan, outcome: _Outcome
) -> responses.RestoreAllResult:
    vms = sorted(outcome.vms, key=lambda one: (one["deleted"], one["name"].lower()))
    return {
        "dry_run": request.dry_run,
        "vms": vms,
        "restored": [] if request.dry_run else sorted(one["name"] for one in vms),
        "existing": sorted(plan.existing),
        "left_out": sorted(plan.left_out),
        "away": sorted(plan.away),
        "networks": outcome.networks,
        "schedules": outcome.schedules,
        "notes": outcome.notes,
        "warning": "; ".join(outcome.notes),
    }


def _incomplete(outcome: _Outcome) -> VmConflictError:
    """A failed task has no result, and the next run will not repeat what this one has to say."""
    done = [
        f"restored {one['name']} on {one['node']}"
        + (", which had been deleted" if one["deleted"] else "")
        + "".join(f"; before a start: {need}" for need in one["before_start"])
        for one in outcome.vms
    ]
    done += [f"restored schedule {name}, paused" for name in outcome.schedules]
    return VmConflictError(
        "cannot restore everything",
        why="\n".join([*outcome.failures, *done, *outcome.notes]),
        remedy="fix the cause and run the command again; it skips the VMs that exist",
    )
