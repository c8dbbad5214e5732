"""The base of the VM layer's request models, and those for VMs, tasks and events.

A path parameter's field has the same name. Annotations are objects: pydantic would compile strings.
"""

from typing import TYPE_CHECKING, Annotated, Any, Literal, Self, get_args

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, create_model, model_validator

from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.frame.hardware_requests import (
    ChangedHardware,
    NewHardware,
    implied_fields,
)
from novacron.parsing.project_names import PROJECT_PATTERN
from novacron.units import VmId
from novacron.vm.networks.trunks import normalize_trunk
from novacron.vm.settings import (
    FULL_NAME_PATTERN,
    NAME_PATTERN,
    REFERENCE_LIMITS,
    ROUND_FREEZE_SETTINGS,
    SETTINGS,
    TAG_PATTERN,
    Declaration,
    DiskCache,
    HardwareSettings,
    NicModel,
    PolicySettings,
)
from novacron.vm.spec import MAX_NICS, Publish
from novacron.vm.storage.images.names import CATALOG_NAME, PROJECT_PREFIX
from novacron.vm.versions import FIRST_SPEC_VERSION

Bytes = Annotated[int, Field(gt=0, lt=2**63)]
Name = Annotated[str, Field(pattern=NAME_PATTERN)]
FullName = Annotated[str, Field(pattern=FULL_NAME_PATTERN)]
"""The name of a VM, network or image. The API adds the call's project to one that names none."""
TrunkText = Annotated[
    str, AfterValidator(normalize_trunk), Field(json_schema_extra={"format": "vlans"})
]
Reference = Annotated[str, Field(**REFERENCE_LIMITS)]
"""A name, an id, or the first four or more characters of an id."""
ImageReference = Annotated[
    str, Field(min_length=1, max_length=400, pattern=r"^[A-Za-z0-9._-]+(@[A-Za-z0-9._-]+)?$")
]
"""A reference, a SHA-256, or NAME@NODE if nodes have different images with that name.

A SHA-256 takes a project like a name: ``shop_SHA256`` is that content among the images of shop.
"""
DiskImageReference = Annotated[
    str,
    Field(
        min_length=1,
        max_length=400,
        pattern=rf"^[A-Za-z0-9._-]+(@[A-Za-z0-9._-]+)?$|^{PROJECT_PREFIX}{CATALOG_NAME}$",
    ),
]
"""Or a catalog name. That takes a project like any name: ``shop_debian/13`` is ``shop_debian-13``
if that image exists, and is otherwise downloaded and stored under that name."""
TargetProject = Annotated[
    str | None,
    Field(
        pattern=PROJECT_PATTERN,
        description="The project that it goes to if `name` is null. Null: the call's project.",
    ),
    OMITTED_IF_EMPTY,
]
"""For a request whose result takes its name from a file, a URL or a backup.

The API sets it to the call's project, and checks it like the project of a name. Where it stays null,
an archive or an image goes to ``default``, and a backup to the project that it was made in.
"""
ManagedBy = Annotated[
    str | None,
    Field(
        pattern=TAG_PATTERN,
        description="The `name` of the apply file that creates this; its `--prune` may delete it.",
    ),
    OMITTED_IF_EMPTY,
]
Password = Annotated[
    str | None,
    Field(
        max_length=1024,
        repr=False,
        description="For a Windows image: the password that Cloudbase-Init gives its user. It is stored encrypted until the first boot is over, and never shown.",
        json_schema_extra={"format": "password", "writeOnly": True},
    ),
    OMITTED_IF_EMPTY,
]
"""No task or record may store a request that still has one."""


class Request(BaseModel):
    """The base of all requests. Unknown fields are errors, so a misspelt option is not ignored."""

    model_config = ConfigDict(extra="forbid", frozen=True, defer_build=True)


class OfVm(Request):
    """Identifies a VM."""

    # A client sends any reference. The gate replaces it with the id before a handler gets it.
    vm: Annotated[VmId, Field(**REFERENCE_LIMITS)] = Field(
        description="The VM's name, id or id prefix."
    )


