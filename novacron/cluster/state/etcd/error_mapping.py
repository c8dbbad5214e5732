"""Maps etcd's errors to ours by their text, as one gRPC code can be transient or permanent."""

from __future__ import annotations

from typing import Any, Final

from novacron.cluster.state.errors import (
    StateCompactedError,
    StateError,
    StateFullError,
    StateInvalidError,
    StateUnavailableError,
    StateUnknownError,
    VoterError,
    VoterRefusedError,
)

STALE_AUTH_ERRORS: Final = (
    "invalid auth token",
    # A JWT after any user or role change; the second form is from early 3.4 and 3.5 releases.
    "revision of auth store is old",
    "revision in header is old",
)
"""Errors that re-authenticating resolves."""

_ERRORS_BY_MESSAGE: Final[tuple[tuple[str, type[StateError], str], ...]] = (
    (
        "database space exceeded",
        StateFullError,
        "check `novacron cluster status` to see whether the node is reclaiming space",
    ),
    ("has been compacted", StateCompactedError, "list again and watch from there"),
    ("future revision", StateCompactedError, "list again and watch from there"),
    ("request is too large", StateInvalidError, "store a smaller value"),
    ("larger than max", StateInvalidError, "store a smaller value"),
    ("too many operations", StateInvalidError, "change fewer keys per commit"),
    # Membership changes.
    ("unhealthy cluster", VoterRefusedError, "retry in a few seconds"),
    ("can only promote a learner member", VoterRefusedError, "retry in a few seconds"),
    ("re-configuration failed", VoterRefusedError, "bring the other voters back first"),
    ("too many learner", VoterRefusedError, "wait for the current learner to catch up"),
    ("member not found", VoterRefusedError, "check the voters: novacron cluster status"),
    ("already exists", VoterRefusedError, "check the voters: novacron cluster status"),
    ("Peer URLs already exists", VoterRefusedError, "check the voters: novacron cluster status"),
    ("permission denied", VoterError, "grant the etcd user access to the keys"),
    ("authentication failed", VoterError, "check dwcp.ass.user and dwcp.ass.password"),
    ("user name is empty", VoterError, "set dwcp.ass.user and dwcp.ass.password"),
    # Rejected without effect, so a retry on any member is safe.
    ("no leader", StateUnavailableError, ""),
    ("not supported for learner", StateUnavailableError, ""),
    ("too many requests", StateUnavailableError, ""),
    *((part, StateUnavailableError, "") for part in STALE_AUTH_ERRORS),
)


def map_etcd_error(member: str, status: int, response: dict[str, Any]) -> StateError:
    """Convert an etcd error response to a StateError; unknown ones leave the outcome unknown."""
    text = str(response.get("error") or response.get("message") or f"HTTP status {status}")
    for part, kind, remedy in _ERRORS_BY_MESSAGE:
        if part in text:
            return kind(member, why=text, remedy=remedy)
    return StateUnknownError(member, why=text)
