"""What a task makes or works on. ``responses.TypedResult`` has the type of its result."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from novacron.parsing.project_names import project_of
from novacron.tasks.kinds import traits_of
from novacron.tasks.traits import DERIVED_ID, Resource
from novacron.tasks.visibility import ORPHANS_SUBJECT, TARGET_SUBJECT

if TYPE_CHECKING:
    from novacron import responses

Json = Mapping[str, Any]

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
    if (declared := traits_of(kind).resource) is None:
        return None
    id = _text_at(arguments, declared.id_at)
    if declared.id_at == DERIVED_ID:
        id = future_vm_id(task_id)
    elif declared.kind == "vm_or_trash_entry" and subject == ORPHANS_SUBJECT:
        id = _text_at(arguments, "entry")
    elif declared.kind == "vm_or_trash_entry":
        id = holds[-1] if holds else None
    elif declared.kind == "backup_or_target" and not _text_at(arguments, "request.source"):
        return _named("backup_target", subject)
    return resource_of(kind, subject, result, id)


def _kind_of(declared: Resource, subject: str, result: Json) -> responses.ResourceKind:
    if declared.kind == "backup_or_target":
        return "backup_target" if "backups" in result else "backup"
    if declared.kind == "vm_or_trash_entry":
        return "trash_entry" if subject == ORPHANS_SUBJECT and "id" not in result else "vm"
    return declared.kind


def resource_of(
    kind: str, subject: str, result: Json, id: str | None = None
) -> responses.TaskResource | None:
    """Return what a task makes or works on, as far as its *result* and a known *id* tell."""
    if (declared := traits_of(kind).resource) is None:
        return None
    resource = _kind_of(declared, subject, result)
    if resource in _NAMED_ONLY:
        return _named(resource, subject)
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
    """Return *resource* if it is in the project of *subject*, whose members get the event."""
    return resource if resource and project_of(resource["name"]) == project_of(subject) else None


def created_by(
    kind: str, resource: responses.TaskResource | None, result: Json, *, is_done: bool
) -> list[responses.TaskResource]:
    """Return what a task has made. A failed one may have moved data to the trash."""
    trashed: list[responses.TaskResource] = [
        {"kind": "trash_entry", "id": entry["id"], "name": entry.get("vm") or ORPHANS_SUBJECT}
        for entry in result.get("trash", ())
    ]
    if (declared := traits_of(kind).resource) is None:
        return trashed
    makes = declared.makes
    if declared.kind == "vm_or_trash_entry":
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
