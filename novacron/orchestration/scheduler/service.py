"""Chooses the node for a new VM, and the best node for an existing one."""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.component import JsonObject
from novacron.errors import NovaCronError, RemoteProtocolError
from novacron.orchestration.hosts.forwarder import Forwarder
from novacron.orchestration.hosts.neighbours import Neighbour, Neighbours
from novacron.orchestration.hosts.own import OwnHost
from novacron.orchestration.hosts.status import HeldImage
from novacron.orchestration.peers import Node, Peers
from novacron.orchestration.requests import CreateVm, EditVm, OfVm
from novacron.orchestration.scheduler.baseline import common_model, common_type
from novacron.orchestration.scheduler.candidates import (
    fleet,
    host_of,
    host_of_neighbour,
    need_of,
    shown,
)
from novacron.orchestration.scheduler.image_fetcher import ImageFetcher, Source
from novacron.orchestration.tasks.queue import Task, TaskContext, Tasks
from novacron.orchestration.tasks.record import TaskArguments, check_done
from novacron.orchestration.vms.inventory import Inventory
from novacron.orchestration.vms.lifetimes import Learner, Life
from novacron.orchestration.vms.power import Power
from novacron.orchestration.vms.service import Machines
from novacron.placement.hosts import CPUS, MEMORY, NETWORK, Demands, Host, Need, disk
from novacron.placement.processors import features
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu.cpu_models import invalid_model, spell_model
from novacron.vm.settings import LONGEST_CPU_MODEL, version_of_settings
from novacron.vm.spec import Stored

if TYPE_CHECKING:
    from novacron.placement.core import Decision
    from novacron.security import Principal

log = logging.getLogger("novacron.orchestration")

TRIES: Final = 5
"""Hosts to try in turn, since their reported capacity may be slightly stale."""
EVERYWHERE: Final = "0.0.0.0"


class _SourceNode(Stored):
    id: str
    name: str


class _SourceImage(Stored):
    id: str
    name: str
    kind: str
    sha256: str
    file_bytes: int


class FetchAndCreate(TaskArguments):
    """Fetch images from other nodes, then create a VM from them."""

    KIND = "vm.fetch"
    wanted: CreateVm
    sources: tuple[tuple[_SourceNode, _SourceImage], ...]


