"""Requests about virtual machines, images and tasks: one record for each request, the same from
the interface that takes it to the code that does it.

A field that a route names in its path has the path's name. Annotations are objects, not strings:
pydantic would compile each.
"""

from typing import TYPE_CHECKING, Annotated, Any, Literal, Self, get_args

from pydantic import BaseModel, ConfigDict, Field, create_model, model_validator

from novacron.vm.settings import (
    NAME_PATTERN,
    REFERENCE_LIMITS,
    SETTINGS,
    Declaration,
    HardwareSettings,
    PolicySettings,
)
from novacron.vm.spec import Publish
from novacron.vm.versions import FIRST_SPEC_VERSION

Bytes = Annotated[int, Field(gt=0, lt=2**63)]
Name = Annotated[str, Field(pattern=NAME_PATTERN)]
Reference = Annotated[str, Field(**REFERENCE_LIMITS)]
"""A name, an id, or the first four or more characters of an id."""
ImageReference = Annotated[
    str, Field(min_length=1, max_length=400, pattern=r"^[A-Za-z0-9._-]+(@[A-Za-z0-9._-]+)?$")
]
"""The same, a SHA-256, or NAME@NODE where nodes have different images of that name."""


class Request(BaseModel):
    """Unknown fields are errors: a misspelt option must not be ignored."""

    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


class OfVm(Request):
    """One virtual machine."""

    vm: Reference = Field(
        description="The machine's name or id, or the first characters of its id."
    )


class PublishedPort(Request):
    """A port of the guest that this host answers for."""

    protocol: Literal["tcp", "udp"] = Field("tcp", description="The protocol of both ports.")
    host_address: str = Field("127.0.0.1", max_length=64, description="Address of this host.")
    host_port: int = Field(ge=1, le=65535, description="Port of this host.")
    guest_port: int = Field(ge=1, le=65535, description="Port of the guest.")

    def stored(self) -> Publish:
        return Publish(**self.model_dump())


def _type(one: Declaration) -> Any:
    if one.setting.item_limits is None:
        return one.type
    item: Any = Annotated[get_args(one.type)[0], Field(**one.setting.item_limits)]
    return tuple[item, ...]


def _field(one: Declaration, default: object, description: str) -> Any:
    return Field(default, description=description, **one.setting.limits)


def _automatic(name: str, choice: str) -> Any:
    """The field of a setting that the node chooses for a new VM unless it is given."""
    one = SETTINGS[name]
    return _field(one, None, f"{one.setting.description} Null: {choice}.")


if TYPE_CHECKING:

    class _NewSettings(Request, HardwareSettings, PolicySettings): ...

    class _ChangedSettings(OfVm):
        cpu_model: str | None = None

else:
    _NewSettings = create_model(
        "_NewSettings",
        __base__=Request,
        **{
            name: (_type(one), _field(one, one.default, one.setting.description))
            for name, one in SETTINGS.items()
        },
    )
    _ChangedSettings = create_model(
        "_ChangedSettings",
        __base__=OfVm,
        **{
            name: (_type(one) | None, _field(one, None, one.setting.in_edit))
            for name, one in SETTINGS.items()
            if one.setting.editable
        },
    )


