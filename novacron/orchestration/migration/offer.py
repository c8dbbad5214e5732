"""The offer: the source's description of a machine that is to move."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from types import MappingProxyType

from novacron.component import JsonObject
from novacron.record import Record
from novacron.vm.errors import VmUnavailableError
from novacron.vm.qemu.features import GuestCpu, check_cpu, check_features, cpu_from_wire
from novacron.vm.spec import Hardware, Image, Vm
from novacron.vm.storage.volumes import directory_of


class KeptFile(Record):
    """A file that a snapshot needs. Nobody writes to it, and it goes along as it is."""

    pool: str
    file: str
    """Relative to its pool."""
    size_bytes: int
    below: str = ""
    """The layer that it stands on, relative to the same pool."""
    image: str = ""
    """Id of the image that it stands on instead."""


class Offer(Record):
    """The source's description of a machine, sent before it moves."""

    move: str
    machine: Vm
    """As it runs."""
    next: Hardware
    """The hardware that it gets at its next start."""
    used_bytes: dict[str, int]
    """The space that each disk takes, by its id, without its backing files."""
    images: Sequence[Image]
    """Those that it needs."""
    stands_on: dict[str, str]
    """Id of a disk to that of the image that it stands on, with one layer between."""
    accelerator: str
    memory_bytes: int
    """The memory that its QEMU has."""
    lacking: set[tuple[str, int, int]]
    """See :attr:`GuestCpu.filtered`."""
    running: bool
    shared: Sequence[str]
    """Pools of its node that others mount as well."""
    files: Sequence[KeptFile] = ()
    """The files of its snapshots, each after its backing file."""
    above: Mapping[str, str] = MappingProxyType({})
    """Id of a disk to the one of *files* that it stands on."""
    cpu: GuestCpu | None = None
    """The CPU of the running guest. None: it is stopped, or its node is of an earlier release."""

    def check_cpu(self, here: GuestCpu) -> None:
        """Raises VmUnavailableError: the running guest cannot continue on the CPU *here*."""
        if self.cpu is not None:
            check_cpu(self.machine.name, self.cpu, here)
        else:
            check_features(self.machine.name, here.filtered - self.lacking)

    @property
    def runs_there(self) -> bool:
        """Whether it goes on, or is started, where it arrives."""
        return self.running or self.machine.wanted == "running"

    def to_wire(self) -> JsonObject:
        return self._asdict() | {
            "machine": self.machine.model_dump(mode="json"),
            "next": self.next.model_dump(mode="json"),
            "images": [image.model_dump(mode="json") for image in self.images],
            "lacking": [list(one) for one in sorted(self.lacking)],
            "files": [file._asdict() for file in self.files],
            "above": dict(self.above),
            "cpu": self.cpu.to_wire() if self.cpu else None,
        }


def read_offer(body: JsonObject) -> Offer:
    """Raises VmError: another release made it, and it means nothing here."""
    try:
        machine = Vm.model_validate(body["machine"])
        files = [_read_file(file) for file in body.get("files", ())]
        _check_places(machine, files)
        return Offer(
            str(body["move"]),
            machine,
            Hardware.model_validate(body["next"]),
            {str(id): int(size) for id, size in body["used_bytes"].items()},
            [Image.model_validate(image) for image in body["images"]],
            dict(body["stands_on"]),
            str(body["accelerator"]),
            int(body["memory_bytes"]),
            {(str(register), int(leaf), int(bit)) for register, leaf, bit in body["lacking"]},
            bool(body["running"]),
            [str(name) for name in body["shared"]],
            files,
            {str(id): str(file) for id, file in body.get("above", {}).items()},
            cpu_from_wire(body["cpu"]) if body.get("cpu") else None,
        )
    except (KeyError, TypeError, ValueError) as exc:
        raise VmUnavailableError(
            "a machine cannot come here", why=f"its node says of it what means nothing here: {exc}"
        ) from exc


def _read_file(file: JsonObject) -> KeptFile:
    return KeptFile(
        str(file["pool"]),
        str(file["file"]),
        int(file["size_bytes"]),
        str(file["below"]),
        str(file["image"]),
    )


def _check_places(machine: Vm, files: Sequence[KeptFile]) -> None:
    """Raises ValueError: a file would lie outside of the directory that the machine has in its pool."""
    names = {file.file for file in files} | {file.below for file in files if file.below}
    for one in machine.snapshots:
        names |= {one.memory} if one.memory else set()
        names |= set(one.disks.values())
    for hardware in (machine, *(one.hardware for one in machine.snapshots if one.hardware)):
        names |= {disk.file for disk in hardware.disks if disk.kind != "cdrom"}
    place = re.compile(rf"{re.escape(directory_of(machine.id))}/[A-Za-z0-9][A-Za-z0-9._-]*")
    for name in (machine.id, *sorted(names)):
        if not (place.fullmatch(name) if name != machine.id else re.fullmatch(r"[0-9a-f-]+", name)):
            raise ValueError(f"{name} is no place for a file of it")
