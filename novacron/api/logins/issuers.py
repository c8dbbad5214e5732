"""What a new issuer does to the users of the former ones.

A user is an issuer and a subject. One who is *carried over* is the person with the same subject at
the new issuer. A disabled one keeps that person out in any case. Such a record is therefore *moved*
even if it is not carried over: voters of release b6d326f0 look only at the current issuer's users.

Until its next login, a moved record has two more fields, which those voters keep and ignore.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from novacron.api.logins.accounts import without_logins
from novacron.api.logins.errors import NoAccessError
from novacron.api.logins.namesakes import MAX_STEM_CHARS, stem_of
from novacron.api.logins.records import User
from novacron.record import Record

_FORMER: Final = "former_issuer"
_CARRIED: Final = "carried_over"

Users = Mapping[str, User]


def issuer_of(user: User) -> str:
    """Return the issuer whose subject may log in as *user*."""
    extra = user.model_extra or {}
    return user.issuer if extra.get(_CARRIED) else extra.get(_FORMER) or user.issuer


def name_of(users: Users, issuer: str, subject: str) -> str | None:
    """Return the name of the user with this identity, if there is one."""
    for name, user in users.items():
        if user.subject == subject and issuer_of(user) == issuer:
            return name
    return None


def settled(user: User) -> User:
    """Return *user* as their login leaves them: at their own issuer, and no longer moved."""
    fields = user.model_dump(exclude={_FORMER, _CARRIED})
    return User.model_validate(fields | {"issuer": issuer_of(user)})


def check_not_disabled(
    users: Users, issuer: str, subject: str, names: Iterable[str], *, pairwise: bool
) -> None:
    """Raise NoAccessError if this person may be a user who was disabled under another identity.

    *names* are those that the person claims. They count for someone who is no user yet, and only
    to keep them out. With *pairwise* subjects, a new client changes them like a new issuer.
    """
    own = name_of(users, issuer, subject)
    if own is not None and users[own].disabled:
        return  # The usual refusal names this very user.
    claimed = set() if own is not None else set(names)
    for name, user in users.items():
        if not user.disabled or user.source != "provider":
            continue
        is_former = user.issuer != issuer or _FORMER in (user.model_extra or {})
        if user.subject == subject:
            shared = "subject"
        elif (is_former or pairwise) and _is_named(name, claimed):
            shared = "name"
        else:
            continue
        raise NoAccessError(
            f"{name} may not log in",
            why=f"the user is disabled, and this person has the same {shared}",
            remedy=f"an administrator can run `novacron user edit {name} --enable` or, if that was somebody else, `novacron user remove {name}`",
        )


def _is_named(user: str, claimed: set[str]) -> bool:
    """Return whether the name *user* came from one of *claimed*, perhaps with a suffix."""
    return user in claimed or stem_of(user) in {name[:MAX_STEM_CHARS] for name in claimed}


class Moves(Record):
    """The records to change for an issuer, by the names of their users."""

    disabled: list[str]
    """Not carried over, but moved or disabled so that every voter keeps the person out."""
    carried: list[str]
    taken: list[str]
    """Cannot be carried over, since the subject is already another user of the new issuer."""


def plan_moves(users: Users, issuer: str, carry_from: str) -> Moves:
    """Plan for the provider *issuer*; the users of *carry_from*, if given, are carried over."""
    moves = Moves([], [], [])
    people = {name: user for name, user in sorted(users.items()) if user.source == "provider"}
    present = {user.subject for user in people.values() if issuer_of(user) == issuer}
    for name, user in people.items():
        if is_same_issuer(issuer_of(user), carry_from) and issuer_of(user) != issuer:
            (moves.taken if user.subject in present else moves.carried).append(name)
            present.add(user.subject)
    carried, taken = set(moves.carried), set(moves.taken)
    barred = {user.subject for user in people.values() if user.disabled}
    seen = {name for name, user in people.items() if issuer in (user.issuer, issuer_of(user))}
    covered = {people[name].subject for name in seen | carried}
    for name, user in people.items():
        # One whose new user is disabled must stay out once that is removed to carry them over.
        if name in seen or name in carried or name in taken:
            if user.subject in barred and not user.disabled:
                moves.disabled.append(name)
        elif user.disabled and user.subject not in covered:
            moves.disabled.append(name)
            covered.add(user.subject)
    # One who was moved away and now returns to their own issuer.
    returning = (name for name in sorted(seen) if people[name].issuer != issuer)
    moves.disabled.extend(name for name in returning if people[name].disabled)
    return moves


def moved(user: User, issuer: str, *, carry: bool, disable: bool) -> User:
    """Return *user* at *issuer*, without their logins."""
    own = issuer_of(user)
    fields: dict[str, object] = {"issuer": issuer, "disabled": user.disabled or disable}
    if own == issuer:
        user = settled(user)
    else:
        # Without groups, a user who is merely moved has no rights even if they are enabled.
        fields |= {_FORMER: own, _CARRIED: carry, "groups": user.groups if carry else ()}
    return without_logins(user).model_copy(update=fields)


def former_users(users: Users, issuer: str) -> dict[str, list[str]]:
    """Return the names of the users of each other issuer; that with the latest login first."""
    found: dict[str, list[str]] = {}
    for name, user in sorted(users.items(), key=lambda item: -(item[1].last_login_at or 0)):
        if user.source == "provider" and issuer_of(user) != issuer:
            found.setdefault(issuer_of(user), []).append(name)
    return found


def is_same_issuer(one: str, other: str) -> bool:
    return one.rstrip("/") == other.rstrip("/")