class CreateVm(_NewSettings):
    """A virtual machine to create."""

    name: Name = Field(
        description="Its name and the guest's host name: letters, digits, - and dots."
    )
    image: ImageReference | None = Field(
        None, description="Disk image that its first disk is cloned from."
    )
    disk_bytes: Bytes | None = Field(
        None,
        description="Size of its first disk, in bytes. Null: that of the image; without one, no disk.",
    )
    pool: Reference = Field("local", description="Storage pool for its disks.")
    kernel: ImageReference | None = Field(
        None, description="Image of the kind boot: a kernel to start directly."
    )
    initrd: ImageReference | None = Field(
        None, description="Image of the kind boot: the kernel's initial file system."
    )
    iso: ImageReference | None = Field(
        None, description="Image of the kind iso: a medium to install from."
    )
    display: Literal["none", "vnc"] | None = _automatic("display", "with an iso")  # type: ignore[assignment]
    cpu_model: str | None = _automatic("cpu_model", "auto")  # type: ignore[assignment]
    ssh_keys: tuple[Annotated[str, Field(max_length=16384)], ...] = Field(
        (), max_length=64, description="Public keys that may log in to the guest, by cloud-init."
    )
    user_data: str = Field(
        "", max_length=512 * 1024, description="User data for cloud-init, as it is."
    )
    publish: tuple[PublishedPort, ...] = Field(
        (), max_length=64, description="Ports of the guest that this host answers for."
    )
    bridge: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9_.-]{1,15}$",
        description="Bridge of this host to connect it to. Null: a network of its own, behind this host.",
    )
    start: bool = Field(True, description="Whether it is started at once.")

    @model_validator(mode="after")
    def _unset_new_defaults(self) -> Self:
        """An older node that this is passed on to refuses a field that it lacks, even at its default."""
        for name, one in SETTINGS.items():
            if one.spec_version > FIRST_SPEC_VERSION and getattr(self, name) == one.default:
                self.model_fields_set.discard(name)
        return self


class EditVm(_ChangedSettings):
    """The settings to change; null: as it is."""

    name: Name | None = Field(None, description="Its new name.")
    publish: tuple[PublishedPort, ...] | None = Field(
        None, max_length=64, description="All ports of the guest that this host answers for."
    )
    eject: bool = Field(False, description="Eject the ISO.")


class DeleteVm(OfVm):
    force: bool = Field(False, description="Also one that runs; it is ended at once.")


class RestartVm(OfVm):
    force: bool = Field(False, description="Without asking the guest.")


class StopVm(OfVm):
    force: bool = Field(False, description="Without asking the guest.")
    timeout: float = Field(60.0, gt=0, le=3600, description="Seconds the guest has to shut down.")


class TakeSnapshot(OfVm):
    name: Name = Field(description="The snapshot's name.")
    memory: bool = Field(True, description="Whether the memory of a running machine is kept too.")


class RestoreSnapshot(OfVm):
    snapshot: Reference = Field(description="The snapshot's name.")


class DeleteSnapshot(OfVm):
    snapshot: Reference = Field(description="The snapshot's name.")


class CloneVm(OfVm):
    name: Name = Field(description="The clone's name.")
    snapshot: Reference | None = Field(
        None, description="Snapshot to clone. Null: its disks as they are."
    )
    start: bool = Field(False, description="Whether the clone is started.")


class OfReplica(Request):
    replica: Reference = Field(description="Name or id of the machine that it is a replica of.")


class CloneReplica(OfReplica):
    name: Name = Field(description="The new machine's name.")


class RecoverVm(Request):
    """A VM whose node is down, on the node that takes the call."""

    name: str = Field(
        min_length=1, max_length=320, description="The VM's name or id, or NAME@NODE."
    )
    node_is_off: bool = Field(
        False,
        description="Confirms that the VM's host is powered off. Not needed after its node was removed.",
    )
    start: bool = Field(True, description="Whether it is started if it was running.")
    forget: bool = Field(
        False, description="Only delete the cluster's record of the VM, and leave its files."
    )


class OfTrashEntry(Request):
    entry: Reference = Field(
        description="The entry's id, or the first four or more characters of it."
    )


class RestoreTrashEntry(OfTrashEntry):
    name: Name | None = Field(
        None,
        description="For an entry whose VM is gone, the new VM's name; for a disk, the disk's.",
    )


class AddDisk(OfVm):
    name: Name = Field(description="The disk's name, which the guest sees as its serial number.")
    size_bytes: Bytes = Field(description="Its size, in bytes.")
    pool: Reference | None = Field(
        None, description="Pool that it lies in. Null: that of the machine."
    )


class ResizeDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")
    size_bytes: Bytes | None = Field(None, description="Its new size, in bytes; larger than now.")
    grow_bytes: Bytes | None = Field(
        None,
        description="Instead: how many bytes to add to the size that it has when the task runs.",
    )


class RemoveDisk(OfVm):
    disk: Reference = Field(description="The disk's name.")


class MigrateVm(OfVm):
    """To another node of the cluster, while it runs or as it is stopped."""

    to: str = Field(
        min_length=1, max_length=255, description="The other node's name, id or address."
    )
    max_downtime: float = Field(
        0.3, gt=0, le=60, description="Seconds that it may stand still while it changes over."
    )
    limit_bps: int = Field(
        0, ge=0, lt=2**53, description="Most bytes a second for its memory; 0: no limit."
    )
    offline: bool = Field(False, description="Whether one that runs is shut down for it.")
    deadline_seconds: float | None = Field(
        None,
        gt=0,
        le=366 * 86400,
        description="Seconds in which it is to be there: others on its link make room. Refused where "
        "that cannot be done; one that is late goes on.",
    )
    floor_bps: int = Field(
        0, ge=0, lt=2**53, description="Bytes a second that others on its link leave to it."
    )


class Rebalance(Request):
    """Machines that run to other nodes, one after the other, so that no node is too full."""

    even: bool = Field(
        False,
        description="Whether machines are spread evenly, also where no node is fuller than it may be.",
    )


class DrainNode(Request):
    to: str | None = Field(
        None,
        min_length=1,
        max_length=255,
        description="Where they go. Null: each to the node that is best for it.",
    )
    reason: str = Field("", max_length=200, description="Why, for whoever looks.")
    for_shutdown: bool = Field(
        False,
        description="Whether the host is about to shut down: only running machines with on_host_shutdown migrate move, and they come back when the node starts again.",
    )


class Execute(OfVm):
    """A command to run in the guest, by its guest agent."""

    command: tuple[str, ...] = Field(
        min_length=1, max_length=1000, description="The program and its arguments."
    )
    input: str | None = Field(None, description="What it reads on standard input.")
    encoding: Literal["text", "base64"] = Field(
        "text",
        description="The encoding of input and outputs. text: UTF-8, with invalid bytes replaced.",
    )
    timeout: float = Field(
        60.0, gt=0, le=3600, description="Seconds until it is left alone and the call fails."
    )


class ReadLog(OfVm):
    bytes: int = Field(65536, ge=1, le=1024**2, description="How much of its end, in bytes.")


class ReadUsage(Request):
    span: Literal["hour", "day"] = Field("day", description="How far back.")


class ReadVmUsage(ReadUsage, OfVm):
    """Read a machine's use of resources."""


class OpenConsole(OfVm):
    """The serial console of a machine."""

    replay: int = Field(
        4096, ge=0, le=1024**2, description="How much of what it showed last comes first, in bytes."
    )


class OpenPort(OfVm):
    """A TCP connection to a port of the guest."""

    port: int = Field(ge=1, le=65535, description="Port of the guest.")


class SendVm(Request):
    """The archive of an exported machine, on its way here."""

    name: Name | None = Field(None, description="Its name here. Null: the one it had.")
    size: int = Field(0, ge=0, lt=2**63, description="Size of the archive, in bytes; 0: unknown.")
    pool: Reference = Field("local", description="Pool for its disks and images.")


class SendImage(Request):
    """An image on its way here."""

    name: Name | None = Field(None, description="Its name. Null: what the content suggests.")
    kind: Literal["disk", "iso", "boot"] | None = Field(
        None, description="Null: what the content is."
    )
    file: str = Field("", max_length=255, description="Name of the file, for people.")
    sha256: str | None = Field(
        None, pattern="^[0-9a-fA-F]{64}$", description="Its SHA-256; another content is refused."
    )
    size: int = Field(0, ge=0, lt=2**63, description="Size of the file, in bytes; 0: unknown.")
    pool: Reference = Field("local", description="Pool that it is kept in.")


