"""What the ETag of each kind of cluster record covers.

A new field of a record counts unless it is excluded here. A field at its default does not, so that
nodes of different releases agree.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from novacron.parsing.entity_tags import tag_of

if TYPE_CHECKING:
    from pydantic import BaseModel

    from novacron.tasks.conditions import Kind


def _without(*excluded: str) -> Callable[[BaseModel], object]:
    def configuration(record: BaseModel) -> object:
        fields = record.model_dump(mode="json", exclude=set(excluded), exclude_defaults=True)
        if isinstance(vms := fields.get("vms"), dict):
            fields["vms"] = sorted(vms)  # Their ids: the names follow a VM's rename.
        return fields

    return configuration


_CONFIGURATIONS: Final[dict[Kind, Callable[[Any], object]]] = {
    # An image never changes, but its name may be given to other content.
    "image": lambda image: image.sha256,
    "network": _without("encryption_why"),
    "project": _without(),
    "backup schedule": _without("resumed_at", "verify_since"),
    "protection": _without(),
    "site": _without("trust", "token_hash"),  # The partner updates its CAs and revocations.
    "source": _without(),  # Its secrets are sealed.
    # The password is in another record. A new one shows in the random `generation`.
    "user": _without("last_login_at", "groups", "in_directory"),
    "group": _without(),
    "identity provider": _without(),  # Its secrets are sealed.
    "directory": _without(),
    "data network": str,
}


def record_tag(kind: Kind, record: object) -> str:
    return tag_of([kind, _CONFIGURATIONS[kind](record)])
