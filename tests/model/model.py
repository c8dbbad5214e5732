"""What the cluster should hold. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from typing import Any, NamedTuple

from tests.model.disk_bytes import Content
from tests.model.mounts import SAN


class Limits(NamedTuple):
    iops: int = 0
    bytes_per_second: int = 0

    @classmethod
    def of(cls, record: Mapping[str, int]) -> Limits:
        return cls(record.get("limit_iops", 0), record.get("limit_bytes_per_second", 0))

    def tightened(self, *others: Limits) -> Limits:
        fields = zip(self, *others, strict=True)
        return Limits(*(min(filter(None, values), default=0) for values in fields))


class Size(NamedTuple):
    cpus: int
    memory_bytes: int
    max_cpus: int = 0
    max_memory_bytes: int = 0

    @classmethod
    def of(cls, hardware: Mapping[str, int]) -> Size:
        return cls(*(hardware.get(name, 0) for name in cls._fields))


class Running(NamedTuple):
    """What a guest has, with the maxima of its start."""

    size: Size
    dimm_marks: tuple[int, ...] = ()
    """By slot; 0 in a new DIMM."""


@dataclass(frozen=True)
class Disk:
    pool: str
    content: Content
    limits: Limits = field(default_factory=Limits)
    id: str = field(default="", compare=False, repr=False)
    """The node chooses it, so it is empty until the disk has been observed."""

    def written(self, index: int, value: int) -> Disk:
        return replace(self, content=self.content.written(index, value))


Moment = dict[str, Disk]
"""A VM's disks between two writes."""


@dataclass
class State:
    """What a VM has now, or what a snapshot, an archive or a trash entry keeps of it."""

    disks: dict[str, Disk]
    variables: Content | None = None
    """UEFI's; None with a BIOS."""
    iso: Content | None = None
    size: Size | None = None
    """For the next start. None without a root disk."""
    running: Running | None = None
    ram: int | None = None
    """The mark in its RAM, 0 after a boot. None: it is stopped, or no memory was saved."""
    is_one_disk: bool = field(default=False, compare=False)
    """A trash entry that returns as a further disk: a removed one, or the former copy of a moved one."""

    def cold(self) -> State:
        return State(dict(self.disks), self.variables, self.iso, self.size)


@dataclass
class Vm:
    node: str
    pool: str
    state: State
    restart: str = "no"
    protect: bool = False
    paused: bool = False
    snapshots: dict[str, State] = field(default_factory=dict)
    """One with saved memory has the mark 0: the real one shows only when it is restored."""
    saved_marks: dict[str, tuple[int, Running]] = field(default_factory=dict)
    trash: dict[str, State] = field(default_factory=dict)
    """By id."""
    id: str = field(default="", compare=False, repr=False)
    """Empty until the VM has been observed."""
    removed_limits: Limits = field(default=Limits(), compare=False, repr=False)
    """The tightest of the disks that it has lost. They bind those that return."""
    last_limits: dict[tuple[str, str], Limits] = field(
        default_factory=dict, compare=False, repr=False
    )
    """Those that a deleted VM's disks had, by id and name."""

    @property
    def running(self) -> bool:
        return self.state.ram is not None

    def boot(self) -> None:
        self.state.ram, self.state.running, self.paused = 0, Running(self.state.size), False

    def stop(self) -> None:
        self.state.ram, self.state.running, self.paused = None, None, False

    def return_to(self, kept: State) -> None:
        """The disks that it still has, by id or else by name, keep their present limits."""
        present = {(one.id, name): one.limits for name, one in self.state.disks.items()}
        present, self.last_limits = present or self.last_limits, {}
        ids = {disk.id for disk in kept.disks.values()}
        lost = (limits for (id, _), limits in present.items() if id not in ids)
        self.removed_limits = self.removed_limits.tightened(*lost)
        known = {key: limits for keys, limits in present.items() for key in keys if key}
        self.state = kept.cold()
        for name, disk in kept.disks.items():
            limits = known.get(disk.id) or known.get(name) or self.returning(disk).limits
            self.state.disks[name] = replace(disk, limits=limits)

    def returning(self, disk: Disk) -> Disk:
        return replace(disk, limits=disk.limits.tightened(self.removed_limits))

    def remains(self) -> Vm:
        """What is left once it is deleted, or its creation is rolled back."""
        state = State({}, self.state.variables)
        return Vm(self.node, self.pool, state, self.restart, self.protect, trash=self.trash)

    def kept_disks(self) -> list[dict[str, Disk]]:
        return [one.disks for one in (*self.snapshots.values(), *self.trash.values())]

    def pools(self) -> set[str]:
        all_disks = (self.state.disks, *self.kept_disks())
        return {self.pool} | {disk.pool for disks in all_disks for disk in disks.values()}


class Archive(NamedTuple):
    data: bytes
    candidates: list[Vm]
    """It holds one of these. There are several if the guest wrote during the export."""


class Image(NamedTuple):
    kind: str
    pool: str
    content: Content


@dataclass(frozen=True)
class Backup:
    disks: dict[str, Content]
    vm: Vm | None = field(default=None, compare=False, repr=False)
    """As it was. Only the model has it, and a restore shows whether the backup does."""


