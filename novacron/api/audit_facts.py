"""What the audit log says of a change beyond its path, which has names only as they were typed."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from novacron.api.projects.fields import kinds_of
from novacron.parsing.project_names import name_beside, short_name
from novacron.security.access.policy import RULES
from novacron.tasks.references import MIN_ID_PREFIX_LENGTH, as_name, may_be_id

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.api.operations.caller import Caller
    from novacron.api.operations.operation import Access, Services

MAX_LISTED_VMS: Final = 100
"""A record whose details are too large loses all of them."""
_WITH_SETTINGS: Final = ("project.create", "project.edit")
"""The actions whose values are recorded. Others may have secrets, as in a kernel's command line."""
_ID_HELD_FIRST: Final = {
    "vm.create": "id",
    "vm.import": "id",
    "vm.import.foreign": "id",
    "vm.recover": "id",
    "backup.restore": "id",
    "vm.clone": "new_id",
    "replica.clone": "new_id",
}
"""The kinds of task that bring a VM to their node, and the fact that gets its id."""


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
    if action == "image.delete":
        facts["id"] = response["deleted"]
    task = response if action == "task.cancel" else response.get("task")
    if not isinstance(task, Mapping):
        return
    facts["task"], kind, subject = task["id"], task["kind"], task["subject"]
    # Until an archive or a backup is read, its task may have a label in place of a name.
    is_new = short_name(subject) != short_name(str(facts.get("backup", subject)))
    is_certain = action == "vm.recover" or is_new or not _looks_like_id(subject)
    is_named = " " not in subject and is_certain
    if is_named and action in ("vm.recover", "backup.restore", "image.import"):
        facts["name"] = subject
    if (fact := _ID_HELD_FIRST.get(kind)) and services.orchestration is not None:
        for local in services.orchestration.host.tasks.matching(task["id"]):
            if local.holds:
                facts[fact] = local.holds[0]


def _looks_like_id(reference: str) -> bool:
    text = short_name(reference)
    return len(text) >= MIN_ID_PREFIX_LENGTH and may_be_id(text)
