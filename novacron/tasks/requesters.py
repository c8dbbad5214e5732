"""Who has asked for the running call or task: its caller, and the person behind that caller.

Code passes the caller on as a text, such as ``token:ID``. What else the audit log knows of the first
request follows in the context, so that each task and call that derives from it names the same person.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from typing import Final

Requester = dict[str, str]
"""Those of :data:`DETAILS` that are known."""

DETAILS: Final = ("user", "token_name", "token_owner")
"""As in the audit log. ``user`` is the client's claim; a node has looked the others up."""
MAX_DETAIL_CHARS: Final = 100

_NODE_ID: Final = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"
_current: ContextVar[dict[str, Requester] | None] = ContextVar("requester", default=None)


@contextlib.contextmanager
def acting_for(caller: str, details: Mapping[str, object] | None) -> Iterator[None]:
    """Attribute what the block does as *caller* to the person in *details*, which a peer may have sent."""
    given = details or {}
    found = {key: str(given[key])[:MAX_DETAIL_CHARS] for key in DETAILS if given.get(key)}
    active = {_without_relay(caller): found}
    token = _current.set(active)
    try:
        yield
    finally:
        # A loop that the block has started keeps this context, but works for nobody.
        active.clear()
        _current.reset(token)


def requester_of(caller: str) -> Requester:
    """Return the person for whom the running code acts as *caller*; empty for any other caller."""
    return dict((_current.get() or {}).get(_without_relay(caller), {}))


def describe_requester(caller: str, requester: Mapping[str, str]) -> str:
    """Say who *caller* is, in words that follow "started by"."""
    kind, _, name = _without_relay(caller).partition(":")
    if kind == "token":
        # The token is always named, because anyone who has it can claim any user.
        person = requester.get("token_owner") or requester.get("user")
        token = (
            f'token "{requester["token_name"]}"' if "token_name" in requester else f"token {name}"
        )
        return f"{person} with {token}" if person else token
    if kind == "user":
        return name
    if kind in ("", "node", "certificate"):
        return "another node" if re.fullmatch(_NODE_ID, name) else "the node itself"
    return "automatic balancing" if kind == "balancer" else f"{kind} {name}".strip()


def _without_relay(caller: str) -> str:
    """Remove the ids of the nodes that have forwarded the call. A user's name may have an @ too."""
    return re.sub(f"(@{_NODE_ID})+$", "", caller)
