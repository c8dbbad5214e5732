"""Loads the host's stored records. An unreadable record is reported and left untouched."""

from __future__ import annotations

import re
from typing import TypeVar

from pydantic import ValidationError

from novacron.database.host_records import HostRecords
from novacron.files.stored import Stored
from novacron.record import Record

Model = TypeVar("Model", bound=Stored)


class UnreadableRecord(Record):
    """A stored record that is corrupt, or was written by a later release."""

    subject: str  # what the record describes, such as VM, image or task
    body: str
    why: str

    @property
    def id(self) -> str:
        """The record's id, or empty if it cannot be extracted."""
        return self._extract_field("id")

    @property
    def name(self) -> str:
        """The name or id found in the unreadable database record, for messages."""
        return self._extract_field("name") or self.id or "without a name"

    @property
    def notice(self) -> str:
        """The warning that tells the operator why the record is unreadable and what to do."""
        return f"the record of {self.subject} {self.name} cannot be read ({self.why}); it is retained but not used. Run the release that wrote it, or restore vm/state.db from a backup"

    def _extract_field(self, name: str) -> str:
        """Search the corrupt record's text for a JSON string field; empty if not found."""
        found = re.search(rf'"{name}":\s*"([\w.-]{{1,64}})"', self.body)
        return found[1] if found else ""


async def load_records(
    records: HostRecords, kind: str, model: type[Model], subject: str
) -> tuple[list[Model], list[UnreadableRecord]]:
    """Load the records of *kind*; return the valid and the unreadable. Raises DatabaseError."""
    readable, unreadable = [], []
    for body in await records.load(kind):
        try:
            readable.append(model.model_validate_json(body))
        except ValidationError as exc:
            # Without the value, which may be user data with a secret.
            first = exc.errors(include_input=False)[0]
            why = ": ".join(filter(None, (".".join(map(str, first["loc"])), first["msg"])))
            unreadable.append(UnreadableRecord(subject, body, why))
    return readable, unreadable
