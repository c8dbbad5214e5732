"""Reads what holds for one VM, or for the VMs of the cluster."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.operations.operation import Group
from novacron.api.operations.remote_vms import list_remote_vms
from novacron.errors import NovaCronError
from novacron.orchestration.availability.failover.component import VmFailover
from novacron.orchestration.availability.failover.takeovers import STOPPED_REPLICA
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.host.promises import FailoverOutcome
from novacron.orchestration.nodes.component import Nodes
from novacron.orchestration.nodes.vm_history.listings import Listings
from novacron.orchestration.promises.component import Promises
from novacron.orchestration.vms.component import Vms
from novacron.pacing.timeouts import hang_timeout
from novacron.units import VmId
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.nodes.neighbours import Neighbour
    from novacron.orchestration.nodes.requests import CheckVms

log = logging.getLogger("novacron.api")

SHOW_SECONDS: Final = hang_timeout(1.5)
"""Just after a boot the features are still loading, and the rest of a VM's details must not wait."""
RECORDS_SECONDS: Final = hang_timeout(5.0)
FORECAST_SECONDS: Final = hang_timeout(8.0)
_HIDDEN_OBSTACLE: Final = "no other node can run the VM; an administrator can see why"

SimulateLosses = Callable[[Collection[str]], Awaitable[list["responses.NodeLoss"]]]


class VmChecker(Group):
    async def of_vm(self, id: VmId) -> responses.VmPromises:
        """Never fails: the VM's details matter most when something is wrong."""
        why = "the node is still loading its components"
        with trio.move_on_after(SHOW_SECONDS):
            try:
                return await (await self._use(Promises)).reports.of_vm(id)
            except NovaCronError as exc:
                why = str(exc)
            except Exception:
                log.exception("cannot check VM %s", id)
                why = "an unexpected error; see the node's log"
        return {"promises": [], "unchecked": [f"cannot check the VM: {why}"]}

    async def of_cluster(
        self, caller: Caller, request: CheckVms, simulate_losses: SimulateLosses
    ) -> responses.VmChecks:
        promises, scope = await self._use(Promises), caller.scope
        ids = set(request.ids.split(",")) if request.ids else None
        context = self._orchestration.context
        if not context.cluster.is_complete:  # As on a node that has just started.
            with trio.move_on_after(RECORDS_SECONDS):
                await context.cluster.load()
                await context.cluster.wait_synchronized()
        listed, neighbours = await self._list_vms(scope.listed if ids is None else scope.usable)
        vms = [vm for vm in listed if ids is None or vm["id"] in ids]
        nodes = {one.node.name: one.node.id for one in neighbours if one.state == "answers"}
        unchecked = [*filter(None, [promises.checker.why_stale()])]
        # `cluster status` shows the whole forecast, and need not have it made twice.
        is_whole = ids is None and not scope.is_member
        losing = {vm["node"] for vm in vms if vm.get("on_node_loss") == "restart"}
        up = nodes | {context.own.name: context.own.id}
        only = [id for name, id in up.items() if name in losing]
        losses = None
        async with trio.open_nursery() as nursery:
            if request.list_targets:
                nursery.start_soon(self._list_targets, vms, bool(scope.is_member), unchecked)
            if (is_whole or only) and not context.is_standalone:
                losses = await _forecast(simulate_losses, () if is_whole else only, unchecked)
        forecast = _outcomes(losses or (), hides_obstacles=bool(scope.is_member or scope.others))
        by_node: dict[str, list[VmId]] = defaultdict(list)
        for vm in vms:
            by_node["" if vm.get("stranded") else nodes.get(vm["node"], "")].append(vm["id"])
        found = await promises.reports.of_vms(by_node.pop("", []), forecast)
        reported, failures = await promises.reports.from_nodes(by_node, forecast)
        found |= reported
        unchecked += _missing_nodes(neighbours, failures, None if ids is None else vms)
        checks = [_with_verdict(vm, found[vm["id"]]) for vm in vms]
        # These would otherwise vanish with the VMs that are left out.
        hidden = (
            why for one in checks if request.failing and one["ok"] for why in one["unchecked"]
        )
        unchecked += dict.fromkeys(hidden)
        response: responses.VmChecks = {
            "ok": all(one["ok"] for one in checks),
            "vms": [one for one in checks if not (request.failing and one["ok"])],
            "unchecked": unchecked,
        }
        return response | {"forecast": losses} if is_whole and losses else response

    async def _list_targets(
        self, vms: Sequence[responses.VmSummary], hides_causes: bool, unchecked: list[str]
    ) -> None:
        """Adds to *unchecked* for each target that fails. The causes may name its location."""
        try:
            checks = (await self._use(Backups)).target_checks
        except VmUnavailableError:
            return  # Each VM's report names the component.
        for name, why in sorted((await checks.check([vm["id"] for vm in vms])).items()):
            cause = "an administrator can see why" if hides_causes else why
            unchecked.append(
                f"cannot tell whether backup target {name} still has the backups: {cause}"
            )

    async def _list_vms(
        self, projects: Collection[str] | None
    ) -> tuple[list[responses.VmSummary], Sequence[Neighbour]]:
        """Return the VMs that ``vm list`` shows, sorted by name, and the other nodes."""
        local, context = (await self._use(Vms)).vms, self._orchestration.context
        if context.is_standalone:
            return [*local.list(projects)], ()
        others = (await self._use(Nodes)).neighbours
        await others.query_all(vms_only=True)
        neighbours = others.cached(projects)
        try:
            stranded = await (await self._use(VmFailover)).stranded.list(neighbours, projects)
        except VmUnavailableError:
            stranded = []
        listings = Listings(local.list(projects), neighbours, stranded)
        own, neighbours, lost = listings.without_leftovers(context)
        vms = [*own, *list_remote_vms(neighbours, lost)]
        return sorted(vms, key=lambda vm: vm["name"].lower()), neighbours


