"""Asks the nodes what each step of a file ends or destroys, and whether they would refuse it.

A node plans a step against the cluster as it is. So its refusal stops the file only if no earlier
step of the file could remove the cause; the other modules check how the steps bear on each other.
"""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from novacron.cli.calls import quote_segment
from novacron.cli.client_errors import (
    CannotPlanError,
    NodeDeniedError,
    NodeRefusedError,
    ResourceMissingError,
)
from novacron.cli.declarative import keys
from novacron.cli.declarative.changes import Call, Change, Plan
from novacron.cli.declarative.cluster import SETTLE_SECONDS, Cluster, View
from novacron.cli.declarative.site import Entry, Site
from novacron.cli.declarative.vm_creation import without_vms
from novacron.cli.dry_runs import unknown_plan
from novacron.cli.losses import LOSSES, without_obvious
from novacron.cli.output.plans import merged
from novacron.cli.vm.nic_options import USER_NETWORK
from novacron.errors import ApiError
from novacron.pacing.timeouts import hang_timeout
from novacron.vm.errors import (
    ProjectQuotaError,
    VmCapacityError,
    VmInvalidError,
    VmUnavailableError,
)

if TYPE_CHECKING:
    from novacron import responses

MAX_WASTED_SECONDS: Final = hang_timeout(30.0)
"""The time for all incomplete plans of a file. Without a quorum, each step's takes seconds."""
_FREES_NOTHING: Final = re.compile(
    r"PATCH vms/[^/]+/(disks/.*|firewall)|POST vms/[^/]+/start|POST backup-schedules"
)
"""No other step is refused for lack of these."""
_MAY_FREE_ROOM: Final = re.compile(r"DELETE vms/.*|PATCH vms/[^/]+|POST vms/.*/(stop|move)")
_REFERRING: Final = {*keys.RELATIONS, "publish", "ready", "pci_devices"}
_REFERRING_PATHS: Final = re.compile(r"(?!vms/).*|.*/(firewall|nics.*|cdroms/.*|start)")
"""With these fields and paths, a request may be refused because of other VMs or networks."""