NEW_BACKUP = "new"
"""Stands for the id of the backup that a step makes, which the node chooses."""


class Displaced(NamedTuple):
    """Disks that a step took from a VM. The node chooses the id of their trash entry."""

    vm: str
    disks: dict[str, Disk]


@dataclass
class Model:
    vms: dict[str, Vm] = field(default_factory=dict)
    images: dict[tuple[str, str], Image] = field(default_factory=dict)
    """By node and name."""
    backups: dict[str, Backup] = field(default_factory=dict)
    """By id, the oldest first."""
    displaced: list[Displaced] = field(default_factory=list)
    discarded: list[dict[str, Disk]] = field(default_factory=list)
    """Disks that the operator gave up in this step."""
    deleted: dict[str, Vm] = field(default_factory=dict)
    """By name, the remains of VMs that are gone. Only those with trash entries outlive the step."""
    known_images: set[Content] = field(default_factory=set)
    """A node may make its own copy of any of these, as for a migration."""
    full: set[str] = field(default_factory=set)
    """Nodes whose small pool is full; or SAN, if that pool is."""
    unmounted: set[tuple[str, str]] = field(default_factory=set)
    """Node and pool."""
    target_is_full: bool = False

    def is_full(self, node: str, pools: set[str]) -> bool:
        return (node in self.full and "small" in pools) or SAN in self.full & pools

    def is_unmounted(self, node: str, pools: set[str]) -> bool:
        return any((node, pool) in self.unmounted for pool in pools)

    def pools_of(self, name: str) -> set[str]:
        """Also those of the VM's trash entries whose ids are not known yet."""
        displaced = [one.disks for one in self.displaced if one.vm == name]
        return self.vms[name].pools() | {one.pool for disks in displaced for one in disks.values()}

    def image_pools(self, node: str) -> set[str]:
        return {image.pool for (at, _), image in self.images.items() if at == node}


def differences(expected: Model, found: Model) -> list[str]:
    """Why *found* is not what *expected* allows; empty if it is."""
    deleted = {name: replace(vm, trash={}) for name, vm in expected.deleted.items()} | found.deleted
    for name, vm in deleted.items():
        # Its last variables matter only to entries without a copy. A revival that fails overwrites them.
        if name in expected.deleted and all(
            one.variables for one in vm.trash.values() if "root" in one.disks
        ):
            deleted[name] = replace(vm, state=expected.deleted[name].state)
    wrong = list(_differing("vms", _predictable_part(found.vms, expected.vms), expected.vms))
    wrong += _differing("deleted", _predictable_part(deleted, expected.deleted), expected.deleted)
    images = {
        key: image
        for key, image in found.images.items()
        if key in expected.images or image.content not in expected.known_images
    }
    wrong += _differing("images", images, expected.images)
    wrong += _differing("backups", found.backups, with_backup_id(expected.backups, found))
    known = expected.deleted | expected.vms
    for name, vm in (deleted | found.vms).items():
        displaced = [_contents(one.disks) for one in expected.displaced if one.vm == name]
        before = known[name].trash if name in known else {}
        kept = set().union(*map(_contents, [vm.state.disks, *vm.kept_disks(), *expected.discarded]))
        wrong += [
            f"the trash entry {id} of {name} holds {entry.disks}, which nothing displaced"
            for id, entry in vm.trash.items()
            if id not in before and not any(_contents(entry.disks) <= one for one in displaced)
        ]
        wrong += [
            f"{name} lost {disk} {content}: it is neither in a snapshot nor in the trash"
            for one in displaced
            for disk, content in one
            if content.blocks and content.blocks not in {one.blocks for _, one in kept}
        ]
    return wrong


def with_backup_id(backups: dict[str, Backup], found: Model) -> dict[str, Backup]:
    """*backups*, in which a new one has the id that was found."""
    new_id = min(found.backups.keys() - backups.keys(), default=NEW_BACKUP)
    return {new_id if id == NEW_BACKUP else id: backup for id, backup in backups.items()}


def _contents(disks: dict[str, Disk]) -> set[tuple[str, Content]]:
    return {(name, disk.content) for name, disk in disks.items()}


def _predictable_part(found: dict[str, Vm], expected: dict[str, Vm]) -> dict[str, Vm]:
    vms = {}
    for name, vm in found.items():
        known = expected.get(name, vm)
        trash = {id: disks for id, disks in vm.trash.items() if id in known.trash}
        vms[name] = replace(vm, trash=trash, saved_marks=known.saved_marks)
    return vms


def _differing(path: str, found: Any, expected: Any) -> Iterator[str]:
    if found == expected:
        return
    if is_dataclass(found) and is_dataclass(expected):
        for name in (one.name for one in fields(found)):
            yield from _differing(f"{path}.{name}", getattr(found, name), getattr(expected, name))
    elif isinstance(found, dict) and isinstance(expected, dict):
        for key in sorted(found.keys() | expected.keys()):
            yield from _differing(f"{path}.{key}", found.get(key), expected.get(key))
    else:
        yield f"{path} is {found}, but should be {expected}"
