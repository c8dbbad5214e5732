"""What the audit log says of a change beyond its path, which has names only as they were typed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.api.projects.fields import kinds_of
from novacron.orchestration.backups.core import may_be_backup_id
from novacron.parsing.project_names import name_beside, short_name
from novacron.security.access.policy import RULES
from novacron.tasks.references import MIN_ID_PREFIX_LENGTH, as_name, may_be_id

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Access, Services
    from novacron.tasks.queue import Tasks

MAX_LISTED_VMS: Final = 100
"""A record whose details are too large loses all of them."""
_WITH_SETTINGS: Final = ("project.create", "project.edit")
"""The actions whose values are recorded. Others may have secrets, as in a kernel's command line."""
_SOURCE_FIELDS: Final = {
    "source.add": {"name", "kind"},
    "source.edit": set(),
    "source.import": {"vms", "tag", "live", "trial", "power_off"},
}
"""What is recorded of these. Not an address: one that is refused may have a password in it."""


def note_request(caller: Caller, action: str, access: Access, request: BaseModel) -> None:
    """Note what a *request* with full names asks for. What a lookup has noted stays."""
    if not RULES[action].changes:
        return
    facts = caller.facts
    for field, kind in kinds_of(access.fields).items():
        if not kind or not (value := getattr(request, field, None)):
            continue
        if field == "vms":
            facts.setdefault("vms", [as_name(one) for one in value[:MAX_LISTED_VMS]])
            facts["vm_count"] = len(value)
        elif kind in ("new", "name", "vm", "own-image"):
            if kind == "new" or field in ("network", "schedule") or not _looks_like_id(value):
                facts.setdefault("name", as_name(value))
        elif kind in ("backup", "one-backup"):
            facts["backup"] = as_name(value)
        elif kind == "project":
            facts["project"] = value
        elif kind == "new-beside" and "name" in facts:
            facts["new_name"] = name_beside(facts["name"], value)
    if action in _WITH_SETTINGS:
        settings = request.model_dump(mode="json", exclude_none=True)
        facts["name"] = settings.pop("project", None) or settings.pop("name")
        facts["settings"] = settings
    elif action in _SOURCE_FIELDS:
        shown = request.model_dump(mode="json", include=_SOURCE_FIELDS[action])
        facts |= {field: value for field, value in shown.items() if value}
        if names := shown.get("vms"):
            facts["vms"], facts["vm_count"] = names[:MAX_LISTED_VMS], len(names)
        if action == "source.edit":
            facts["fields"] = sorted(request.model_dump(exclude_defaults=True).keys() - {"source"})
    elif action == "vm.files":
        for field in ("target", "snapshot", "site_copy", "volume", "path", "format"):
            if text := getattr(request, field, None):
                facts[field] = text
    elif action in ("vm.edit", "network.edit"):
        given = request.model_dump(exclude_unset=True, exclude_none=True).keys()
        if subject := given & {"vm", "network"}:
            facts["fields"] = sorted(given - subject)


def note_response(
    services: Services, caller: Caller, action: str, response: Mapping[str, Any]
) -> None:
    """Note the task that a change has started, in which it may still fail."""
    if not RULES[action].changes:
        return
    facts = caller.facts
    if "refusal" in response:  # A plan, which has none of the change's fields.
        return
    if action == "image.delete":
        facts["id"] = response["deleted"]
    if action in ("source.scan", "source.add", "source.edit"):
        facts |= {field: response[field] for field in ("host", "port", "fingerprint")}
    task = response if action == "task.cancel" else response.get("task")
    if not isinstance(task, Mapping):
        return
    facts["task"], subject = task["id"], task["subject"]
    if _is_name_of_result(action, subject, facts):
        facts["name"] = subject
    if services.orchestration is not None:
        _note_new_vm(services.orchestration.host.tasks, task["id"], facts)


def _note_new_vm(tasks: Tasks, task_id: str, facts: dict[str, Any]) -> None:
    for task in tasks.matching(task_id):
        for audited in tasks.matching(tasks.class_of(task).audited_task(task)):
            for fact, value in tasks.class_of(audited).audit_facts(audited).items():
                facts[fact] = value[:MAX_LISTED_VMS] if isinstance(value, list) else value


def _is_name_of_result(action: str, subject: str, facts: Mapping[str, Any]) -> bool:
    """Until an archive or a backup is read, a task's *subject* may be a label or an id."""
    if " " in subject:
        return False
    if action == "backup.restore":
        name = short_name(subject)
        return name != short_name(facts.get("backup", subject)) or not may_be_backup_id(name)
    return action == "vm.recover" or (action == "image.import" and not _looks_like_id(subject))


def _looks_like_id(reference: str) -> bool:
    text = short_name(reference)
    return len(text) >= MIN_ID_PREFIX_LENGTH and may_be_id(text)