class ListImages(Request):
    kind: Literal["disk", "iso", "boot"] | None = Field(None, description="Only of this kind.")
    sha256: str | None = Field(None, pattern="^[0-9a-f]{64}$", description="Only with this hash.")


class OfImage(Request):
    image: Reference = Field(
        description="The image's name or id, or the first characters of its id."
    )


class OfClusterImage(Request):
    image: ImageReference = Field(
        description="The image's name, id or SHA-256; NAME@NODE if the name is ambiguous."
    )


class OfPool(Request):
    pool: Reference = Field(description="The pool's name.")


class CheckPools(Request):
    pool: Reference | None = Field(None, description="Only this pool. Null: all.")
    repair: bool = Field(False, description="Move orphans to the trash, and finish pending merges.")


class ImportImage(Request):
    """An image to fetch from a web server."""

    url: str = Field(
        pattern=r"^https?://.+", max_length=4096, description="Where it is: http:// or https://."
    )
    name: Name | None = Field(None, description="Its name. Null: that of the file.")
    kind: Literal["disk", "iso", "boot"] | None = Field(
        None, description="Null: what the content is."
    )
    sha256: str | None = Field(
        None, pattern="^[0-9a-fA-F]{64}$", description="Its SHA-256; another content is refused."
    )
    pool: Reference = Field("local", description="Pool that it is kept in.")


class ListTasks(Request):
    state: Literal["all", "active", "ended"] = Field(
        "all", description="Those under way, those that ended, or all."
    )


class OfTask(Request):
    task: Reference = Field(
        description="The task's id, or the first four or more characters of it."
    )


class WatchTask(OfTask):
    wait: float = Field(0.0, ge=0, le=20, description="Seconds to wait for a newer version.")
    version: int = Field(0, ge=0, description="The version that is known.")


class _EventFilter(Request):
    kind: str | None = Field(
        None,
        pattern=r"^(vm|image|task|node)(,(vm|image|task|node)){0,3}$",
        description="Only of these kinds, with commas between: vm, image, task, node.",
    )
    name: str | None = Field(
        None, min_length=1, max_length=128, description="Only about what has this name or id."
    )


class FollowEvents(_EventFilter):
    after: int | None = Field(
        None, ge=0, description="Number of the last event that is known. Null: from now on."
    )


class ReadEvents(FollowEvents):
    wait: float = Field(0.0, ge=0, le=20, description="Seconds to wait for one.")


class ReadClusterEvents(_EventFilter):
    """A page of the events of all nodes."""

    node: str | None = Field(
        None, min_length=1, max_length=253, description="Only of the node with this name or id."
    )
    cursor: str | None = Field(
        None,
        max_length=14000,
        pattern=r"^e(\.[0-9a-f]{12}-[0-9]{1,18})*$",
        description="The `cursor` of the previous page. Null: begin with the oldest events that are kept.",
    )
    limit: int = Field(1000, ge=1, le=2048, description="How many at most.")
    wait: float = Field(0.0, ge=0, le=20, description="Seconds to wait for one.")


class Cordon(Request):
    reason: str = Field("", max_length=200, description="Why, for whoever looks.")
    until: float | None = Field(
        None,
        gt=0,
        le=2**40,
        description="When it ends by itself, in seconds since the epoch. Null: when it is ended.",
    )


class RunDoctor(Request):
    """The checks of a host."""

    timeout_seconds: float = Field(
        30.0, ge=1, le=600, description="A check that takes longer is reported as failed."
    )


class ListAll(Request):
    """The machines of all nodes."""

    fresh: bool = Field(
        True, description="Whether the others are asked now. false: as they are known, at once."
    )


class OfVmName(Request):
    """The name of a VM of any node."""

    name: Name = Field(description="The name, in any letter case.")


class OfHost(Request):
    """A node of the cluster."""

    node: str = Field(
        min_length=1,
        max_length=255,
        description="Its name or id, or the first four or more characters of its id.",
    )
