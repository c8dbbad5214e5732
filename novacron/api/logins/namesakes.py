"""Finds the users who may be one person, as after a change of the provider's issuer or client.

The newer user's name then has a suffix, so an administrator is likely to name the wrong one.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from novacron.api.logins.records import User

MAX_STEM_CHARS: Final = 55
"""Of the name that precedes a suffix."""


def stem_of(name: str) -> str | None:
    """Return what precedes the suffix that a name gets if it is taken; None without a suffix."""
    suffixed = re.fullmatch(r"(.+)-[0-9a-f]{8}", name)
    return suffixed[1] if suffixed else None


def with_same_subject(users: Mapping[str, User], name: str, user: User) -> list[str]:
    """Return the other users who are refused at a login while *user* is disabled."""
    return sorted(
        other
        for other, one in users.items()
        if other != name and user.source == one.source == "provider" and one.subject == user.subject
    )


def namesakes(users: Mapping[str, User], name: str, user: User) -> list[str]:
    """Return the other users with the same subject, or with the same name but for a suffix."""

    def claimed(name: str, user: User) -> tuple[str, bool]:
        stem = stem_of(name) if user.issuer else None
        return stem or name[:MAX_STEM_CHARS], stem is not None

    own, has_suffix = claimed(name, user)
    found = set(with_same_subject(users, name, user))
    for other, one in users.items():
        theirs, is_suffixed = claimed(other, one)
        if other != name and theirs == own and (has_suffix or is_suffixed):
            found.add(other)
    return sorted(found)