class PublishedPort(Request):
    """A guest port that is forwarded from a host port."""

    protocol: Literal["tcp", "udp"] = Field("tcp", description="Protocol of the forwarded port.")
    host_address: str = Field("127.0.0.1", max_length=64, description="Host address to listen on.")
    host_port: int = Field(ge=1, le=65535, description="Host port to listen on.")
    guest_port: int = Field(ge=1, le=65535, description="Guest port to forward to.")

    def to_stored_port(self) -> Publish:
        return Publish(**self.model_dump())


class NewNic(Request):
    """A NIC on a guest network."""

    network: FullName = Field(description="The network's name, or `user` for the user network.")
    ips: tuple[Annotated[str, Field(max_length=64)], ...] = Field(
        (),
        max_length=2,
        description="An IPv4 address, an IPv6 address or both. A private network assigns the rest.",
    )
    mac: str | None = Field(None, max_length=32, description="MAC address. Null: a free one.")
    model: NicModel | None = Field(None, description="NIC model. Null: like the VM's other NICs.")
    anti_spoofing: bool = Field(
        True, description="Drop frames from other MAC and IP addresses. A router needs false."
    )
    limit_bits_per_second: int = Field(
        0, ge=0, lt=2**53, description="Rate limit in each direction; 0: no limit."
    )
    trunk: TrunkText = Field(
        "",
        description="The VLANs whose tagged frames pass, such as 10,20-29, or all. Needs a lan whose `trunk` allows them, and anti_spoofing false.",
    )


def _setting_field_type(one: Declaration) -> Any:
    """Return the type of a VM setting's request field, with any limits on its items."""
    if one.setting.item_limits is None:
        return one.type
    item: Any = Annotated[get_args(one.type)[0], Field(**one.setting.item_limits)]
    return tuple[item, ...]


def _setting_field(one: Declaration, default: object, description: str) -> Any:
    return Field(default, description=description, **one.setting.limits)


def _auto_field(name: str, choice: str) -> Any:
    """Return the field of a setting that the node chooses for a new VM unless it is given."""
    one = SETTINGS[name]
    return _setting_field(one, None, f"{one.setting.description} Null: {choice}.")


_UNLESS_WINDOWS = "on, but off for Windows once all nodes and paired sites support it"

if TYPE_CHECKING:

    class _NewSettings(Request, HardwareSettings, PolicySettings): ...

    class _ChangedSettings(OfVm):
        cpus: int | None = None
        cpu_model: str | None = None
        memory_bytes: int | None = None

else:
    _NewSettings = create_model(
        "_NewSettings",
        __base__=Request,
        **{
            name: (
                _setting_field_type(one),
                _setting_field(one, one.default, one.setting.description),
            )
            for name, one in SETTINGS.items()
        },
    )
    _ChangedSettings = create_model(
        "_ChangedSettings",
        __base__=OfVm,
        **{
            name: (_setting_field_type(one) | None, _setting_field(one, None, one.setting.in_edit))
            for name, one in SETTINGS.items()
            if one.setting.editable
        },
    )


