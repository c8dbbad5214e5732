"""The running API call's ``If-Match`` or ``If-None-Match``, for the code that checks it atomically.

Whatever writes a record calls :func:`check` inside its compare-and-swap, and whatever builds a
response from a record calls :func:`show`. Both do nothing outside a call about that kind of record.
Whatever creates something without a tag, or never overwrites, calls :func:`check_absent`.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Collection, Iterator
from contextvars import ContextVar
from typing import Any, Literal

import trio

from novacron.errors import AlreadyExistsError, StaleETagError
from novacron.parsing.entity_tags import ANY, is_tag

Kind = Literal[
    "VM",
    "image",
    "network",
    "project",
    "backup schedule",
    "protection",
    "site",
    "source",
    "user",
    "group",
    "identity provider",
    "directory",
    "data network",
]

Created = Kind | Literal["disk", "snapshot", "grant", "pool", "backup target", "alert receiver"]

_current: ContextVar[Condition | None] = ContextVar("condition", default=None)


class Condition:
    """One call's *tags*, none if it is unconditional, and the tag of its response."""

    def __init__(
        self,
        operation: str,
        kind: Kind | None,
        tags: tuple[str, ...],
        tag_of: Callable[[Any], str],
        absent: Created | None = None,
    ) -> None:
        self.absent = absent
        """What the call may only create, because it has ``If-None-Match: *``."""
        self.operation = operation
        self.kind = kind
        self.tags = tags
        self.tag_of = tag_of
        self.is_checked = False
        """Whether the tags were checked, or passed to a task or node that will check them."""
        self.shown: dict[object, object] = {}  # Records by their name, if they have one.
        self.forwarded_tag = ""
        self.owner: trio.lowlevel.Task | None = None

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        self.owner, token = trio.lowlevel.current_task(), _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)
            self.owner = None

    def response_tag(self, name: object) -> str:
        """Return the tag for a response with this *name*, which may be one of several shown."""
        records = [self.shown[name]] if name in self.shown else [*self.shown.values()]
        return self.tag_of(records[-1]) if records else self.forwarded_tag


def _of_this_call() -> Condition | None:
    # What the call starts, such as another VM's waiting task, inherits its context.
    found = _current.get()
    return found if found and found.owner is trio.lowlevel.current_task() else None


def is_conditional(kind: Kind) -> bool:
    """Return whether the call changes a record of *kind* under a condition."""
    if (condition := _of_this_call()) is None:
        return False
    return condition.absent == kind or (condition.kind == kind and bool(condition.tags))


def only_creates(operation: str) -> bool:
    """Return whether the call is *operation*, and has ``If-None-Match: *``."""
    condition = _of_this_call()
    return condition is not None and condition.operation == operation and bool(condition.absent)


def check_absent(kind: Created, *, exists: bool) -> None:
    """Raise AlreadyExistsError if the call may only create the *kind* of thing that *exists*."""
    if exists and (condition := _of_this_call()) is not None and condition.absent == kind:
        raise AlreadyExistsError(
            f"the {kind} already exists",
            why="a request with If-None-Match only creates; this one has changed nothing",
            remedy="choose another name, or read it and change it without that header",
        )


def check(kind: Kind, record: object) -> None:
    """Raise StaleETagError unless the call may replace *record*; None if there is none."""
    check_absent(kind, exists=bool(record))
    condition = _of_this_call()
    if condition is not None and condition.kind == kind and condition.tags:
        require_match(kind, condition.tags, None if record is None else condition.tag_of(record))
        condition.is_checked = True


def show(kind: Kind, record: object) -> None:
    """Note that the response describes *record*, so that its tag is that of the same state."""
    if (condition := _of_this_call()) is not None and condition.kind == kind:
        condition.shown[getattr(record, "name", None)] = record


def take_for_task(holds: Collection[str]) -> tuple[str, ...]:
    """Return the tags that the call's task must find on its VM, once it is its turn."""
    condition = _of_this_call()
    if condition is None or condition.kind != "VM" or condition.is_checked or not holds:
        return ()
    condition.is_checked = True
    return () if ANY in condition.tags else condition.tags


def take_for_peer(operation: str) -> tuple[str, ...]:
    """Return the tags that go with *operation* to another node: none unless it is the call."""
    if (condition := _of_this_call()) is None or condition.operation != operation:
        return ()
    condition.is_checked = True
    return condition.tags


def show_forwarded(tag: object) -> None:
    """Note the tag with which another node has responded."""
    if (condition := _of_this_call()) is not None and is_tag(tag):
        condition.forwarded_tag = str(tag)


def require_match(kind: Kind, tags: Collection[str], current: str | None) -> None:
    """Raise StaleETagError unless *tags* admit the *current* one; None if nothing exists."""
    if current is None:
        raise StaleETagError(
            f"the {kind} does not exist",
            why="a request with If-Match creates nothing",
            remedy="omit If-Match to create it",
        )
    if ANY not in tags and current not in tags:
        raise StaleETagError(
            f"the {kind} has changed since it was read",
            why="its ETag is not among those in If-Match; this request has changed nothing",
            remedy="read it again, and repeat the request with the new ETag if it still applies",
        )
