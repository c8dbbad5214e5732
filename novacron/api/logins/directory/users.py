"""The user of the cluster that a person of the directory is."""

from __future__ import annotations

import hashlib

from novacron.api.logins.accounts import Accounts, new_generation, without_logins
from novacron.api.logins.claims import MAX_GROUPS_PER_USER, is_group_name, plain_name
from novacron.api.logins.directory.reader import Membership, Person, fold
from novacron.api.logins.errors import AccountConflictError, NoAccessError
from novacron.api.logins.namesakes import MAX_STEM_CHARS
from novacron.api.logins.records import DIRECTORY_ISSUER, GROUPS, USERS, DirectoryState, User
from novacron.pacing import clock


def known_users(accounts: Accounts) -> dict[str, User]:
    return {name: one for name, one in accounts.view(USERS).items() if one.source == "directory"}


def name_for(accounts: Accounts, person: Person) -> str:
    """Return the name that the person has in the cluster, or a free one."""
    for name, user in known_users(accounts).items():
        if user.subject == person.id:
            return name
    name = plain_name(person.name)
    if name and name not in accounts.view(USERS):
        return name
    return f"{name[:MAX_STEM_CHARS] or 'user'}-{hashlib.sha256(person.id.encode()).hexdigest()[:8]}"


def arriving(
    accounts: Accounts, name: str, known: User | None, person: Person, groups: Membership
) -> User:
    """Return the record of a person who logs in, given the one that has their *name*."""
    if person.state != "active":
        raise NoAccessError(
            f"{name} may not log in",
            why=f"the account is {person.state} in the directory",
            remedy="ask an administrator of the directory",
        )
    if known is None:
        accounts.check_room_for_user()
        known = User(
            created_at=clock.wall(),
            generation=new_generation(),
            issuer=DIRECTORY_ISSUER,
            subject=person.id,
        )
    if (known.issuer, known.subject) != (DIRECTORY_ISSUER, person.id):
        raise AccountConflictError(
            f"the name {name} belongs to another user",
            remedy="log in again; if that fails too, an administrator must remove that user",
        )
    return updated(accounts, known, "active", groups)


def updated(accounts: Accounts, user: User, state: DirectoryState, groups: Membership) -> User:
    """Return *user* as the directory now has them. Without groups, they have no rights."""
    kept = _groups_to_store(accounts, user, groups) if state == "active" else ()
    if (state, kept) == (user.directory_state, user.groups):
        return user
    after = user.model_copy(update={"groups": kept, "in_directory": state})
    # Logins end with the last role, and must not work again with the next one.
    keeps_logins = all(accounts.rights(one).allow_anything for one in (user, after))
    return after if keeps_logins else without_logins(after)


def _groups_to_store(accounts: Accounts, user: User, groups: Membership) -> tuple[str, ...]:
    """Spell them as ``group map`` did, since a directory ignores letter case; those come first."""
    folded = {fold(name): name for name in sorted(groups.names) if is_group_name(name)}
    names = sorted(group.name for group in accounts.view(GROUPS).values())
    # Whoever creates a second group of a mapped name neither gains its role nor ends it for others.
    shared = set(map(fold, groups.shared))
    mapped = [
        name
        for name in names
        if fold(name) in folded or (fold(name) in shared and name in user.groups)
    ]
    for name in mapped:
        folded.pop(fold(name), None)
    return tuple(sorted([*mapped, *folded.values()][:MAX_GROUPS_PER_USER]))
