"""Responses about sources, which are other hypervisors, and about imports from them."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.imports import ImportPlan


class SourceHostKey(TypedDict):
    """The SSH key that a host presents. Nothing has verified it yet."""

    host: str
    port: int
    host_key: str
    fingerprint: str


class SourceLogin(TypedDict):
    """The result of logging in to a source and asking its hypervisor."""

    works: bool
    problem: Annotated[str, "What failed, why and what to do; empty if it works."]


class SourceImport(TypedDict):
    """An import or a trial that still needs its source."""

    source_vm: Annotated[str, "The VM's name at the source."]
    vm: Annotated[str, "The VM's name here."]
    vm_id: str
    node: str
    state: Literal["preparing", "copying", "releasing", "returning", "trial"]
    """releasing: the copy has ended, and the original cannot start yet. returning: the import has
    failed or was cancelled, and the original is not back as it was yet."""
    problem: Annotated[str, "Why releasing or returning has failed so far. It is retried."]
    expires_at: Annotated[float | None, "When a trial is discarded."]


class Source(TypedDict):
    """A hypervisor to import VMs from, without its credentials."""

    name: str
    kind: Literal["libvirt", "proxmox", "esxi"]
    user: str
    host: str
    port: int
    fingerprint: Annotated[str, "Of the pinned host key."]
    public_key: Annotated[str, "The line that the source must authorize; empty with a password."]
    authorized_keys_file: Annotated[str, "The file at the source for that line."]
    created_at: float
    imports: list[SourceImport]
    login: Annotated[SourceLogin | None, "Null unless this call has tried it."]
    warnings: NotRequired[list[str]]
    """Only after a login that works: the other nodes that cannot log in, or were not tried."""


class SourceList(TypedDict):
    """The cluster's sources."""

    sources: list[Source]


class SourceVm(TypedDict):
    """A VM at a source."""

    id: Annotated[str, "Its id there."]
    name: str
    state: Annotated[str, "running, stopped, or another state of the source's."]
    tags: list[str]
    start_order: Annotated[int | None, "Lower numbers start first, and null last."]
    cpus: Annotated[int, "0, as are the sizes, if its description is unreadable."]
    memory_bytes: int
    disk_bytes: int
    networks: Annotated[list[str], "The network of each NIC, as `network_map` names it."]
    not_carried_over: Annotated[list[str], "What an import omits or replaces."]
    needs: Annotated[list[str], "What must be done or given before a live import."]
    imported_as: Annotated[str | None, "The VM here that it has become, or is becoming."]


class SourceVmList(TypedDict):
    """The VMs of a source, by name."""

    source: str
    vms: list[SourceVm]


class PlannedSourceVm(TypedDict):
    """What an import would do with one VM of a source."""

    id: Annotated[str, "Its id at the source; empty if its name means no single VM there."]
    name: Annotated[str, "Its name at the source."]
    state: Annotated[str, "Its state at the source. A live import shuts down one that runs."]
    node: NotRequired[Annotated[str | None, "The node that gets it; null if it is not imported."]]
    networks: Annotated[list[str], "The network of each NIC, as `network_map` names it."]
    plan: Annotated[ImportPlan | None, "The VM here; null if it cannot be described."]
    needs: Annotated[list[str], "Why it would be left at the source, and what to do."]
    warnings: Annotated[list[str], "Such as a pool that may be too small."]
    imported_as: Annotated[str | None, "The VM here that it has become. A wave skips it."]


class SourceImportPlan(TypedDict):
    """What an import from a source would do, in the order in which it would."""

    source: str
    node: Annotated[str, "The node of the first VM that has one, or else the one that has planned."]
    possible: Annotated[
        bool, "Whether no VM needs anything. Otherwise only the others are imported."
    ]
    vms: list[PlannedSourceVm]


class SourceVmOutcome(TypedDict):
    """What an import has done with one VM of a source."""

    source_vm: Annotated[str, "Its name at the source."]
    name: Annotated[str, "Its name here."]
    id: Annotated[str | None, "Its id here; null if it failed or was skipped."]
    node: NotRequired[Annotated[str | None, "The node that it was placed on."]]
    state: Literal["running", "stopped", "trial", "failed", "skipped"]
    why: Annotated[str, "Why it failed or was skipped, and what became of the original."]
    needs: NotRequired[list[str]]
    """If it has failed its checks, and so was left untouched at the source: why, and what to do."""
    not_carried_over: list[str]
    warnings: list[str]
    expires_at: Annotated[float | None, "When a trial is discarded."]


class SourceImportResult(TypedDict):
    """The result of an import from a source. The task fails instead if its only VM does."""

    source: str
    vms: list[SourceVmOutcome]
    failed: Annotated[list[str], "The name of each VM that has failed or was left, and why."]


class ImportCancellation(TypedDict):
    """What cancelling an import from a source loses, and how to go back."""

    id: str
    name: str
    source: str
    source_vm: Annotated[str, "The VM's name at the source."]
    trial: bool
    has_written: Annotated[bool, "Whether the guest may have written here. The original lacks it."]
    written_bytes: Annotated[int | None, "How much; null if that is unknown."]
    going_back: Annotated[str, "The state of the original, and how to start it."]