class CreateVm(NewHardware, _NewSettings):
    """The spec of a VM to create."""

    name: FullName = Field(
        description="The VM's name and the guest's host name: letters, digits, - and dots."
    )
    image: DiskImageReference | None = Field(
        None,
        description="Disk image to clone the root disk from, or a catalog name such as debian/13.",
    )
    disk_bytes: Bytes | None = Field(
        None,
        description="Size of the root disk, in bytes. Null: the image's size, or no disk without an image.",
    )
    pool: Reference = Field("local", description="Storage pool for the VM's disks.")
    kernel: ImageReference | None = Field(
        None, description="Kernel to boot directly: an image of kind boot."
    )
    initrd: ImageReference | None = Field(
        None, description="Initial RAM disk for the kernel: an image of kind boot."
    )
    iso: ImageReference | None = Field(
        None, description="ISO to install from: an image of kind iso."
    )
    extra_isos: tuple[ImageReference, ...] = Field(
        (), max_length=3, description="ISOs for further CD-ROM drives."
    )
    display: Literal["none", "vnc"] | None = _auto_field(
        "display", "vnc with an ISO, otherwise none"
    )  # type: ignore[assignment]
    cpu_model: str | None = _auto_field("cpu_model", "auto")  # type: ignore[assignment]
    vmgenid: bool | None = _auto_field("vmgenid", "on, once all nodes and paired sites support it")  # type: ignore[assignment]
    disk_cache: DiskCache | None = _auto_field(
        "disk_cache", "auto, once all nodes and paired sites support it"
    )  # type: ignore[assignment]
    freeze_replicas: bool | None = _auto_field("freeze_replicas", _UNLESS_WINDOWS)  # type: ignore[assignment]
    freeze_sites: bool | None = _auto_field("freeze_sites", _UNLESS_WINDOWS)  # type: ignore[assignment]
    ssh_keys: tuple[Annotated[str, Field(max_length=16384)], ...] = Field(
        (), max_length=64, description="SSH public keys that cloud-init installs in the guest."
    )
    user_data: str = Field(
        "",
        max_length=512 * 1024,
        description="User data for cloud-init, or for Cloudbase-Init under Windows, such as a script that begins with #ps1_sysnative.",
    )
    password: Password = None
    publish: tuple[PublishedPort, ...] = Field(
        (), max_length=64, description="Guest ports to forward from the host."
    )
    bridge: str | None = Field(
        None,
        pattern=r"^[A-Za-z0-9_.-]{1,15}$",
        description="Host bridge to attach the NIC to. Null: a private user-mode network with NAT.",
    )
    nics: tuple[NewNic, ...] = Field(
        (),
        max_length=MAX_NICS,
        description="NICs on guest networks. Empty: one NIC on `bridge`, or else on the default network, or else on the user network.",
    )
    host_loopback: bool = Field(
        False, description="Let a guest on the user network reach the host's loopback."
    )
    start: bool = Field(True, description="Start the VM immediately.")
    managed_by: ManagedBy = None

    @model_validator(mode="after")
    def _unset_new_defaults(self) -> Self:
        """Unset newer settings left at their default: an older node rejects fields it lacks."""
        self.model_fields_set.difference_update(
            name
            for name in ("vmgenid", "disk_cache", *ROUND_FREEZE_SETTINGS)
            if getattr(self, name) is None
        )
        if implied_fields(dict(self)):
            return self  # Here a default is a choice, which the next node must see.
        for name, one in SETTINGS.items():
            default = type(self).model_fields[name].default
            if one.spec_version > FIRST_SPEC_VERSION and getattr(self, name) == default:
                self.model_fields_set.discard(name)
        self.model_fields_set.difference_update(
            name for name in ("nics", "host_loopback") if not getattr(self, name)
        )
        return self


class EditVm(ChangedHardware, _ChangedSettings):
    """The VM settings to change; null leaves a setting unchanged."""

    name: FullName | None = Field(None, description="The VM's new name.")
    publish: tuple[PublishedPort, ...] | None = Field(
        None, max_length=64, description="Guest ports to forward from the host; replaces the list."
    )
    eject: bool = Field(False, description="Eject all ISOs and remove their drives.")
    forget_password: Annotated[bool, OMITTED_IF_EMPTY] = Field(
        False, description="Remove the password from the seed of a Windows VM at once."
    )
    host_loopback: bool | None = Field(
        None, description="Whether a guest on the user network reaches the host's loopback."
    )


class DeleteVm(OfVm):
    force: bool = Field(False, description="Delete the VM even if it is running.")
    trash: bool = Field(False, description="Keep its disks and snapshots in the trash.")


class ReplaceVm(CreateVm, OfVm):
    """The spec of a VM that is to be created once another has been deleted, even if it runs."""

    trash: bool = Field(False, description="The old VM's disks and snapshots go to the trash.")
    on: str | None = Field(
        None, min_length=1, max_length=255, description="The new VM's node. Null: the best one."
    )

    def new_vm(self) -> CreateVm:
        given = self.model_fields_set & CreateVm.model_fields.keys()
        fields = {name: getattr(self, name) for name in CreateVm.model_fields}
        return CreateVm.model_construct(given, **fields).with_open_fields(self.open_fields)


