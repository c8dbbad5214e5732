"""Maps etcd's refusals to the errors of this package.

Its gateway gives gRPC's code and a sentence; the same code stands for what passes by itself and for what a
person has to mend, so the sentence decides.
"""

from __future__ import annotations

from typing import Any, Final

from novacron.cluster.state.errors import (
    StateAwayError,
    StateCompactedError,
    StateError,
    StateFullError,
    StateInvalidError,
    StateUnknownError,
    VoterError,
    VoterRefusedError,
)

STALE_LOGIN: Final = (
    "invalid auth token",
    # A JWT after a change to any user or role; the second is how early releases of 3.4 and 3.5 say it.
    "revision of auth store is old",
    "revision in header is old",
)
"""Refusals that a new login cures."""

_KINDS: Final[tuple[tuple[str, type[StateError], str], ...]] = (
    (
        "database space exceeded",
        StateFullError,
        "`novacron cluster status` says whether the node is making room",
    ),
    ("has been compacted", StateCompactedError, "list anew, and watch from there"),
    ("future revision", StateCompactedError, "list anew, and watch from there"),
    ("request is too large", StateInvalidError, "store less under one key"),
    ("larger than max", StateInvalidError, "store less under one key"),
    ("too many operations", StateInvalidError, "change less at once"),
    # Of changes to who votes.
    ("unhealthy cluster", VoterRefusedError, "try again in some seconds"),
    ("can only promote a learner member", VoterRefusedError, "try again in some seconds"),
    ("re-configuration failed", VoterRefusedError, "have the other voters back first"),
    ("too many learner", VoterRefusedError, "wait for the one that is catching up"),
    ("member not found", VoterRefusedError, "look who votes: novacron cluster status"),
    ("already exists", VoterRefusedError, "look who votes: novacron cluster status"),
    ("Peer URLs already exists", VoterRefusedError, "look who votes: novacron cluster status"),
    ("permission denied", VoterError, "give the user of etcd the right to it"),
    ("authentication failed", VoterError, "see dwcp.ass.user and dwcp.ass.password"),
    ("user name is empty", VoterError, "set dwcp.ass.user and dwcp.ass.password"),
    # Refused before anything was done; another member may do it, or this one later.
    ("no leader", StateAwayError, ""),
    ("not supported for learner", StateAwayError, ""),
    ("too many requests", StateAwayError, ""),
    *((part, StateAwayError, "") for part in STALE_LOGIN),
)


def failure(member: str, status: int, answer: dict[str, Any]) -> StateError:
    """The error that *answer* stands for; one that nobody has foreseen counts as not answered."""
    text = str(answer.get("error") or answer.get("message") or f"HTTP status {status}")
    for part, kind, remedy in _KINDS:
        if part in text:
            return kind(member, why=text, remedy=remedy)
    return StateUnknownError(member, why=text)
