"""The cluster's records of sources, and of what imports have done to their VMs."""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Final, Literal

from novacron.cluster.collections.collection import SECRET_SUFFIX, Collection, SharedRecord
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


SOURCES: Final = Collection(f"sources{SECRET_SUFFIX}", Source)
IMPORTS: Final = Collection("source-imports", Import)


def origin_of(source: Source, vm: SourceVm) -> str:
    """Return what identifies a VM, under whichever name and address its source was added."""
    uuid = vm.foreign.uuid.lower() if vm.foreign else ""
    place = uuid or f"{source.host.lower()}:{source.port}:{vm.name}"
    return hashlib.sha256(json.dumps([source.kind, vm.id, place]).encode()).hexdigest()[:32]
