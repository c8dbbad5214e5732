"""The nodes' shares of ``restore --all``: each reads its VMs from the target by itself."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

import trio

from novacron.errors import NetworkError, NovaCronError
from novacron.orchestration.backups.restore_placement import is_too_large
from novacron.orchestration.backups.restores import RestoreTask, run_subtask
from novacron.orchestration.frame.peer_calls import Empty, PeerCall, PeerMessage
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.remote_tasks import Patience, follow_task
from novacron.orchestration.nodes.wiring import NodeServices
from novacron.orchestration.scheduler.candidates import host_of, host_of_neighbour
from novacron.placement import hosts
from novacron.record import Record
from novacron.tasks.queue import TaskContext
from novacron.tasks.record import ENDED, Task, check_done
from novacron.tasks.requesters import Requester, acting_for
from novacron.units import VmId
from novacron.vm.errors import VmNotFoundError, VmUnresponsiveError
from novacron.vm.spec import NO_VM_ID, Vm

if TYPE_CHECKING:
    from novacron import responses

POLL_SECONDS: Final = 2.0
SILENCE_SECONDS: Final = 60.0
"""How long a node may not answer, as while it restarts, before its restore counts as failed."""
CANCEL_SECONDS: Final = 10.0
SURVEY_SECONDS: Final = 10.0
"""A node that is merely busy would be left without VMs, and the others overfilled."""


class Begin(PeerMessage):
    arguments: RestoreTask
    name: str
    caller: str
    requester: Requester | None = None


class OfRestore(PeerMessage):
    task: str
    version: int = 0


class RestoreView(PeerMessage):
    task: dict[str, Any] = {}  # noqa: RUF012

    def view(self) -> responses.Task:
        return cast("responses.Task", self.task)


class Relink(PeerMessage):
    new_ids: dict[VmId, VmId]


class Offer(PeerMessage):
    bridges: list[str] = []  # noqa: RUF012
    """Those to which the node can connect a NIC."""


SURVEY: Final = PeerCall("restore.survey", Empty, Offer)
BEGIN: Final = PeerCall("restore.begin", Begin, RestoreView)
WATCH: Final = PeerCall("restore.watch", OfRestore, RestoreView)
CANCEL: Final = PeerCall("restore.cancel", OfRestore, Empty)
RELINK: Final = PeerCall("restore.relink", Relink, Empty)


class Survey(Record):
    hosts: list[hosts.Host]  # this one first
    nodes: list[Node]  # those that take part, also if they accept no new VMs


class RestoreNodes:
    def __init__(self, host: Host, peers: Peers, nodes: NodeServices) -> None:
        self._tasks = host.tasks
        self._inventory = host.inventory
        self._admission = host.admission
        self._peers = peers
        self._own = nodes.own
        self._neighbours = nodes.neighbours
        self.own = nodes.neighbours.own
        SURVEY.serve(peers, self._offer)
        BEGIN.serve(peers, self._begin)
        WATCH.serve(peers, self._watch)
        CANCEL.serve(peers, self._cancel)
        RELINK.serve(peers, self._relink)

    async def survey(self) -> Survey:
        """Return the hosts as if all their VMs ran: an earlier run has left its VMs stopped."""
        neighbours = await self._neighbours.query_all(SURVEY_SECONDS)
        own = host_of(await self._own.status(), self._own.vms())
        found, nodes = [_with_stopped(own, [*self._own.vms()])], [self.own]
        for one in (one for one in neighbours if one.state != "silent"):
            try:
                offer = await SURVEY.call(self._peers, one.node.id, Empty())
            except NovaCronError:
                continue  # Its release is older, or its component backups is down.
            else:
                # The status of release 290191266 has no bridges.
                host = host_of_neighbour(one)._replace(bridges=frozenset(offer.bridges))
                found.append(_with_stopped(host, [*one.vms]))
                nodes.append(one.node)
        return Survey(found, nodes)

    async def restore(
        self, parent: TaskContext, node: Node, arguments: RestoreTask, name: str
    ) -> responses.NewVmResult:
        """Restore a VM on *node*, and return the task's result.

        Raises its error, or OutcomeUnknownError if the node may still be at work.
        """
        if node.id == self.own.id:
            done = await run_subtask(self._tasks, parent, arguments, name, arguments.id)
            return cast("responses.NewVmResult", done.result)
        request = Begin(
            arguments=arguments,
            name=name,
            caller=parent.task.caller,
            requester=parent.task.requester,
        )
        try:
            view = (await BEGIN.call(self._peers, node.id, request)).view()
        except NetworkError as exc:
            raise _lost_track(node, exc) from exc
        try:
            view = await self._wait_ended(node, view)
        except trio.Cancelled:
            if parent.cancelled:
                with (
                    trio.move_on_after(CANCEL_SECONDS, shield=True),
                    contextlib.suppress(NovaCronError),
                ):
                    await CANCEL.call(self._peers, node.id, OfRestore(task=view["id"]))
            raise
        done = Task.model_validate(view)
        check_done(done)
        return cast("responses.NewVmResult", done.result)

    async def _wait_ended(self, node: Node, begun: responses.Task) -> responses.Task:
        async def watch(previous: responses.Task | None) -> responses.Task:
            request = OfRestore(task=begun["id"], version=(previous or begun)["version"])
            return (await WATCH.call(self._peers, node.id, request)).view()

        patience, lost = Patience(SILENCE_SECONDS, POLL_SECONDS), partial(_lost_track, node)
        return await follow_task(watch, lambda view: view["state"] in ENDED, patience, lost=lost)

    async def relink(self, node: Node, new_ids: Mapping[VmId, VmId]) -> None:
        """Make the restored VMs on *node* refer to each other, also those of an earlier run."""
        request = Relink(new_ids=dict(new_ids))
        if node.id == self.own.id:
            await self._relink(node.id, request)
        else:
            await RELINK.call(self._peers, node.id, request)

    async def _offer(self, node: str, request: Empty) -> Offer:
        return Offer(bridges=self._admission.usable_bridges())

    async def _begin(self, node: str, request: Begin) -> RestoreView:
        arguments = request.arguments
        with acting_for(request.caller, request.requester):
            task = await self._tasks.enqueue(
                arguments, request.name, caller=request.caller, holds=[arguments.id]
            )
        return RestoreView(task=self._tasks.view(task.id))

    async def _watch(self, node: str, request: OfRestore) -> RestoreView:
        self._check_is_restore(request.task)
        return RestoreView(
            task=await self._tasks.watch(request.task, request.version, POLL_SECONDS)
        )

    async def _cancel(self, node: str, request: OfRestore) -> Empty:
        self._check_is_restore(request.task)
        await self._tasks.cancel(request.task)
        return Empty()

    def _check_is_restore(self, task: str) -> None:
        if self._tasks.view(task)["kind"] != RestoreTask.KIND:
            raise VmNotFoundError(f"task {task} is not a restore", missing="task")

    async def _relink(self, node: str, request: Relink) -> Empty:
        for id in set(request.new_ids.values()):
            vm = self._inventory.vms.get(id)
            if vm is not None and _relinked(vm, request.new_ids) != vm:
                await self._inventory.modify(id, partial(_relinked, new_ids=request.new_ids))
        return Empty()


class OutcomeUnknownError(VmUnresponsiveError):
    """A node may or may not have restored a VM."""


def _lost_track(node: Node, exc: NovaCronError) -> OutcomeUnknownError:
    return OutcomeUnknownError(
        f"lost track of the restore on {node.name}",
        why=exc.why or exc.what,
        remedy="see `novacron task list` on that node",
    )


def _with_stopped(host: hosts.Host, vms: list[responses.VmSummary]) -> hosts.Host:
    host = host.with_reserve_free()  # The VMs are restored stopped, and then started.
    stopped = [
        vm
        for vm in vms
        if vm["state"] == "stopped"
        and not is_too_large(host, vm.get("cpus", 0), vm.get("memory_bytes", 0))
    ]
    cpus = sum(vm.get("cpus", 0) for vm in stopped)
    memory = sum(vm.get("memory_bytes", 0) for vm in stopped)
    free = {
        hosts.CPUS: host.free[hosts.CPUS] - cpus,
        hosts.MEMORY: host.free[hosts.MEMORY] - memory,
    }
    return host._replace(
        free={**host.free, **free},
        used_cpus=host.used_cpus + cpus,
        used_memory=host.used_memory + memory,
    )


def _relinked(vm: Vm, new_ids: Mapping[VmId, VmId]) -> Vm:
    """Return *vm* with its start order, affinities and firewall referring to the restored VMs."""
    related = {name: new_ids.get(id, id) for name, id in vm.related_ids.items()}
    firewall = vm.firewall
    if firewall is not None:
        rules = tuple(
            rule.model_copy(
                update={"peer_vm": new_ids.get(rule.peer_vm or NO_VM_ID) or rule.peer_vm}
            )
            for rule in firewall.rules
        )
        firewall = firewall.model_copy(update={"rules": rules})
    return vm.model_copy(update={"related_ids": related, "firewall": firewall})