class NodePlans:
    """Adds the nodes' plans to the changes, and reports their refusals as problems of the file."""

    def __init__(self, site: Site, cluster: Cluster) -> None:
        self._site = site
        self._cluster = cluster
        self._absent = site.vms.keys() - cluster.vms.keys()
        self._over_quota: list[tuple[Change, Call]] = []
        self._said: set[tuple[str, str]] = set()
        self._may_free_room = False
        self._helpful_steps = 0
        self._no_plan: responses.Plan | None = None
        """Stands in for every further plan, once the nodes are no longer asked."""
        self._wasted_seconds = 0.0
        self.unknown: dict[str, None] = {}
        """What the nodes could not check, in order."""

    def plan_new_vms(self, changes: Sequence[Change]) -> None:
        """Call this first, with all *changes* of the file."""
        calls = [call for one in changes for call in (*one.releases, *one.calls)]
        self._may_free_room = any(_MAY_FREE_ROOM.fullmatch(_route(call)) for call in calls)
        self._helpful_steps = sum(map(_may_help, calls)) + len(self._absent)
        is_alone = not (any(map(_may_help, calls)) or self._cluster.project_differs)
        changed = {one.name for one in changes if one.kind == "network" and one.action != "none"}
        stable = {USER_NETWORK, *self._cluster.networks} - changed
        for change in changes:
            if change.creation is None:
                continue
            wanted = self._site.vms[change.name.lower()]
            path = f"nodes/{quote_segment(wanted['node'])}/vms" if "node" in wanted else "vms"
            request = change.creation if is_alone else _with_plain_nics(change.creation, stable)
            # These may need a NIC, which the request may lack.
            body = {k: one for k, one in request.items() if k not in ("ready", "boot_order")}
            call = Call("POST", path, body | {"start": wanted["state"] == "running"})
            if (refusal := self._plan(change, call)) is None:
                continue
            if refusal["code"] == VmCapacityError.code:
                self._lack_room(change, refusal, self._cluster.project_differs)
            elif is_alone or refusal["code"] == VmInvalidError.code:
                self._refuse(change, call, refusal)

    def plan_steps(self, plan: Plan) -> None:
        """Plan the calls for what exists already. The :attr:`Plan.changes` are in their order."""
        early = [*plan.address_moves]
        early += [(one, call) for one in plan.changes for call in one.releases]
        early += [(one, call) for one in plan.changes if one.is_deleted for call in one.calls]
        earlier = Counter(id(one) for one, call in early if _may_help(call))
        # These always help: even a firewall's new rules let a network be deleted.
        earlier.update(id(one) for one, _ in plan.first_steps)
        for change in plan.changes:
            for call in _lasting_releases(change):
                self._plan_step(change, call, earlier, counted=1)
            for call in change.calls:
                if not change.is_new or change.kind == "protection":
                    self._plan_step(change, call, earlier, int(change.is_deleted))
                earlier[id(change)] += _may_help(call) and not change.is_deleted
            earlier[id(change)] += change.kind == "VM" and change.is_new

    def confirm_quota(self) -> None:
        """Ask again about what a node found too much, although the file as a whole fits."""
        if self._over_quota:
            time.sleep(SETTLE_SECONDS)
        for change, call in self._over_quota:
            if refusal := self._ask(call)["refusal"]:
                self._report(change, refusal)
        self._site.raise_problems()

    def _plan_step(self, change: Change, call: Call, earlier: Counter[int], counted: int) -> None:
        """*earlier* counts the steps by change; *counted* is 1 if this one is among them."""
        is_vm_deletion = change.is_deleted and change.kind == "VM"
        if is_vm_deletion:
            call = call._replace(path=f"{call.path}&force=true")  # It is stopped first.
        call = call._replace(body=call.body and self._without_absent(call.body))
        refusal = self._plan(change, call)
        # The other site has judged a protection already.
        if refusal is None or change.kind == "protection":
            return
        follows_own, is_first = earlier[id(change)] > counted, earlier.total() <= counted
        # Also later steps count: a reference is added once its VM has arrived.
        is_alone = is_first and self._helpful_steps <= _may_help(call)
        if is_vm_deletion or is_alone:
            self._refuse(change, call, refusal)
        elif refusal["code"] == VmCapacityError.code:
            self._lack_room(change, refusal, follows_own)
        elif not (follows_own or _REFERRING_PATHS.fullmatch(call.path)):
            self._refuse_own_fields(change, call, refusal)

    def _refuse_own_fields(
        self, change: Change, call: Call, refusal: responses.PlanRefusal | None
    ) -> None:
        """Report what a node has against those fields of *call* that no other step bears on."""
        if call.body and _REFERRING & call.body.keys():
            own = {field: one for field, one in call.body.items() if field not in _REFERRING}
            call = call._replace(body=own)
            refusal = self._ask(call)["refusal"] if own else None
        if refusal and (
            refusal["code"] == VmInvalidError.code or not self._cluster.project_differs
        ):
            self._refuse(change, call, refusal)

    def _without_absent(self, body: View) -> View:
        """Leave out the VMs that the file has yet to create."""
        found = without_vms({**body, "firewall": body}, self._absent)
        if "rules" in (firewall := found.pop("firewall")):
            found["rules"] = firewall["rules"]
        if isinstance(body.get("vms"), list):
            found["vms"] = [vm for vm in body["vms"] if vm.lower() not in self._absent]
        return found

    def _plan(self, change: Change, call: Call) -> responses.PlanRefusal | None:
        plan = self._ask(call)
        self.unknown |= dict.fromkeys(plan["unknown"])
        change.plan = merged([change.plan or merged([]), {**plan, "refusal": None}])
        if change.hardware_edits and re.fullmatch("PATCH vms/[^/]+", _route(call)):
            self._note_restart(change, call, plan)
        effects = [
            one
            for one in without_obvious(call.method, call.path, plan["effects"])
            if one["outcome"] in LOSSES and (one["vm_id"], one["text"]) not in self._said
        ]
        self._said |= {(one["vm_id"], one["text"]) for one in effects}
        change.losses += effects
        return plan["refusal"]

    def _note_restart(self, change: Change, call: Call, plan: responses.Plan) -> None:
        """Say when the running guest gets those settings that usually need a restart."""
        fields, body = change.hardware_edits, call.body or {}
        if not (_needs_restart(plan) or _is_immediate(plan)):
            names = ", ".join(keys.VM[one].name for one in fields)
            change.notes.insert(0, f"may wait for the next restart: {names}")
            return
        waiting = [*fields] if _needs_restart(plan) else []
        if len(waiting) > 1:
            alone = {one: self._ask(call._replace(body={one: body[one]})) for one in fields}
            waiting = [one for one in fields if not _is_immediate(alone[one])]
        at_once = [one for one in fields if one not in waiting]
        change.notes[:0] = [
            f"{when}: {', '.join(keys.VM[one].name for one in edits)}"
            for when, edits in (("without a restart", at_once), ("from the next restart", waiting))
            if edits
        ]

    def _ask(self, call: Call) -> responses.Plan:
        if self._no_plan is not None:
            return self._no_plan
        began = time.monotonic()
        plan = self._request(call)
        self._wasted_seconds += time.monotonic() - began if plan["unknown"] else 0
        if self._no_plan is None and self._wasted_seconds > MAX_WASTED_SECONDS:
            self._stop_asking("later steps were not planned: the nodes took too long to answer")
        return plan

    def _stop_asking(self, why: str) -> responses.Plan:
        self._no_plan = {**merged([]), "unknown": [why]}
        return self._no_plan

    def _request(self, call: Call) -> responses.Plan:
        try:
            return _without_outage(self._cluster.plan(call))
        except (NodeRefusedError, ResourceMissingError) as error:
            code = getattr(error, "node_code", error.code)
            what, why, remedy = error.what, error.why, error.remedy
            refusal: responses.PlanRefusal = {
                "code": code,
                "what": what,
                "why": why,
                "remedy": remedy,
            }
            return {**merged([]), "refusal": refusal}
        except (CannotPlanError, NodeDeniedError) as error:
            # An older node, or a viewer, who may still see the difference.
            why = error.why or error.what
            return self._stop_asking(f"the node made no plan of these changes: {why}")
        except ApiError as error:
            return unknown_plan(error)

    def _lack_room(self, change: Change, refusal: responses.PlanRefusal, may_change: bool) -> None:
        if may_change or self._may_free_room:
            change.notes.append(f"fits only if earlier steps free enough: {_cause(refusal)}")
        else:
            self._report(change, refusal)

    def _refuse(self, change: Change, call: Call, refusal: responses.PlanRefusal) -> None:
        if refusal["code"] != ProjectQuotaError.code:
            self._report(change, refusal)
        elif not (self._may_free_room or self._cluster.project_differs):
            self._over_quota.append((change, call))

    def _report(self, change: Change, refusal: responses.PlanRefusal) -> None:
        site = self._site
        entries: dict[str, Entry] = {
            "VM": site.vms,
            "network": site.networks,
            "project": site.projects,
            "backup schedule": site.schedules,
            "site": site.partners,
        }.get(change.kind, {})
        line = entry.line if (entry := entries.get(change.name.lower())) is not None else 1
        # Options of other commands are no remedy here.
        remedy = (
            f"; {refusal['remedy']}" if refusal["remedy"] and "--" not in refusal["remedy"] else ""
        )
        site.report(line, f"{change.name}: {_cause(refusal)}{remedy}")