class RestartVm(OfVm):
    force: bool = Field(False, description="Restart without shutting the guest down.")


class StopVm(OfVm):
    force: bool = Field(False, description="Power off without shutting the guest down.")
    timeout: float = Field(60.0, gt=0, le=3600, description="Seconds the guest has to shut down.")


class Execute(OfVm):
    """A command to run in the guest through its guest agent."""

    command: tuple[str, ...] = Field(
        min_length=1, max_length=1000, description="The program and its arguments."
    )
    input: str | None = Field(None, description="Data for the program's standard input.")
    encoding: Literal["text", "base64"] = Field(
        "text",
        description="The encoding of input and outputs. text: UTF-8, with invalid bytes replaced.",
    )
    timeout: float = Field(
        60.0,
        gt=0,
        le=3600,
        description="Seconds after which the request fails; the program keeps running.",
    )


class ReadLog(OfVm):
    bytes: int = Field(
        65536, ge=1, le=1024**2, description="Bytes to read from the end of the VM's console log."
    )


class OpenConsole(OfVm):
    """Open the serial console of a VM."""

    replay: int = Field(
        4096, ge=0, le=1024**2, description="Bytes of recent console output to send first."
    )


class OpenPort(OfVm):
    """A TCP connection to a port of the guest."""

    port: int = Field(ge=1, le=65535, description="The guest's TCP port to connect to.")


DataBytes = Annotated[
    int | None,
    Field(
        ge=0,
        lt=2**63,
        description="Upload a sparse file without its holes: the total length of its extents. Each is sent as its offset and length (big-endian, 8 bytes each), then its data. Extents ascend, and start and end at multiples of 4096 or at `size`, which is required. Null: the file is sent whole.",
    ),
]


class ListTasks(Request):
    state: Literal["all", "active", "ended"] = Field(
        "all", description="Which tasks to list: active, ended or all."
    )


class OfTask(Request):
    task: Reference = Field(description="The task's id or id prefix (4+ characters).")


class WatchTask(OfTask):
    wait: float = Field(
        0.0, ge=0, le=20, description="Seconds to wait for a newer version of the task."
    )
    version: int = Field(0, ge=0, description="The last task version that the client has seen.")


class _EventFilter(Request):
    kind: str | None = Field(
        None,
        pattern=r"^(vm|image|task|node)(,(vm|image|task|node)){0,3}$",
        description="Comma-separated event kinds to return: vm, image, task, node.",
    )
    name: str | None = Field(
        None,
        min_length=1,
        max_length=128,
        description="Only events about the VM, image, task or node with this name or id.",
    )


class FollowEvents(_EventFilter):
    after: int | None = Field(
        None, ge=0, description="Last event number the client has seen. Null: only new events."
    )


class ReadEvents(FollowEvents):
    wait: float = Field(0.0, ge=0, le=20, description="Seconds to wait for an event.")


class ReadClusterEvents(_EventFilter):
    """A page of the events of all nodes."""

    node: str | None = Field(
        None,
        min_length=1,
        max_length=253,
        description="Only events of the node with this name or id.",
    )
    cursor: str | None = Field(
        None,
        max_length=14000,
        pattern=r"^e(\.[0-9a-f]{12}-[0-9]{1,18})*$",
        description="The `cursor` of the previous page. Null: start at the oldest retained event.",
    )
    limit: int = Field(1000, ge=1, le=2048, description="Maximum number of events.")
    wait: float = Field(0.0, ge=0, le=20, description="Seconds to wait for an event.")


class Cordon(Request):
    reason: str = Field("", max_length=200, description="Reason for the cordon, for operators.")
    until: float | None = Field(
        None,
        gt=0,
        le=2**40,
        description="When the cordon expires, in seconds since the epoch. Null: never.",
    )
