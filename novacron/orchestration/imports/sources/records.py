"""The cluster's records of sources, and of what imports have done to their VMs."""

from __future__ import annotations

import hashlib
import json
import shlex
from typing import TYPE_CHECKING, Final, Literal

from novacron.cluster.collections.collection import (
    SECRET_SUFFIX,
    Collection,
    Decision,
    Note,
    Omitted,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.units import VmId
from novacron.vm.sources.model import Kind, SourceVm, Startup

if TYPE_CHECKING:
    from novacron import responses

State = Literal["preparing", "copying", "releasing", "returning", "trial", "done"]


class Source(SharedRecord):
    """The key is its name, in lower case."""

    name: str
    kind: Kind
    user: str
    host: str
    port: int
    host_key: str
    public_key: str = ""
    sealed: str
    """The private key and the password, as a JSON object."""
    created_at: float


class Import(SharedRecord):
    """An import's claim on a VM of a source, its original, and how to undo what was done there.

    The key is :attr:`origin`, so that a second import finds it. That of a trial is its VM's id.
    """

    source: str
    origin: str
    source_id: str
    source_name: str
    vm_id: VmId
    """Also the holder of the original's guard."""
    vm_name: str
    node: str
    """The id of the node that acts on the record."""
    node_name: str
    state: State
    startup: Startup | None = None
    """What the original had. None until just before it is guarded, and nothing is to undo."""
    restarts: bool = False
    """Whether going back starts the original: it was running, and the guest has not run here."""
    shutdown_until: float = 0.0
    """Up to this time the original may yet stop, because its guest was asked to."""
    expires_at: float | None = None
    problem: str = ""

    @property
    def key(self) -> str:
        return self.vm_id if self.state == "trial" else self.origin

    def view(self) -> responses.SourceImport:
        assert self.state != "done"
        return {
            "source_vm": self.source_name,
            "vm": self.vm_name,
            "vm_id": self.vm_id,
            "node": self.node_name,
            "state": self.state,
            "problem": self.problem,
            "expires_at": self.expires_at,
        }


def _describe_omitted_source(key: str, source: Source) -> Note:
    host = f"[{source.host}]" if ":" in source.host else source.host
    login = f"{source.user}@{host}:{source.port}"
    command = shlex.join(["novacron", "source", "add", source.name, f"--{source.kind}", login])
    return Note(f"source {source.name}", command)


def _restore_import(restore: Restore, key: str, record: Import) -> Decision:
    """Without its VM an import would start the original again, and a trial deletes its VM."""
    what = f"import of {record.source_name} from source {record.source}"
    if record.state == "done":
        return Decision(record)
    if record.state == "trial":
        note = Note(
            f"the trial {what}, whose VM no longer expires", f"novacron vm delete {record.vm_name}"
        )
        return Decision(record.model_copy(update={"expires_at": None}), note)
    if record.vm_id in restore.live(VMS):
        return Decision(record, Note(f"the unfinished {what}"))
    why = f"the unfinished {what}: the cluster has no VM {record.vm_name}, so check the original at the source"
    return Decision(None, skipped=(why,))


SOURCES: Final = Collection(
    f"sources{SECRET_SUFFIX}",
    Source,
    Omitted(
        Note("sources", "novacron source add NAME --libvirt USER@HOST"), _describe_omitted_source
    ),
)
IMPORTS: Final = Collection("source-imports", Import, Saved(_restore_import))


def origin_of(source: Source, vm: SourceVm) -> str:
    """Return what identifies a VM, under whichever name and address its source was added."""
    uuid = vm.foreign.uuid.lower() if vm.foreign else ""
    place = uuid or f"{source.host.lower()}:{source.port}:{vm.name}"
    return hashlib.sha256(json.dumps([source.kind, vm.id, place]).encode()).hexdigest()[:32]
