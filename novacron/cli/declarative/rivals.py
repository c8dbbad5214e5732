"""Tells when another run has made the same change first, so that a new plan finds the rest. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from novacron.cli.client_errors import ResourceMissingError
from novacron.cli.declarative.changes import Change
from novacron.errors import NovaCronError

PAUSE_SECONDS: Final = 0.5
MAX_SAME_ERRORS: Final = 4
"""A name may be reserved for a moment before its VM is listed. One that stays so is no race."""
# Every conflict has the same code, also in the earlier releases that may have raised it.
_IS_DONE_ALREADY: Final = re.compile(
    r"already (exists|has a (disk|NIC))|someone else has changed it|is being (created|deleted)"
)


class Rivals:
    def __init__(self) -> None:
        self._errors: Counter[str] = Counter()
        self.made: list[Change] = []

    def may_explain(self, error: BaseException, failed: Change | None = None) -> bool:
        """Return whether to plan again after *error*, from planning or from the change *failed*."""
        if not isinstance(error, NovaCronError):
            return False
        is_gone = (
            failed is not None and failed.deletions and isinstance(error, ResourceMissingError)
        )
        if not (is_gone or _IS_DONE_ALREADY.search(f"{error.what}: {error.why}")):
            return False
        self._errors[error.what + error.why] += 1
        return self._errors[error.what + error.why] < MAX_SAME_ERRORS

    def keep(self, changes: Sequence[Change]) -> None:
        """Remember what this run has changed under a plan that it gives up."""
        self.made = [one for one in self.with_earlier(changes) if one.begun or one.done]

    def with_earlier(self, changes: Sequence[Change]) -> list[Change]:
        """Return the last plan's *changes*, in which this run's earlier ones still count as its own."""
        found = {one.title: one for one in changes}
        for earlier in self.made:
            later = found.get(earlier.title)
            earlier.done = later is None or later.action == "none" or later.done
            earlier.refused = later.refused if later else []
            found[earlier.title] = earlier
        return [*found.values()]
