"""What each kind of task makes or works on. ``responses.TypedResult`` has the type of its result."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.security.access.scope import ORPHANS_SUBJECT, TARGET_SUBJECT

if TYPE_CHECKING:
    from novacron import responses

Json = Mapping[str, Any]


class TaskKind(Record):
    resource: responses.ResourceKind | None = None
    """None for a task about a node, a site or the cluster."""
    id_at: str = ""
    """The path of the resource's id in the task's arguments, if they have it."""
    makes: responses.ResourceKind | None = None
    """The resource itself, or a part of it."""


_OF_VM: Final = TaskKind("vm", "id")
_NEW_VM: Final = TaskKind("vm", "id", "vm")
# The id in the arguments is not used if the node turns out to have the image.
_NEW_IMAGE: Final = TaskKind("image", makes="image")

KINDS: Final[Mapping[str, TaskKind]] = {
    **dict.fromkeys(
        (
            *("vm.start", "vm.stop", "vm.restart", "vm.delete", "vm.recover", "vm.forget"),
            "vm.adopt",
            *("vm.migrate", "vm.settle", "vm.arrive", "vm.merge", "vm.clean_up"),
            *("vm.disk.resize", "vm.disk.remove", "vm.disk.limit", "vm.disk.move"),
            *("vm.nic.remove", "vm.cdrom.change", "vm.firmware.change", "vm.grow"),
            *("vm.restore", "vm.snapshot.delete"),
            *("vm.export", "vm.export.prepare", "vm.export.cleanup"),
            *("backup.prepare", "backup.cleanup", "backup.release"),
            *("backup.apply", "backup.plug", "backup.detach"),
            *("site.prepare", "site.cleanup", "site.untrack", "site.arrive", "site.step.retire"),
        ),
        _OF_VM,
    ),
    **dict.fromkeys(
        ("backup.replace", "backup.attach", "site.step.stop", "site.step.round"),
        TaskKind("vm", "vm"),
    ),
    "vm.create": TaskKind("vm", "machine.id", "vm"),
    "vm.fetch": TaskKind("vm", makes="vm"),
    "vm.clone": TaskKind("vm", "machine.id", "vm"),
    "vm.import": _NEW_VM,
    "vm.import.foreign": TaskKind("vm", "vm.id", "vm"),
    "vm.disk.add": TaskKind("vm", "id", "disk"),
    "vm.nic.add": TaskKind("vm", "id", "nic"),
    "vm.snapshot": TaskKind("vm", "id", "snapshot"),
    "replica.clone": TaskKind("vm", "clone_id", "vm"),
    "site.step.install": TaskKind("vm", "vm", "vm"),
    "image.import": _NEW_IMAGE,
    "image.fetch": _NEW_IMAGE,
    "trash.restore": TaskKind("vm"),
    "trash.purge": TaskKind("trash_entry", "entry"),
    "backup.create": TaskKind("backup", makes="backup"),
    "backup.restore": _NEW_VM,
    "backup.restore_live": TaskKind("vm", makes="vm"),
    "backup.verify": TaskKind("backup"),
    "backup.delete": TaskKind("backup"),
    "backup.remove": TaskKind("backup", "backup"),
    "backup.expire": TaskKind("backup_schedule"),
    **dict.fromkeys(
        ("backup.prune", "backup.unlock", "backup.restore_all"), TaskKind("backup_target")
    ),
    "source.take": _NEW_VM,
    "source.cancel": TaskKind("vm", "id"),
    "ml.train": TaskKind("model"),
    **dict.fromkeys(
        (
            *("node.drain", "node.undrain"),
            *("cluster.rebalance", "cluster.scrub", "cluster.shutdown", "cluster.test"),
            *("site.switch", "site.take", "site.promote", "site.test", "site.verify"),
            *("site.step.test", "source.import"),
        ),
        TaskKind(),
    ),
}
_NAMED_ONLY: Final = ("backup_schedule", "backup_target", "model")


def future_vm_id(task_id: str) -> str:
    """Return the id of the VM that the ``vm.fetch`` task *task_id* creates.

    It is derived, as release b6d326f0 could not run a stored task with one more argument.
    """
    return str(uuid.UUID(bytes=hashlib.sha256(task_id.encode()).digest()[:16], version=4))


def resource_of_task(
    task_id: str, kind: str, subject: str, arguments: Json, holds: Sequence[str], result: Json
) -> responses.TaskResource | None:
    """Return what a task makes or works on. Its arguments know the id before there is a result."""
    id = _text_at(arguments, KINDS.get(kind, TaskKind()).id_at)
    match kind:
        case "vm.fetch":
            id = future_vm_id(task_id)
        case "trash.restore" if subject == ORPHANS_SUBJECT:
            id = _text_at(arguments, "entry")
        case "trash.restore":
            id = holds[-1] if holds else None
        case "backup.verify" if not _text_at(arguments, "request.source"):
            return _named("backup_target", subject)
    return resource_of(kind, subject, result, id)


def resource_of(
    kind: str, subject: str, result: Json, id: str | None = None
) -> responses.TaskResource | None:
    """Return what a task makes or works on, as far as its *result* and a known *id* tell."""
    resource = KINDS.get(kind, TaskKind()).resource
    if resource is None:
        return None
    if resource in _NAMED_ONLY:
        return _named(resource, subject)
    if kind == "backup.verify" and "backups" in result:
        return _named("backup_target", subject)
    if kind == "trash.restore" and subject == ORPHANS_SUBJECT and "id" not in result:
        resource = "trash_entry"
    if resource == "backup":
        id_at, name_at = "backup.id", "backup.vm"
    elif resource == "trash_entry":
        id_at, name_at = "entry", ""
    else:
        id_at, name_at = ("vm.id", "vm.name") if "vm" in result else ("id", "name")
    name = _text_at(result, name_at) or subject
    return {"kind": resource, "id": _text_at(result, id_at) or id, "name": name}


def for_event(
    resource: responses.TaskResource | None, subject: str
) -> responses.TaskResource | None:
    """Return *resource* unless it is in another project than those who get the task's events."""
    return resource if resource and project_of(resource["name"]) == project_of(subject) else None


def created_by(
    kind: str, resource: responses.TaskResource | None, result: Json, *, is_done: bool
) -> list[responses.TaskResource]:
    """Return what a task has made. A failed one may have moved data to the trash."""
    trashed: list[responses.TaskResource] = [
        {"kind": "trash_entry", "id": entry["id"], "name": entry.get("vm") or ORPHANS_SUBJECT}
        for entry in result.get("trash", ())
    ]
    makes = KINDS.get(kind, TaskKind()).makes
    if kind == "trash.restore":
        in_place = {"snapshot", "firmware", "files"} & result.keys()
        makes = None if in_place else "disk" if "disk" in result else "vm"
    if not is_done or makes is None or resource is None:
        return trashed
    if makes == resource["kind"]:
        return [resource, *trashed]
    # The NICs of earlier releases have no name.
    name = _text_at(result, makes) or _text_at(result, "nic.name") or _text_at(result, "nic.mac")
    return [_named(makes, name), *trashed] if name else trashed


def _named(kind: responses.ResourceKind, name: str) -> responses.TaskResource:
    name = name.removeprefix(TARGET_SUBJECT)
    return {"kind": kind, "id": name, "name": name}


def _text_at(record: object, path: str) -> str | None:
    for key in path.split("."):
        record = record.get(key) if isinstance(record, dict) else None
    return record if isinstance(record, str) else None
