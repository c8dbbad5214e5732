"""Carries out planned changes. A new VM starts only once it has its disks and its firewall."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

from novacron.cli.calls import quote_segment
from novacron.cli.declarative.changes import Call, Change, Plan, Step
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.site import Site
from novacron.cli.declarative.vm_changes import compare_vm, restart_hint
from novacron.cli.declarative.vm_creation import (
    create_request,
    declared_password,
    referenced_vms,
    why_unplaced,
    without_vms,
)
from novacron.cli.vm.growth import await_growth, growth_failures
from novacron.tasks.trash_notes import describe_undo
from novacron.vm.errors import VmCapacityError

if TYPE_CHECKING:
    from novacron import responses


class Rollout:
    """Every step leaves a state from which planning the same file again finds the rest."""

    def __init__(self, site: Site, cluster: Cluster) -> None:
        self._site = site
        self._cluster = cluster
        self._absent: set[str] = set()
        """VMs that others cannot refer to yet."""
        self._handled: dict[str, str] = {}  # VM ids by name
        self.current: Change | None = None

    def run(self, plan: Plan) -> Iterator[Change]:
        """Make the changes, and yield each once it is complete. Raises NovaCronError."""
        changes = [one for one in plan.changes if one.action != "none"]
        self._release(plan.first_steps)
        kept = [one for one in changes if not one.is_deleted]
        self._release((one, call) for one in changes if one.kind == "VM" for call in one.releases)
        deleted = [one for one in changes if one.is_deleted]
        # Only once the others have taken over, or its VMs would be unprotected meanwhile.
        last = [one for one in deleted if one.kind == "protection"]
        yield from self._delete(one for one in deleted if one not in last)
        self._release((one, call) for one in kept if one.kind != "VM" for call in one.releases)
        self._release(plan.address_moves)
        self._absent = {one.name.lower() for one in kept if one.kind == "VM" and self._arrives(one)}
        for change in kept:
            with self._working_on(change):
                change.remarks += self._carry_out(change)
            yield change
        yield from self._delete(last)

    def _delete(self, changes: Iterable[Change]) -> Iterator[Change]:
        for change in changes:
            self._release((change, call) for call in change.calls)
            yield change

    def _release(self, steps: Iterable[Step]) -> None:
        for change, call in steps:
            with self._working_on(change):
                change.remarks += self._send([call])
            self._cluster.has_released = True

    @contextlib.contextmanager
    def _working_on(self, change: Change) -> Iterator[None]:
        self.current, before = change, self._cluster.effect_count
        try:
            yield
        finally:
            change.begun |= self._cluster.effect_count > before

    def _arrives(self, change: Change) -> bool:
        """Return whether the VM is created, or gets the first address for firewalls to match."""
        if change.is_new:
            return True
        if not any(call.path.endswith("/nics") for call in change.calls):
            return False
        vm = self._cluster.view(self._cluster.vms[change.name.lower()][0]["id"])
        return not any(nic.get("addresses") for nic in vm["nics"])

    def _carry_out(self, change: Change) -> list[str]:
        """Make one change, and return the node's remarks. Raises NovaCronError."""
        if change.kind != "VM":
            return [text for text in self._send(change.calls) if text not in change.notes]
        name = change.name.lower()
        wanted = self._site.vms[name]
        notes: list[str] = []
        if change.is_new:
            created = self._create(wanted.name, without_vms(wanted, self._absent))
            self._handled[name] = created["vm"]["id"]
            self._cluster.runner.client.losses.note_new(created["vm"]["id"])
            notes += (created.get("warning") or "").splitlines()
        else:
            self._handled[name] = self._cluster.vms[name][0]["id"]
        arrives = name in self._absent
        self._absent.discard(name)
        rest = self._compare(name)
        change.refused = rest.refused
        start = [call for call in rest.calls if call.path == f"vms/{self._handled[name]}/start"]
        notes += self._send([call for call in rest.calls if call not in start])
        # Before the start, or a rule that denies this VM would come too late.
        for other in self._handled if arrives else ():
            if other != name and name in referenced_vms(self._site.vms[other]):
                self._send(self._compare(other).calls)
        return notes + self._send(start)

    def _compare(self, name: str) -> Change:
        wanted = without_vms(self._site.vms[name], self._absent)
        vm = self._cluster.view(self._handled[name])
        return compare_vm(self._site, self._cluster, vm, wanted)[0]

    def _send(self, calls: Sequence[Call]) -> list[str]:
        notes: list[str] = []
        for call in calls:
            names_new = call.path.endswith(("/firewall", "site-protections"))
            response: Any = self._cluster.send(call, names_new=names_new) or {}
            response = await_growth(self._cluster.runner, response)
            if self.current:
                self.current.growth_failures += growth_failures(response)
            notes += _remarks(response)
        return [*dict.fromkeys(filter(None, notes))]

    def _create(self, name: str, wanted: View) -> responses.NewVmResult:
        request, node = create_request(name, wanted) | self._site.mark, wanted.get("node")
        request |= declared_password(wanted)
        if not node and wanted["state"] == "running" and self._cluster.has_several_nodes:
            # A stopped VM would be placed as if it needed no memory.
            placement: responses.Placement = self._cluster.send(
                Call("POST", "vms/plan", request | {"start": True})
            )
            if not placement["candidates"]:
                raise VmCapacityError(
                    f"no node can run {self._cluster.full_name(name)}",
                    why=why_unplaced(placement),
                    remedy="request fewer resources, or relax a constraint",
                )
            node = placement["candidates"][0]["node_id"]
        path = f"nodes/{quote_segment(node)}/vms" if node else "vms"
        created: responses.NewVmResult = self._cluster.send(Call("POST", path, request))
        self._cluster.forget_images()  # The VM's node may have made its own copies.
        return created


def _remarks(response: Any) -> Iterator[str]:
    """Yield what the response to any call remarks. It has the keys of at most one of these types."""
    result: responses.TaskNotes = response
    schedule: responses.BackupSchedule = response
    network: responses.GuestNetwork = response
    vm: responses.Vm = response
    protected: responses.SiteProtected = response
    yield result.get("warning", "")
    yield from protected.get("warnings", ()) if "protection" in response else ()
    yield from schedule.get("problems", ())
    yield from schedule.get("warnings", ()) if "next_run_at" in response else ()
    nodes = (one for one in network.get("nodes", ()) if one.get("why"))
    yield from (f"{one['name']}: {one['why']}" for one in nodes)
    yield from map(describe_undo, result.get("trash", ()))
    if grown := vm.get("grown"):
        yield from (grown["guest_advice"], grown["warning"])
    if vm.get("growth"):
        yield from vm.get("notes", ())
    if vm.get("restart_needed"):
        yield restart_hint(vm["name"])
