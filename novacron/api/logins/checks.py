"""Checks logins against this node's replica, so that they work on every node and without a quorum."""

from __future__ import annotations

import hmac
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from novacron.api.errors import UnauthenticatedError
from novacron.api.logins.errors import LoginEndedError, LoginUnavailableError
from novacron.api.logins.person import Person
from novacron.api.logins.records import DIRECTORIES, GROUPS, LOGINS, PROVIDERS, USERS
from novacron.cluster.state.errors import StateError
from novacron.cluster.tokens.lookups import LookupLimit
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.pacing import clock
from novacron.pacing.rates import address_key
from novacron.security.access.token_policy import LOGIN_PREFIX, hash_token, parse_token_id

if TYPE_CHECKING:
    from novacron.api.logins.accounts import Accounts
    from novacron.cluster.collections.service import Collections
    from novacron.security import Principal

LOOKUP_TIMEOUT_SECONDS: Final = 2.0
"""How long an unauthenticated request may wait for the cluster state."""


class LoginChecks:
    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._lookups = LookupLimit("the cluster state")
        self._followed: Collections | None = None
        self._people: dict[str, Person] = {}
        """By login id. Emptied by every change of a record that a person's rights derive from."""

    async def authenticate(self, secret: str, source: str) -> Person:
        """Return the person whose login is *secret*, or raise UnauthenticatedError.

        Raises LoginUnavailableError if only a quorum could tell, and there is none.
        """
        id = parse_token_id(secret, LOGIN_PREFIX) or ""
        service = await self._accounts.load() if id.isascii() and id.isalnum() else None
        if service is None:
            raise login_ended_error()
        logins = service.collections.view(LOGINS)
        if id not in logins:
            await self._fetch(service.collections, id, source)
        if id not in logins or not hmac.compare_digest(logins[id].hash, hash_token(secret).hex()):
            raise login_ended_error()
        person = self._person(id)
        if person.address_key and person.address_key != address_key(source):
            # A browser sends its cookies to all ports of a host, even to those of guests.
            raise login_ended_error("the browser has logged in from another address")
        return person

    async def recheck(
        self, person: Person, principal: Callable[[], Principal], action: str
    ) -> None:
        """Raise UnauthenticatedError if a stream must end. It may narrow its *principal*."""
        await self._accounts.load()
        if not self._person(person.login_id).still_covers(principal(), action):
            raise UnauthenticatedError(
                "the stream was closed",
                why=f"a role of {person.name} was taken away",
                remedy="connect again; `novacron whoami` shows the remaining roles",
            )

    def _person(self, id: str) -> Person:
        collections = self._accounts.collections
        if collections is not None and collections is not self._followed:
            self._follow(collections)
        person = self._people.get(id) or self._resolve(id)
        if clock.wall() >= person.login.expires_at:
            raise login_ended_error()
        return person

    def _follow(self, collections: Collections) -> None:
        """Follow the records, of which a state component that has restarted has new ones."""
        self._followed = collections
        self._people.clear()
        for collection in (LOGINS, USERS, GROUPS, PROVIDERS, DIRECTORIES, PROJECTS):
            collections.subscribe(collection, lambda key: self._people.clear())

    def _resolve(self, id: str) -> Person:
        login = self._accounts.view(LOGINS).get(id)
        user = None if login is None else self._accounts.view(USERS).get(login.user)
        if login is None or user is None or user.generation != login.generation:
            raise login_ended_error()
        rights = self._accounts.rights(user)
        if not rights.allow_anything:
            raise LoginEndedError(
                "authentication failed",
                why=f"{login.user} no longer has a role in the cluster or in a project",
                remedy="ask an administrator for one, and log in again",
            )
        person = self._people[id] = Person(id, login, rights, has_totp=user.has_totp)
        return person

    async def _fetch(self, collections: Collections, id: str, source: str) -> None:
        """Bring a login into the replica that another node may have opened a moment ago."""
        with self._lookups.admit(source):
            try:
                login, _ = await collections.read(LOGINS, id, within=LOOKUP_TIMEOUT_SECONDS)
                if login is not None:
                    await collections.read(USERS, login.user, within=LOOKUP_TIMEOUT_SECONDS)
            except StateError as exc:
                raise LoginUnavailableError(
                    "cannot check the login now",
                    why="the login has ended or is unknown to this node, which cannot reach a quorum",
                    remedy="try another node, or use one of this node's own tokens",
                ) from exc


def login_ended_error(why: str = "the login has expired or was revoked") -> LoginEndedError:
    return LoginEndedError(
        "authentication failed", why=why, remedy="log in again, with `novacron login`"
    )