async def _forecast(
    simulate_losses: SimulateLosses, nodes: Collection[str], unchecked: list[str]
) -> list[responses.NodeLoss]:
    """Adds to *unchecked* if there is none."""
    why = f"no result within {FORECAST_SECONDS:g} s"
    with trio.move_on_after(FORECAST_SECONDS):
        try:
            return await simulate_losses(nodes)
        except NovaCronError as exc:
            why = str(exc)
    unchecked.append(f"cannot tell whether all VMs of a node could fail over together: {why}")
    return []


def _outcomes(
    losses: Sequence[responses.NodeLoss], *, hides_obstacles: bool
) -> dict[VmId, FailoverOutcome]:
    """The obstacles may name the hosts' files, and the reasons for their cordons."""
    return {
        vm["id"]: FailoverOutcome(
            vm["restarts_on"] or "",
            _HIDDEN_OBSTACLE if hides_obstacles and vm["why"] else vm["why"],
        )
        for loss in losses
        for vm in loss["vms"]
        if vm["why"] != STOPPED_REPLICA
    }


def _missing_nodes(
    neighbours: Sequence[Neighbour],
    failures: dict[str, str],
    named: Sequence[responses.VmSummary] | None,
) -> list[str]:
    """Name the nodes that have not checked their VMs: all, or those with a *named* VM."""
    found = []
    for one in neighbours:
        name = one.node.name
        if named is not None and all(vm["node"] != name for vm in named):
            continue
        if one.state == "older":
            found.append(f"the release on {name} does not report its VMs, so they are left out")
        elif why := "is unreachable" if one.state == "silent" else failures.get(one.node.id):
            found.append(f"{name} {why}, so its VMs are judged by its last report")
    return found


def _with_verdict(vm: responses.VmSummary, found: responses.VmPromises) -> responses.VmCheck:
    promises = found.get("promises", [])
    return {
        "id": vm["id"],
        "name": vm["name"],
        "node": vm["node"],
        "ok": all(one["holds"] for one in promises),
        "promises": promises,
        "unchecked": found.get("unchecked", []),
    }