def _with_plain_nics(request: View, networks: Collection[str]) -> View:
    """Keep only the NICs on *networks*, without the addresses and ports that others may still hold."""
    named = [nic.get("network", USER_NETWORK) for nic in request.get("nics", ())]
    kept = [name for name in named if name in networks]
    if named and not kept:
        kept = [USER_NETWORK]  # Or the node would judge the default network, which may be full.
    nics = [] if "bridge" in request else [{"network": name} for name in kept]
    return {**request, "nics": nics, "publish": [], "host_loopback": False}


def _lasting_releases(change: Change) -> Iterator[Call]:
    """The other releases only prepare a later call, whose plan has the result."""
    for call in () if change.is_deleted else change.releases:
        if call.method == "DELETE" or call.path.endswith("/stop"):
            yield call


def _route(call: Call) -> str:
    return f"{call.method} {call.path}"


def _may_help(call: Call) -> bool:
    return not _FREES_NOTHING.fullmatch(_route(call))


def _needs_restart(plan: responses.Plan) -> bool:
    return any(one["outcome"] == "needs_restart" for one in plan["effects"])


def _is_immediate(plan: responses.Plan) -> bool:
    """A plan that is incomplete lacks the effect too."""
    return not (_needs_restart(plan) or plan["refusal"] or plan["unknown"])


def _without_outage(plan: responses.Plan) -> responses.Plan:
    """What one VM lacks for now, such as its pool, must not stop the other steps of a file."""
    refusal = plan["refusal"]
    if refusal is None or refusal["code"] != VmUnavailableError.code:
        return plan
    warning = f"a step may fail: {_cause(refusal)}"
    return {**plan, "refusal": None, "unknown": [*plan["unknown"], warning]}


def _cause(refusal: responses.PlanRefusal) -> str:
    return ": ".join(filter(None, (refusal["what"], refusal["why"])))
