"""Opens, lists and revokes logins."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from novacron.api.logins.errors import AccountNotFoundError, NoAccessError
from novacron.api.logins.person import describe_login
from novacron.api.logins.records import LOGINS, USERS, Login, User
from novacron.pacing import clock
from novacron.security.access.token_policy import LOGIN_PREFIX, generate_secret, hash_token

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.accounts import Accounts, Changes

MAX_LOGINS_PER_USER: Final = 16
"""Beyond this the user's oldest login ends, so nobody can use up the room of others."""
MAX_PURGED: Final = 50  # Per commit.


class Attempt:
    """A request to log in: where it comes from and, for the audit log, what it has proven."""

    def __init__(self, address: str, origin: str = "") -> None:
        self.address = address
        self.origin = origin  # Of the web page; empty for other programs.
        self.user = ""  # Set once the password is right, or the provider has vouched.
        self.identity: dict[str, str] = {}  # The issuer and subject of a provider's user.


class Ledger:
    def __init__(self, accounts: Accounts, lifetime_seconds: Callable[[], float]) -> None:
        self._accounts = accounts
        self._lifetime_seconds = lifetime_seconds

    def plan_login(
        self, name: str, user: User, attempt: Attempt
    ) -> tuple[responses.LoginResult, Changes]:
        """Return a new login of a proven *user*, and the changes that store it and the user.

        Raises NoAccessError.
        """
        self._check_access(name, user)
        now, (id, secret) = clock.wall(), generate_secret(LOGIN_PREFIX)
        login = Login(
            user=name,
            generation=user.generation,
            hash=hash_token(secret).hex(),
            created_at=now,
            expires_at=now + self._lifetime_seconds(),
            address=attempt.address,
            origin=attempt.origin.lower(),
        )
        own = [key for key, one in self._current().items() if one.user == name]
        displaced = own[: max(0, len(own) + 1 - MAX_LOGINS_PER_USER)]
        changes: Changes = [
            USERS.put(name, user.model_copy(update={"last_login_at": now})),
            LOGINS.put(id, login),
            *map(LOGINS.delete, [*dict.fromkeys([*displaced, *self._ended()])][:MAX_PURGED]),
        ]
        return {"state": "done", "token": secret, "login": describe_login(id, login, id)}, changes

    def _check_access(self, name: str, user: User) -> None:
        if user.disabled:
            raise NoAccessError(
                f"{name} may not log in",
                why="the user is disabled",
                remedy=f"an administrator can run `novacron user edit {name} --enable`",
            )
        if self._accounts.rights(user).allow_anything:
            return
        if user.issuer:
            groups = ", ".join(user.groups)[:500] or "none"
            raise NoAccessError(
                f"{name} has no access",
                why=f"none of the groups that the {user.source} reports has a role (groups: {groups})",
                remedy="an administrator can give a group a role with `novacron group map`",
            )
        raise NoAccessError(
            f"{name} has no access",
            why="the user has no role in the cluster or in a project",
            remedy=f"an administrator can give one with `novacron project grant` or `novacron user edit {name} --role`",
        )

    async def list_logins(self, user: str | None, current: str) -> list[responses.LoginView]:
        """List the valid logins of *user*, or of everybody; *current* is the id of the caller's."""
        await self._accounts.load()
        return [describe_login(id, login, current) for id, login in self._valid(user).items()]

    async def revoke(self, id: str, owner: str | None, current: str) -> responses.LoginView:
        """End a login, provided that it is *owner*'s; None stands for anybody."""
        await self._accounts.load()
        login = self._valid(owner).get(id)
        if login is None:
            raise AccountNotFoundError(
                f"login {id} not found",
                remedy="list the logins with `novacron logins`",
                missing="login",
            )
        await self._accounts.commit([], [LOGINS.delete(id)])
        return describe_login(id, login, current)

    def _valid(self, user: str | None) -> dict[str, Login]:
        """Return the logins of *user*, or of everybody, that the nodes accept."""
        logins = {id: one for id, one in self._current().items() if user in (None, one.user)}
        users, names = self._accounts.view(USERS), {one.user for one in logins.values()}
        allowed = {name for name in names if self._accounts.rights(users[name]).allow_anything}
        return {id: one for id, one in logins.items() if one.user in allowed}

    def _current(self) -> dict[str, Login]:
        """Return the unexpired logins of their users' current generations, by id, oldest first."""
        users, now = self._accounts.view(USERS), clock.wall()
        logins = sorted(self._accounts.view(LOGINS).items(), key=lambda item: item[1].created_at)
        return {
            id: login
            for id, login in logins
            if now < login.expires_at
            and login.user in users
            and users[login.user].generation == login.generation
        }

    def _ended(self) -> set[str]:
        return self._accounts.view(LOGINS).keys() - self._current().keys()
