"""Refuses a change to a source of logins after which no person could administer the cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from novacron.api.logins.accounts import QUORUM_TIMEOUT_SECONDS, Accounts, quorum_needed
from novacron.api.logins.errors import LastAdministratorError
from novacron.api.logins.records import CREDENTIALS, USERS, User
from novacron.security.access.roles import Role

_MAX_NAMES_SHOWN: Final = 10


async def check_an_administrator_stays(
    accounts: Accounts, change: str, loses_role: Callable[[str, User], bool]
) -> None:
    """Raise LastAdministratorError if there are administrators, and each of them *loses_role*.

    *change* completes "cannot", as in "remove the identity provider".
    """
    collections = await accounts.writable()
    with quorum_needed():
        users = await collections.read_all(USERS, within=QUORUM_TIMEOUT_SECONDS)
    administrators = {
        name: user
        for name, user in sorted(users.items())
        # A local user whom a restore has left without a password cannot log in.
        if accounts.rights(user).role is Role.ADMIN
        and (user.issuer or name in accounts.view(CREDENTIALS))
    }
    if administrators and all(loses_role(*item) for item in administrators.items()):
        names = [*administrators][:_MAX_NAMES_SHOWN]
        more = ", ..." if len(administrators) > len(names) else ""
        raise LastAdministratorError(
            f"cannot {change}",
            why=f"that would lock out every administrator: {', '.join(names)}{more}",
            remedy="first add a local one with `novacron user add USER --role admin`, or confirm with --yes (in the API: force)",
        )
