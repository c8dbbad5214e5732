"""Checks a file against its project's quota where the nodes have not, as in an older release.

The nodes still decide. What is unknown here, such as the size of an image that has yet to be
downloaded, counts as nothing: this check never refuses what they would accept.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from functools import reduce
from typing import TYPE_CHECKING

from novacron.cli.declarative.changes import Change
from novacron.cli.declarative.cluster import Cluster, View
from novacron.cli.declarative.site import Site
from novacron.cli.declarative.vm_creation import create_request
from novacron.cli.declarative.vm_state import ROOT_DISK
from novacron.cli.projects import NO_LIMIT
from novacron.orchestration.frame.records.projects import Quota
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.projects.core import NOTHING, Claim, Use, check_quota
from novacron.units import MIB
from novacron.vm.errors import ProjectQuotaError

if TYPE_CHECKING:
    from novacron import responses

Replaced = Collection[tuple[str | None, str]]
"""The VM's id and the name of each disk that a restore or rollback has trashed."""
SETTLE_SECONDS = 0.5
"""What was deleted a moment ago may still count against a quota."""


class QuotaCheck:
    def __init__(
        self,
        site: Site,
        cluster: Cluster,
        changes: Sequence[Change],
        pruned: Sequence[responses.Vm],
    ) -> None:
        self._site = site
        self._cluster = cluster
        self._changes = [one for one in changes if one.kind == "VM" and one.action != "none"]
        self._pruned = pruned
        limits = {field: cluster.settings[field] for field in Use._fields}
        self._limits = {field: one for field, one in limits.items() if one != NO_LIMIT}

    def check(self) -> None:
        """Raise ProjectQuotaError if the project would end up above a limit, and with more."""
        if not self._limits:
            return
        cluster = self._cluster
        try:
            self._judge(self._growth(), cluster.record)
        except ProjectQuotaError:
            replaced = self._replaced_disks() if "disk_bytes" in self._limits else ()
            time.sleep(SETTLE_SECONDS)
            self._judge(self._growth(replaced), cluster.find_project(cluster.project))

    def _replaced_disks(self) -> Replaced:
        listing: responses.TrashList = self._cluster.get("cluster/trash")
        entries = [one for one in listing["entries"] if one["reason"] in ("restore", "rollback")]
        return {(one["vm_id"], name) for one in entries for name in one["disks"]}

    def _growth(self, replaced: Replaced = ()) -> Use:
        # Pruned disks go to the trash, where they still count.
        before, after = [_use_of(vm)._replace(disk_bytes=0) for vm in self._pruned], []
        for change in self._changes:
            if change.is_new:
                after.append(self._use_of_new(self._site.vms[change.name.lower()]))
            elif not change.is_deleted:
                before.append(_use_of(vm := self._view_of(change)))
                after.append(self._after(change, vm, replaced))
        return reduce(Use.plus, after, NOTHING).beyond(reduce(Use.plus, before, NOTHING))

    def _judge(self, growth: Use, record: responses.Project | None) -> None:
        cluster = self._cluster
        reserved = {one["name"].lower() for one in record["reservations"]} if record else set()
        # Such a VM may count with more than its settings, as one does that was shrunk while it ran.
        if any(cluster.full_name(one.name).lower() in reserved for one in self._changes):
            return
        what = f"cannot apply {self._site.name}; nothing was changed"
        claim = Claim("", cluster.full_name("file"), growth, None, what)
        used = Use._read(record["used"]) if record else NOTHING
        check_quota(claim, Quota(**self._limits), used, NOTHING)

    def _view_of(self, change: Change) -> responses.Vm:
        return self._cluster.planned_view(self._cluster.vms[change.name.lower()][0]["id"])

    def _after(self, change: Change, vm: responses.Vm, replaced: Replaced = ()) -> Use:
        """Return what an existing VM counts once its calls are made."""
        wanted, path = self._site.vms[change.name.lower()], f"vms/{vm['id']}/disks"
        disks = {f"{path}/{one['name']}": one["size_bytes"] for one in _disks_of(vm)}
        for call in change.calls:
            if "size_bytes" in (body := call.body or {}):
                disk = f"{path}/{body['name']}" if call.path == path else call.path
                # Its namesake in the trash, whose size is unknown, may count for it already.
                if (vm["id"], disk.removeprefix(f"{path}/")) not in replaced:
                    disks[disk] = body["size_bytes"]
        memory = wanted.get("memory_bytes", vm["memory_bytes"]) // MIB * MIB
        use = Use(1, wanted.get("cpus", vm["cpus"]), memory, sum(disks.values()))
        if "stopped" in (vm["state"], wanted["state"]):
            return use
        return use.at_least(Use(1, vm["cpus"], vm["memory_bytes"]))  # Until it restarts.

    def _use_of_new(self, wanted: View) -> Use:
        request = CreateVm.model_validate(create_request("new", wanted))
        image = self._cluster.find_image(request.image) if request.image else None
        root = request.disk_bytes or (image["size_bytes"] if image else 0)
        others = (one for name, one in wanted.get("disks", {}).items() if name != ROOT_DISK)
        disks = root + sum(one["size_bytes"] for one in others)
        return Use(1, request.cpus, request.memory_bytes // MIB * MIB, disks)


def _disks_of(vm: responses.Vm) -> list[responses.DiskView]:
    return [one for one in vm["disks"] if one["kind"] == "disk"]


def _use_of(vm: responses.Vm) -> Use:
    return Use(1, vm["cpus"], vm["memory_bytes"], sum(one["size_bytes"] for one in _disks_of(vm)))