class Scheduler:
    def __init__(
        self,
        inventory: Inventory,
        tasks: Tasks,
        learner: Learner,
        hypervisor: Hypervisor,
        power: Power,
        machines: Machines,
        own: OwnHost,
        neighbours: Neighbours,
        forwarder: Forwarder,
        peers: Peers,
        fetcher: ImageFetcher,
        fill_to: float,
    ) -> None:
        self._machines = machines
        self._inventory = inventory
        self._hypervisor = hypervisor
        self._learner = learner
        self._power = power
        self._tasks = tasks
        self._own = own
        self._neighbours = neighbours
        self._forwarder = forwarder
        self._peers = peers
        self._fill_to = fill_to
        self._fetcher = fetcher
        tasks.register(FetchAndCreate, self._fetch, idle=True)

    # --- New VMs -- ------------------------------------------------------------------------------

    async def create(
        self, wanted: CreateVm, caller: str, principal: Principal, *, here: bool
    ) -> JsonObject:
        """Create a VM on the best node, or *here*; return its task. A refusal has no effect."""
        if here or not self._peers.all():
            neighbours = await self._neighbours.look_for_changes()
            await self._machines.check_name(wanted.name)
            wanted = wanted if here else self._named(wanted, ())
            model = await self._cpu_model(wanted.cpu_model, neighbours)
            return await self._create_here(wanted.model_copy(update={"cpu_model": model}), caller)
        wanted, decision = await self._decide(wanted)
        self._log(wanted.name, decision)
        refusal: NovaCronError | None = None
        for candidate in decision.candidates[:TRIES]:
            node = Node(candidate.host.id, candidate.host.name)
            try:
                if node.id == self._neighbours.own.id:
                    return await self._create_here(wanted, caller)
                return await self._forwarder.ask(node, "vm.create", wanted, principal)
            except (VmUnresponsiveError, RemoteProtocolError):
                # After a timeout or an internal error, the VM may have been created there anyway.
                raise
            except NovaCronError as exc:
                refusal = refusal or exc
        raise refusal or self._nowhere(wanted.name, decision)

    async def plan_new(self, wanted: CreateVm, *, here: bool = False) -> JsonObject:
        """Return where :meth:`create` would place a new VM."""
        _, decision = await self._decide(wanted, here=here)
        return shown(wanted.name, decision, self._names())

    async def _decide(self, wanted: CreateVm, *, here: bool = False) -> tuple[CreateVm, Decision]:
        """Normalise a create request for all nodes, and rank the hosts for it."""
        neighbours = await self._neighbours.look_for_changes()
        await self._machines.check_name(wanted.name)
        model = await self._cpu_model(wanted.cpu_model, neighbours)
        own = await self._own.status()
        wanted = self._named(wanted, neighbours)
        images = await self._fetcher.needed(wanted)
        own_vms, related = self._own.vms(), (*wanted.near, *wanted.away_from)
        hosts = [host_of(own, own_vms.concerning(wanted.name, related))] + [
            host_of_neighbour(one, vms=one.machines.concerning(wanted.name, related))
            for one in neighbours
        ]
        changes: JsonObject = {field: image.sha256 for field, image in images.items()}
        wanted = wanted.model_copy(update=changes | {"cpu_model": model})
        need = Need(
            wanted.name,
            {
                CPUS: wanted.cpus * wanted.start,
                MEMORY: wanted.memory_bytes * wanted.start,
                NETWORK: wanted.network_bps * wanted.start,
                # Disks are thin: a pool must be there and have some room.
                disk(wanted.pool): 0,
            },
            Demands(
                on=self._neighbours.own.id if here else self._bound(wanted, neighbours),
                features=features(model),
                labels=frozenset(wanted.where.items()),
                spec_version=version_of_settings(dict(wanted)),
            ),
            near=frozenset(wanted.near),
            away=frozenset(wanted.away_from),
            data={image.sha256: image.file_bytes for image in images.values()},
        )
        decided = await fleet(hosts, self._fill_to)
        if wanted.start:
            listed = {
                own.id: own_vms.running(),
                **{one.node.id: one.machines.running() for one in neighbours},
            }
            life = Life(wanted.name, wanted.cpus, wanted.memory_bytes, time.time())
            lives = await self._learner.foresee(decided, listed, [life])
            need = need._replace(life=lives.get(wanted.name))
        return wanted, decided.decide(need)

    async def _cpu_model(self, wanted: str | None, neighbours: Sequence[Neighbour]) -> str:
        """Expand a CPU model to a form that every release accepts; the VM's node validates it."""
        with contextlib.suppress(VmUnavailableError):
            await self._hypervisor.probe_host()
        model = common_model([await self._own.status(), *(one.host for one in neighbours)], wanted)
        if len(model) > LONGEST_CPU_MODEL:
            raise invalid_model(
                str(wanted),
                f"the expanded model is longer than {LONGEST_CPU_MODEL} characters: {model}",
            )
        if wanted is not None:
            # The QEMU of another node may know a model that this one does not.
            with contextlib.suppress(VmInvalidError, VmUnavailableError):
                return spell_model(model, await self._hypervisor.cpu_models())
        return model

    def _named(self, wanted: CreateVm, neighbours: Sequence[Neighbour]) -> CreateVm:
        """Normalise the VM names in a request's affinity rules. Raises VmNotFoundError."""
        lists = [self._own.vms(), *(one.machines for one in neighbours)]
        names = {
            name.lower(): vm["name"]
            for name in (*wanted.near, *wanted.away_from)
            for vms in lists
            for vm in vms.named(name)
        }
        found = {}
        for field in ("near", "away_from"):
            given = getattr(wanted, field)
            if unknown := [name for name in given if name.lower() not in names]:
                raise VmNotFoundError(
                    f"cannot place {wanted.name}",
                    why=f"VM {unknown[0]} not found",
                    remedy="list the VMs with `novacron vm list`",
                )
            if given:
                found[field] = tuple(names[name.lower()] for name in given)
        return wanted.model_copy(update=found) if found else wanted

    def _bound(self, wanted: CreateVm, neighbours: Sequence[Neighbour]) -> str:
        """Return the id of the node that a request is tied to, or an empty string."""
        if any(port.host_address != EVERYWHERE for port in wanted.publish):
            # An address belongs to one host, and 127.0.0.1 means the caller's.
            return self._neighbours.own.id
        for name in wanted.after:
            # Start order applies only among the VMs of one node.
            for one in neighbours:
                if one.machines.named(name):
                    return one.node.id
            return self._neighbours.own.id
        return ""

    def _nowhere(self, name: str, decision: Decision) -> NovaCronError:
        names = self._names()
        return VmCapacityError(
            f"no node can host {name}",
            why="; ".join(f"{names.get(id, id)}: {why}" for id, why in decision.excluded.items()),
            remedy="request fewer resources, or relax a constraint",
        )

    def _log(self, name: str, decision: Decision) -> None:
        names = self._names()
        log.info(
            "placing %s: candidates (best first) %s, decided by %s; excluded %s",
            name,
            ", ".join(f"{one.host.name} ({one.share:.0%} full)" for one in decision.candidates)
            or "none",
            decision.decided_by,
            "; ".join(f"{names.get(id, id)}: {why}" for id, why in decision.excluded.items())
            or "none",
        )

    def _names(self) -> dict[str, str]:
        return {node.id: node.name for node in (self._neighbours.own, *self._peers.all())}

    # --- Creating locally, with remote images ------ ---------------------------------------------

    async def _create_here(self, wanted: CreateVm, caller: str) -> JsonObject:
        wanted, missing = await self._fetcher.locate(wanted)
        if not missing:
            task = await self._machines.create(wanted, caller, await self._machine_type())
            return {"task": self._tasks.view(task.id)}
        self._machines.check_new(wanted.name)
        sources = tuple(
            (_SourceNode(**source.node._asdict()), _SourceImage(**source.image._asdict()))
            for source in missing
        )
        arguments = FetchAndCreate(wanted=wanted, sources=sources)
        task = await self._tasks.enqueue(arguments, wanted.name, caller=caller)
        return {"task": self._tasks.view(task.id)}

    async def _machine_type(self) -> str:
        qemu = (await self._hypervisor.facts()).qemu
        return common_type(qemu, (one.host for one in self._neighbours.known()))

    async def _fetch(self, context: TaskContext, arguments: FetchAndCreate) -> None:
        for node, image in arguments.sources:
            source = Source(Node(node.id, node.name), HeldImage(**image.model_dump()))
            await self._fetcher.fetch(source, context.task.caller, context.progress)
        context.progress("creating the VM")
        task = await self._machines.create(
            arguments.wanted, context.task.caller, await self._machine_type()
        )
        done = await self._seen_through(task)
        await context.commit(result=done.result)

    async def _seen_through(self, task: Task) -> Task:
        """Wait for a task, cancelling it if the wait is cancelled. Raises VmError if it fails."""
        try:
            done = await self._tasks.ended(task.id)
        except trio.Cancelled:
            with trio.CancelScope(shield=True), contextlib.suppress(VmConflictError):
                await self._tasks.cancel(task.id)
            raise
        check_done(done)
        return done

    # --- Existing VMs ---- -----------------------------------------------------------------------

    async def edit(self, wanted: EditVm) -> JsonObject:
        """Edit a local VM, resolving its CPU model against all nodes."""
        if wanted.cpu_model is not None:
            model = await self._cpu_model(
                wanted.cpu_model, await self._neighbours.look_for_changes()
            )
            wanted = wanted.model_copy(update={"cpu_model": model})
        return await self._machines.edit(wanted)

    async def plan(self, wanted: OfVm) -> JsonObject:
        """Rank all nodes, including this one, as hosts for a local VM."""
        machine = self._inventory.machine(wanted.vm)
        runs = machine.id in self._power.guests
        neighbours = await self._neighbours.look()
        own = await self._own.status()
        hosts = [
            host_of(own, [vm for vm in self._machines.list() if vm["id"] != machine.id]),
            *(host_of_neighbour(one, takes_calls=False) for one in neighbours),
        ]
        need = need_of(machine, own, runs=runs)
        if runs:
            hosts[0] = _without(hosts[0], need)
        decided = await fleet(hosts, self._fill_to)
        return shown(machine.name, decided.decide(need), self._names())


def _without(host: Host, need: Need) -> Host:
    free = {name: amount + need.amounts.get(name, 0) for name, amount in host.free.items()}
    return host._replace(
        free=free,
        used_cpus=host.used_cpus - need.amounts[CPUS],
        used_memory=host.used_memory - need.amounts[MEMORY],
    )
