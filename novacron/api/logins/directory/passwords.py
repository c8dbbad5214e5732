"""Has the directory check a person's password. The throttle and the second factor are ``local``'s."""

from __future__ import annotations

import contextlib
import logging
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins.accounts import Accounts, existing
from novacron.api.logins.directory import users
from novacron.api.logins.directory.connection import is_sendable
from novacron.api.logins.directory.lockout import Failures, Lockout, Policy
from novacron.api.logins.directory.reader import Membership, Person, Reader
from novacron.api.logins.directory.servers import Servers
from novacron.api.logins.errors import (
    DirectoryUnavailableError,
    LoginThrottledError,
    NoAccessError,
)
from novacron.api.logins.lanes import Lanes
from novacron.api.logins.local import (
    LocalUsers,
    NewCredentials,
    OutsidePassword,
    Proof,
    directory_password_error,
    wrong_password_error,
)
from novacron.api.logins.records import USERS, User
from novacron.pacing import clock
from novacron.pacing.rates import Buckets, address_key

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins import person as logged_in
    from novacron.api.logins.ledger import Attempt
    from novacron.api.logins.throttle import Standing

log = logging.getLogger("novacron.api")

LOGIN_SECONDS: Final = 20.0
"""Less than a node waits for the voter."""
AT_A_TIME: Final = (16, 32)
PER_ADDRESS: Final = (2, 16)
"""The logins that ask the directory at a time, and those that may wait."""
LOOKUPS_PER_ADDRESS: Final = (60, 0.5)
"""The free ones, and the seconds until one more. A name is looked up before its throttle is known."""
_MUST_CHANGE: Final = re.compile(r"\bdata (532|773)\b")
"""Active Directory says this only to someone who has given the right password."""


class DirectoryPasswords:
    def __init__(self, accounts: Accounts, local: LocalUsers, failed: set[str]) -> None:
        self._accounts, self._local, self._failed = accounts, local, failed
        self._lockout = Lockout()
        self._all = Lanes(*AT_A_TIME, "calls to the directory")
        self._addresses = Lanes(*PER_ADDRESS, "calls from the same address")
        self._lookups = Buckets(1 / LOOKUPS_PER_ADDRESS[1], LOOKUPS_PER_ADDRESS[0])
        self._warnings = Buckets(1 / 60, 1)

    async def log_in(
        self, typed: str, proof: Proof, attempt: Attempt, new_password: str | None = None
    ) -> responses.LoginResult:
        """Like :meth:`LocalUsers.log_in`, and raises DirectoryUnavailableError."""
        if new_password is not None:
            raise directory_password_error("a person from the directory")
        async with self._check(lambda reader: reader.find(typed), typed, proof, attempt) as check:
            return await self._local.log_in(check.name, proof, attempt, outside=check)

    async def change_own(
        self, person: logged_in.Person, proof: Proof, attempt: Attempt, new: NewCredentials
    ) -> list[str]:
        """Like :meth:`LocalUsers.change_own`, for the second factor and the recovery codes."""
        if new.password is not None:
            raise directory_password_error(person.name)
        id = existing(person.name, self._accounts.view(USERS).get(person.name)).subject

        async def find(reader: Reader) -> list[Person]:
            return list((await reader.by_id([id])).values())

        async with self._check(find, person.name, proof, attempt) as check:
            return await self._local.change_own(person, proof, attempt, new, outside=check)

    @contextlib.asynccontextmanager
    async def _check(
        self,
        find: Callable[[Reader], Awaitable[list[Person]]],
        typed: str,
        proof: Proof,
        attempt: Attempt,
    ) -> AsyncIterator[_Check]:
        async def ask(reader: Reader) -> tuple[list[Person], Policy]:
            if not (found := await find(reader)):
                await reader.check_shows_people()
            return found, await reader.lockout_policy()

        settings, address = self._accounts.directory, address_key(attempt.address)
        if settings is None or not is_sendable(proof.password):
            raise wrong_password_error(has_directory=True)
        if wait := self._lookups.take(address, trio.current_time()):
            raise LoginThrottledError(
                "too many logins from this address",
                why=f"the next one is allowed in {math.ceil(wait)} s",
                remedy="wait, or log in as a local user",
                retry_after=wait,
            )
        async with self._addresses.enter(address), self._all.enter(None):
            servers = await Servers.unseal(self._accounts, settings, self._failed)
            try:
                async with contextlib.AsyncExitStack() as stack:
                    with trio.move_on_after(LOGIN_SECONDS) as waiting:
                        reader, (found, policy) = await stack.enter_async_context(
                            servers.answering(ask)
                        )
                    if waiting.cancelled_caught:
                        raise DirectoryUnavailableError("the directory's servers do not respond")
                    person = found[0] if len(found) == 1 else None
                    yield _Check(
                        self._accounts,
                        servers,
                        reader,
                        self._lockout,
                        policy,
                        person,
                        typed,
                        attempt,
                    )
            except DirectoryUnavailableError as exc:
                # The cause names servers and accounts, which are not for strangers.
                if not self._warnings.take("", trio.current_time()):
                    log.warning("cannot check a password: %s: %s", exc.what, exc.why)
                raise DirectoryUnavailableError(
                    "cannot check the password",
                    why="the directory is unreachable, or its settings no longer work",
                    remedy="try again later, or log in as a local user; existing logins and tokens still work. `novacron directory test` shows an administrator the cause",
                ) from exc


class _Check(OutsidePassword):
    """One attempt. A name that nobody has is throttled and refused like a wrong password."""

    def __init__(
        self,
        accounts: Accounts,
        servers: Servers,
        reader: Reader,
        lockout: Lockout,
        policy: Policy,
        person: Person | None,
        typed: str,
        attempt: Attempt,
    ) -> None:
        self._accounts, self._servers, self._reader = accounts, servers, reader
        self._lockout, self._policy, self._person, self._attempt = lockout, policy, person, attempt
        self._groups = Membership(set(), {})
        # No user's name has a colon.
        self.name = users.name_for(accounts, person) if person else ":"
        self.identity = f"id:{person.id}" if person else f"name:{typed}"
        if person is not None:
            attempt.identity = {"issuer": "directory", "subject": person.id}

    async def verify(self, password: str, budget: str, standing: Standing) -> None:
        person, connection = self._person, self._reader.connection
        reported = person.failures if person else Failures()
        is_stranger = standing == "stranger"
        self._lockout.charge(budget, self._policy, reported, clock.wall(), is_stranger=is_stranger)
        refusal = await connection.bind(person.entry.dn, password) if person else None
        if person is None or (refusal and not _MUST_CHANGE.search(refusal)):
            raise wrong_password_error(has_directory=True)
        self._lockout.forget(budget)
        self._attempt.user = self.name
        if refusal or person.entry.text("pwdReset").upper() == "TRUE":
            raise NoAccessError(
                f"{self.name} must change the password first",
                why="it has expired, or an administrator of the directory has set it",
                remedy="change it in the directory, for example by logging in to a computer of the domain",
            )
        if person.state == "active":
            await self._servers.bind_service_account(connection)
            self._groups = await self._reader.groups_of(person)

    def user_from(self, known: User | None) -> User:
        assert self._person is not None
        return users.arriving(self._accounts, self.name, known, self._person, self._groups)
