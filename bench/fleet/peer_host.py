"""The host and the VMs that a lightweight peer pretends to have: copies of a real node's."""

from __future__ import annotations

import json
import os
import shutil
import time
import uuid
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from novacron.cluster.fence.owners import Owner
from novacron.cluster.state.store import Put
from novacron.orchestration.nodes import reports
from novacron.orchestration.nodes.calls import HostQuery, HostReport
from novacron.orchestration.nodes.list_versions import ListVersions
from novacron.orchestration.nodes.name_records import VM_NAMES, Holder, VmName
from novacron.orchestration.nodes.vm_catalog.records import VMS, VmRecord
from novacron.orchestration.nodes.vm_lookup import matches_vm
from novacron.orchestration.storage.images.records import IMAGE_USES
from novacron.parsing.project_names import project_of
from novacron.units import VmId
from novacron.vm.storage.volumes import directory_of

CANNOT_RUN = "a lightweight peer runs no VMs"


class Template(NamedTuple):
    """A real node's stopped VM with fail-over on a shared pool, as JSON texts."""

    id: str
    name: str
    node_id: str
    node_name: str
    summary: str
    record: str
    description: str
    image_use_key: str
    image_use: str
    pool_directory: str


class PeerHost:
    """Reports its VMs as a node does. With *fails_over* they are stopped, and have real disks."""

    def __init__(
        self, id: str, name: str, template: Template, vm_names: Sequence[str], *, fails_over: bool
    ) -> None:
        self.id, self.name = id, name
        self.status: dict[str, Any] = {}
        self.number = 1
        self._template = template
        self._names = {str(uuid.uuid4()): name for name in vm_names}
        self._fails_over = fails_over
        self._changed_at: dict[str, int] = {}
        self._versions = ListVersions()
        self.vms = {id: self._summary(id) for id in self._names}
        self.descriptions = {
            id: self._copy(template.description, id).encode() for id in self.vms if fails_over
        }

    def _copy(self, text: str, id: str) -> str:
        old = self._template
        text = text.replace(old.id, id).replace(old.name, self._names[id])
        return text.replace(old.node_id, self.id).replace(f'"{old.node_name}"', f'"{self.name}"')

    def _summary(self, id: str) -> Any:
        vm = json.loads(self._copy(self._template.summary, id))
        vm["project"] = project_of(vm["name"])
        if not self._fails_over:
            started_at = time.time() - 86400
            vm |= {"state": "running", "wanted": "running", "on_node_loss": "wait"}
            vm |= {"started_at": started_at, "uptime_seconds": time.time() - started_at}
            vm |= {"pid": 100_000, "accelerator": "kvm", "addresses": ["10.0.2.15"]}
        return vm

    def _record(self, id: str) -> Put:
        record = VmRecord.model_validate_json(self._copy(self._template.record, id))
        spec = {name: self.vms[id][name] for name in ("wanted", "on_node_loss", "tags")}
        return VMS.put(id, record.model_copy(update={"spec": record.spec | spec}))

    def records(self) -> Iterator[Put]:
        """Yield what a node publishes for its VMs, apart from fail-over."""
        holder, template = Holder(node=self.id, node_name=self.name), self._template
        for id, name in self._names.items():
            yield self._record(id)
            yield VM_NAMES.put(name, VmName(vms={id: holder}))
            key = IMAGE_USES.prefix + self._copy(template.image_use_key, id)
            yield Put(key, self._copy(template.image_use, id).encode())

    def create_files(self) -> None:
        """Give each fail-over VM its disk and its record in the shared pool."""
        pool = Path(self._template.pool_directory)
        for id in self.descriptions:
            original = pool / directory_of(self._template.id)
            shutil.copytree(original, pool / directory_of(id), copy_function=os.link)
            (pool / "records" / id).mkdir(0o700)
            (pool / "records" / id / f"{self.id}.json").write_bytes(self._record(id).value)

    def gossip(self, ids: Collection[str]) -> dict[str, bytes]:
        """Return the gossip records of the host and of the VMs with these ids."""
        found = {reports.VM + id: {**self.vms[id], "uptime_seconds": None} for id in ids}
        host = {reports.HOST: self.status} if self.number == 1 else {}
        records = {**found, **host, reports.NUMBER: self.number}
        return {key: json.dumps(value).encode() for key, value in records.items()}

    def edit_vm(self) -> tuple[str, Put]:
        """Tag one VM as an operator would; return its id and its new record."""
        self.number += 1
        id = list(self.vms)[self.number % len(self.vms)]
        self.vms[id] = {**self.vms[id], "tags": [f"edit-{self.number}"]}
        self._changed_at[id] = self.number
        return id, self._record(id)

    def report(self, query: HostQuery) -> HostReport:
        """Answer as :meth:`novacron.orchestration.nodes.own.OwnHost.report` does."""
        vms, number = list(self.vms.values()), self.number
        host = None if query.host_number == number else self.status
        if query.about is not None:
            return HostReport(about=())
        if query.find is not None:
            return HostReport(
                vms=[vm for vm in vms if matches_vm(query.find, vm["id"], vm["name"])]
            )
        if query.projects is not None:
            wanted = [vm for vm in vms if vm["project"] in query.projects]
            return HostReport(host=host, of_projects=wanted)
        if query.version is not None:
            report = self._versions.report(vms, query.version)
            return report.model_copy(update={"host": host, "number": number})
        if query.number == number:
            return HostReport(host=host, number=number)
        if query.changes_only and query.number:
            changed = [self.vms[id] for id, at in self._changed_at.items() if at > query.number]
            return HostReport(host=host, number=number, changed=changed, removed=())
        return HostReport(host=host, number=number, vms=vms)


