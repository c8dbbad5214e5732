"""Request models for sources, and for importing their VMs."""

from typing import Annotated, Final, Literal, Self

from pydantic import Field, model_validator

from novacron.files.stored import OMITTED_IF_EMPTY
from novacron.orchestration.frame.requests import (
    FullName,
    Name,
    OfVm,
    Reference,
    Request,
    TargetProject,
)
from novacron.vm.settings import SETTINGS
from novacron.vm.sources.known_hosts import MAX_SENT_CHARACTERS

MAX_WAVE_VMS: Final = 200
SOURCE_SECONDS: Final = 150.0
"""By which a call that asks a source about many VMs may exceed the request timeout."""

KeyText = Annotated[str, Field(max_length=MAX_SENT_CHARACTERS)]
SourceText = Annotated[str, Field(min_length=1, max_length=255)]
SshAddress = Annotated[str, Field(min_length=1, max_length=400)]

_ADDRESS = "`HOST`, `USER@HOST` or `USER@HOST:PORT`; the user is root, and the port 22, by default."
_HOST_KEY = "The host's public SSH key, its fingerprint `SHA256:…`, or lines of known_hosts, of which only those for the address count."
_PRIVATE_KEY = "A private SSH key without a passphrase."


class _AsksSource(Request):
    @property
    def extra_seconds(self) -> float:
        return SOURCE_SECONDS


class OfSource(_AsksSource):
    source: Name = Field(description="The source's name.")


class ScanSourceHost(_AsksSource):
    address: SshAddress = Field(description=_ADDRESS)


class AddSource(_AsksSource):
    name: Name = Field(description="The source's name.")
    kind: Literal["libvirt", "proxmox", "esxi"] = Field(description="The hypervisor.")
    address: SshAddress = Field(description=_ADDRESS)
    host_key: KeyText = Field(min_length=1, description=f"{_HOST_KEY} `source.scan` shows both.")
    private_key: KeyText = Field(
        "", description=f"{_PRIVATE_KEY} Empty, and no password: the cluster generates a key."
    )
    password: str = Field("", max_length=1024, description="The user's password, instead of a key.")


class EditSource(OfSource):
    address: SshAddress | None = Field(None, description=_ADDRESS)
    host_key: KeyText | None = Field(None, min_length=1, description=_HOST_KEY)
    private_key: KeyText | None = Field(None, min_length=1, description=_PRIVATE_KEY)
    password: str | None = Field(
        None, min_length=1, max_length=1024, description="The user's password, instead of a key."
    )
    generate_key: bool = Field(False, description="Replace the credentials with a new key.")

    @model_validator(mode="after")
    def _check_credentials(self) -> Self:
        if self.generate_key and (self.private_key or self.password):
            raise ValueError("generate_key excludes private_key and password")
        return self


class ReadSource(OfSource):
    check: bool = Field(False, description="Also log in, and report the result in `login`.")


class RemoveSource(OfSource):
    force: bool = Field(
        False,
        description="For a source that is gone: give up putting its VMs back, or letting them start again.",
    )


class NetworkMapping(Request):
    """Where the NICs of a source's network go."""

    source: SourceText = Field(
        description="A bridge, network or port group at the source; `vmbr0.40` for its VLAN 40; any of the `networks` that the source lists; or one NIC by its name there, such as `net0` or `NIC 1`."
    )
    network: FullName | None = Field(
        None, description="A guest network, or `user` for the user network. Null: omit those NICs."
    )


class ImportFromSource(OfSource):
    vms: tuple[SourceText, ...] = Field(
        (), max_length=MAX_WAVE_VMS, description="The names or ids of VMs at the source."
    )
    tag: SourceText | None = Field(None, description="Instead of `vms`: all with this tag there.")
    all: Annotated[bool, OMITTED_IF_EMPTY] = Field(
        False, description="Instead of `vms`: all VMs of the source."
    )
    live: bool = Field(
        False,
        description="Shut the VM down at the source, start it here at once, and copy its disks while it runs. Otherwise it must be stopped there, and stays stopped here.",
    )
    trial: bool = Field(
        False,
        description="Boot a VM that is stopped at the source with isolated NICs, copy nothing, and discard it afterwards.",
    )
    name: FullName | None = Field(
        None, description="The name of a single VM. Null: its own, with `-trial` for a trial."
    )
    project: TargetProject = None
    pool: Reference = Field("local", description="Storage pool for the disks.")
    staging_pool: Annotated[Reference | None, OMITTED_IF_EMPTY] = Field(
        None,
        description="For a `pool` in Ceph: the directory or LVM pool that has the disks until their copy ends. Null: `local`.",
    )
    node: Annotated[Reference | None, OMITTED_IF_EMPTY] = Field(
        None,
        description="The name or id of the node for all VMs. Null: each is placed like a new VM.",
    )
    network_map: tuple[NetworkMapping, ...] = Field(
        (),
        max_length=256,
        description="A NIC that no entry covers needs a guest network with the name of its own.",
    )
    cpus: int | None = Field(
        None, description="Overrides each VM's vCPUs.", **SETTINGS["cpus"].setting.limits
    )
    memory_bytes: int | None = Field(
        None, description="Overrides each VM's memory.", **SETTINGS["memory_bytes"].setting.limits
    )
    limit_bytes_per_second: int = Field(
        0, ge=0, lt=2**53, description="Rate limit of each VM's copy; 0: no limit."
    )
    shutdown_seconds: float = Field(
        180.0, ge=1, le=3600, description="How long a guest has to shut down at the source."
    )
    power_off: bool = Field(
        False, description="Power a guest off after `shutdown_seconds`, instead of giving up."
    )
    parallel: int = Field(2, ge=1, le=16, description="How many VMs are copied at a time.")
    trial_seconds: float = Field(
        3600.0, ge=1, le=7 * 86_400, description="After this time a trial is discarded."
    )

    @property
    def runs(self) -> bool:
        """Whether the import starts its VMs."""
        return self.live or self.trial


class LimitImport(OfVm):
    limit_bytes_per_second: int = Field(ge=0, lt=2**53, description="The copy's rate; 0: no limit.")


class CancelImport(OfVm):
    discard_writes: bool = Field(
        False, description="Cancel although the guest has written here, and lose that."
    )
