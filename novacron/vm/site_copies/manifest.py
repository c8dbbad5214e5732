"""What a round consists of. A manifest comes from another site, and is not trusted."""

from __future__ import annotations

from typing import Annotated, Final

from pydantic import Field, JsonValue, ValidationError

from novacron.files.stored import Stored
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.archive.members import (
    ImageOrigin,
    decode_vm_spec_json,
    disk_member_name,
    media_member_names,
)
from novacron.vm.archive.unpacking import MAX_STATE_FILE_BYTES
from novacron.vm.devices import registry
from novacron.vm.errors import VmInvalidError
from novacron.vm.spec import Vm
from novacron.vm.storage.images.formats import MAX_DISK_BYTES

MAX_PARTS: Final = 128
MAX_MANIFEST_BYTES: Final = MIB
SECTOR_BYTES: Final = 512

Name = Annotated[str, Field(pattern=r"^[0-9A-Za-z_][0-9A-Za-z_.-]{0,127}$")]


class Part(Stored):
    """A disk, a state file, an ISO, the kernel or the initrd."""

    member: Name  # its name in an export
    key: Name  # what identifies it from round to round: a disk's id, or else the member
    size_bytes: int = Field(ge=0, le=MAX_DISK_BYTES)
    version: Name  # of a disk the round's id, and of the others their SHA-256
    image_sha256: str = ""
    image_name: str = ""
    """The image that it was made from, which the receiver may have too."""


class Manifest(Stored):
    id: Name
    taken_at: float = Field(ge=0, allow_inf_nan=False)  # by the sender's clock
    frozen: bool = False
    spec: str  # machine.json, as in an export
    parts: tuple[Part, ...] = Field(max_length=MAX_PARTS)
    extra: dict[str, JsonValue] = Field(default_factory=dict)

    @property
    def vm(self) -> Vm:
        return self.decode_spec()[0]

    def decode_spec(self) -> tuple[Vm, dict[str, ImageOrigin]]:
        return decode_vm_spec_json(self.spec.encode(), f"round {self.id}")


class StoredRound(Record):
    id: str
    number: int  # rises with each round, whatever the clocks say
    received_at: float  # by this node's clock
    taken_at: float  # by the sender's
    frozen: bool
    changed_bytes: int


class KnownPart(Stored):
    """What a copy has of a part. Outside the *doubtful* spans, that equals the version *since*."""

    size_bytes: int
    since: str = ""
    doubtful: frozenset[int] = frozenset()
    filled: frozenset[int] = frozenset()  # the spans with data


def parse_manifest(text: bytes, vm_id: str) -> Manifest:
    """Return a manifest from which the VM *vm_id* can be made. Raises VmInvalidError."""
    try:
        manifest = Manifest.model_validate_json(text)
    except ValidationError as exc:
        first = exc.errors()[0]
        raise _invalid(f"{'.'.join(map(str, first['loc']))[:80]}: {first['msg']}") from None
    vm, parts = manifest.vm, {one.member: one for one in manifest.parts}
    if vm.id != vm_id:
        raise _invalid("it describes another VM")
    if not len(manifest.parts) == len(parts) == len({one.key for one in manifest.parts}):
        raise _invalid("it lists a file twice")
    disks = [disk_member_name(disk) for disk in registry.writable_disks(vm)]
    state = [file.name for file in registry.state_files(vm)]
    if parts.keys() != {*disks, *state, *media_member_names(vm)}:
        raise _invalid("its files are not those of the VM")
    if any(parts[name].size_bytes > MAX_STATE_FILE_BYTES for name in state):
        raise _invalid("a state file is too large")
    if any(not parts[one].size_bytes or parts[one].size_bytes % SECTOR_BYTES for one in disks):
        raise _invalid("the size of a disk is no multiple of 512 bytes")
    return manifest


def _invalid(why: str) -> VmInvalidError:
    return VmInvalidError(
        "the other site sent an invalid description of a round",
        why=why,
        remedy="check that both sites run the same release",
    )
