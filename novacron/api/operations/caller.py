"""The caller of an operation, as its handler sees it."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from novacron.api.errors import ForbiddenError

if TYPE_CHECKING:
    from novacron.security import Principal


class Caller:
    """An authenticated principal, and how its call arrived."""

    __slots__ = ("here", "principal", "private", "target", "via")

    def __init__(self, principal: Principal, *, private: bool = True, via: str = "") -> None:
        self.principal = principal
        self.via = via
        """Id of the node that forwarded the call. Only that node has authenticated the caller."""
        self.here = bool(via)
        """Whether the caller means this very node, rather than whichever is best."""
        self.private = private
        """Whether the connection is encrypted."""
        self.target = ""
        """The target for the audit log, where the path does not say it."""

    def __str__(self) -> str:
        """As tasks and the audit log keep it."""
        name = f"{self.principal.kind}:{self.principal.name}"
        return f"{name}@{self.via}" if self.via else name

    def allow(self, action: str, resources: Collection[str], doing: str) -> None:
        """Return if the caller may do *action* to all of *resources*. By role it may: that was decided
        before the call was read.

        *doing* names the call in the error.

        Raises:
          ForbiddenError: it may not; says which rule decided. The denial is put on record.
        """
        from novacron.security.access.policy import decide

        decision = decide(self.principal, action, resources)
        if not decision.allowed:
            raise ForbiddenError(
                f"{doing} is not allowed", why=decision.why, remedy=decision.remedy
            )