class PeerVms:
    """A peer's side of the product's fail-over engine: it publishes VMs, and takes none over."""

    def __init__(self, host: PeerHost) -> None:
        self._descriptions = host.descriptions
        self._marked: set[VmId] = set()

    def vm_ids(self) -> Collection[VmId]:
        return [*map(VmId, self._descriptions)]

    def marked_ids(self) -> Collection[VmId]:
        return self._marked

    async def mark_for_failover(self, id: VmId) -> None:
        self._marked.add(id)

    async def unmark_for_failover(self, id: VmId) -> None:
        self._marked.discard(id)

    def is_busy(self, id: str) -> bool:
        return False

    def is_handed_over(self, id: str) -> bool:
        return False

    def encode_spec(self, id: str) -> bytes | None:
        return self._descriptions.get(id)

    async def has_left(self, id: str) -> bool:
        return False

    def is_running(self, id: str) -> bool:
        return False

    async def set_watchdog(self, ids: Collection[VmId], until: float | None) -> Collection[VmId]:
        return ()

    async def recorded_specs(self, ids: Collection[VmId]) -> Mapping[VmId, bytes]:
        """A node has these in its copy of the records, and ranks by them without a call."""
        return dict.fromkeys(ids, b"")

    async def rank_vms(
        self, described: Mapping[VmId, bytes], lost: Collection[str], owners: Mapping[VmId, Owner]
    ) -> Mapping[VmId, int | str]:
        return dict.fromkeys(described, CANNOT_RUN)

    async def check_vms(self, described: Mapping[VmId, bytes]) -> Mapping[VmId, str]:
        raise AssertionError(CANNOT_RUN)

    async def adopt(
        self, id: str, description: bytes, lost: str, confirm: Callable[[], None]
    ) -> None:
        raise AssertionError(CANNOT_RUN)

    async def start_if_desired(self, id: str) -> None:
        raise AssertionError(CANNOT_RUN)

    async def drop(self, id: str) -> None:
        raise AssertionError("a living peer's VM was taken over")

    def report_lost_nodes(
        self, lost: Collection[str], doubtful: Collection[str], removed: Collection[str]
    ) -> None:
        pass

    def report_frozen(self, *, frozen: bool, is_certain: bool) -> None:
        pass
