"""The caller of an operation, as its handler sees it."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from novacron.api.errors import ForbiddenError
from novacron.security.access.policy import decide
from novacron.security.access.scope import ProjectScope
from novacron.security.access.wording import refusal

if TYPE_CHECKING:
    from novacron.api.lists.page import WantedPage
    from novacron.api.logins.person import Person
    from novacron.errors import NovaCronError
    from novacron.security import Principal
    from novacron.security.access.policy import Decision


class Caller:
    """An authenticated principal, and how its call arrived."""

    __slots__ = (
        "_scope",
        "credential",
        "etag",
        "facts",
        "here",
        "if_match",
        "if_none_match",
        "page",
        "person",
        "principal",
        "private",
        "refusal",
        "source",
        "takes_json_text",
        "target",
        "via",
    )

    def __init__(self, principal: Principal, *, private: bool = True, via: str = "") -> None:
        self.principal = principal
        self.via = via
        """Id of the node that forwarded the call. Only that node has authenticated the caller."""
        self.here = bool(via)
        """Whether the caller addressed this specific node, rather than any suitable one."""
        self.private = private  # Whether the connection is encrypted.
        self.target = ""  # The audit target, if the path does not identify it.
        self.facts: dict[str, Any] = {}  # Further details for the audit record of the outcome.
        self.refusal: dict[str, str] | None = None  # See note_refusal.
        self.takes_json_text = False  # Whether a response may have a field as JsonText.
        self.if_match: tuple[str, ...] = ()  # The tags of that header, without quotes.
        self.if_none_match = False  # Whether the change may only create.
        self.etag = ""  # Of the resource in the response.
        self.page: WantedPage | None = None  # Lets a handler skip what a paged list will drop.
        # The gate sets these three; a forwarded call has none of them.
        self.person: Person | None = None
        self.credential = ""  # The secret of the token or login, for a voter to check.
        self.source = ""  # The client's address.
        self._scope: ProjectScope | None = None

    @property
    def scope(self) -> ProjectScope:
        """The projects of the call, for handlers that leave others out before they cost time."""
        if self._scope is None:
            self._scope = ProjectScope.of(self.principal)
        return self._scope

    @scope.setter
    def scope(self, scope: ProjectScope) -> None:
        self._scope = scope

    def __str__(self) -> str:
        """Format the caller as recorded in tasks and the audit log."""
        name = f"{self.principal.kind}:{self.principal.name}"
        return f"{name}@{self.via}" if self.via else name

    def note_subject(self, name: str, id: str) -> None:
        """Have the audit log say which VM or image the call has turned out to mean."""
        self.facts.update(name=name, id=id)

    def note_refusal(self, error: NovaCronError, **details: str) -> None:
        """Have the gate audit the call as refused by *error*, whatever its status."""
        why = f"{error.what}: {error.why}" if error.why else error.what
        self.refusal = {"reason": error.code, "why": why[:300], **details}

    def authorize(self, action: str, resources: Collection[str], doing: str = "") -> None:
        """Raise ForbiddenError unless the caller may perform *action* on all *resources*.

        The role was checked earlier. *doing* names the call more exactly than its action does. A denial is audited.
        """
        decision = decide(self.principal, action, resources)
        if not decision.allowed:
            error = refusal_error(self.principal, decision)
            if doing:
                raise ForbiddenError(f"{doing} is not allowed", why=error.why, remedy=error.remedy)
            raise error


def refusal_error(principal: Principal, decision: Decision, operation: str = "") -> ForbiddenError:
    """Return the error for a *decision* that refuses *principal* the named *operation*."""
    what, why, remedy = refusal(principal, decision, operation)
    return ForbiddenError(what, why=why, remedy=remedy)
