"""Reads the records of people from this node's replica, and changes them on a voter."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins.errors import (
    AccountConflictError,
    AccountNotFoundError,
    LoginUnavailableError,
)
from novacron.api.logins.person import Rights, rights_of
from novacron.api.logins.records import (
    CREDENTIALS,
    DIRECTORIES,
    DIRECTORY_KEY,
    GROUPS,
    LOGINS,
    PROVIDER_KEY,
    PROVIDERS,
    USERS,
    Credentials,
    Directory,
    Login,
    Provider,
    User,
)
from novacron.cluster.state.errors import StateUnavailableError, VoterRequiredError
from novacron.cluster.state.store import MAX_CHANGES, Delete, Expect, Put
from novacron.orchestration.frame.records.projects import PROJECTS
from novacron.record import Record

if TYPE_CHECKING:
    from novacron.cluster.collections.collection import Collection, T
    from novacron.cluster.collections.service import Collections
    from novacron.cluster.state.component import StateComponent
    from novacron.cluster.state.service import ClusterStateService

MAX_USERS: Final = 2000
"""Every node holds all of them, and their logins."""
QUORUM_TIMEOUT_SECONDS: Final = 8.0
OPEN_TIMEOUT_SECONDS: Final = 10.0
SYNC_TIMEOUT_SECONDS: Final = 2.0
MAX_ATTEMPTS: Final = 20

Changes = Sequence[Put | Delete]


class Account(Record):
    """A user's records as a quorum has them, and the conditions that they are still the same."""

    user: User | None
    credentials: Credentials | None
    unchanged: Sequence[Expect]
    login: Login | None = None  # If one was asked for.


class Accounts:
    """Call :meth:`load` before reading views. Only a change starts a standalone node's state."""

    def __init__(self, state: StateComponent | None) -> None:
        self._state = state
        self._service: ClusterStateService | None = None
        self._synchronize_until: float | None = None

    @property
    def collections(self) -> Collections | None:
        """The records as of the last :meth:`load`; None on a node that has none."""
        return None if self._service is None else self._service.collections

    async def load(self) -> ClusterStateService | None:
        """Wait until the views are usable; return None on a node without a cluster state."""
        if self._state is None:
            return None
        service = self._state.started_service
        if service is None:
            if self._state.is_standalone:
                return None
            service = await self._start()
        self._service = service
        if not service.collections.synchronized.is_set():
            # A node that was down has missed revocations. Without a quorum only the first calls wait.
            if self._synchronize_until is None:
                self._synchronize_until = trio.current_time() + SYNC_TIMEOUT_SECONDS
            with trio.move_on_at(self._synchronize_until):
                await service.collections.synchronized.wait()
        return service

    async def _start(self) -> ClusterStateService:
        if self._state is not None:
            with trio.move_on_after(OPEN_TIMEOUT_SECONDS):
                return await self._state.service()
        raise LoginUnavailableError(
            "cannot read the cluster's users",
            why="this node has not opened the cluster state",
            remedy="try again in a few seconds, or use another node; see `novacron components`",
        )

    def view(self, collection: Collection[T]) -> Mapping[str, T]:
        return {} if self._service is None else self._service.collections.view(collection)

    @property
    def provider(self) -> Provider | None:
        return self.view(PROVIDERS).get(PROVIDER_KEY)

    @property
    def directory(self) -> Directory | None:
        return self.view(DIRECTORIES).get(DIRECTORY_KEY)

    def is_for_directory(self, name: str) -> bool:
        """Return whether the directory checks the password for *name*. A local user's it never sees."""
        user = self.view(USERS).get(name)
        return self.directory is not None and (user is None or user.source != "local")

    def rights(self, user: User) -> Rights:
        groups, projects = self.view(GROUPS), self.view(PROJECTS)
        return rights_of(user, self.provider, self.directory, groups, projects)

    async def read_rights(self) -> Callable[[User], Rights]:
        """Return :meth:`rights` as a quorum has them. Raises StateError."""
        read_all = (await self.writable()).read_all
        providers = await read_all(PROVIDERS, within=QUORUM_TIMEOUT_SECONDS)
        directories = await read_all(DIRECTORIES, within=QUORUM_TIMEOUT_SECONDS)
        groups = await read_all(GROUPS, within=QUORUM_TIMEOUT_SECONDS)
        projects = await read_all(PROJECTS, within=QUORUM_TIMEOUT_SECONDS)
        provider, directory = providers.get(PROVIDER_KEY), directories.get(DIRECTORY_KEY)
        return lambda user: rights_of(user, provider, directory, groups, projects)

    async def delete_logins_without_rights(self) -> None:
        """Call this before a change that may give many users rights, so that no ended login returns.

        A login ends with its user's last role, which may go with a group, a project or the source.
        """
        service = await self.load()
        if service is None or not service.collections.is_voter() or not self.view(LOGINS):
            return
        # Not from the views: another voter may have taken a role away a moment ago.
        with quorum_needed():
            rights = await self.read_rights()
        users, logins = self.view(USERS), self.view(LOGINS)
        allowed = {
            name
            for name in users.keys() & {login.user for login in logins.values()}
            if rights(users[name]).allow_anything
        }
        ended = [LOGINS.delete(id) for id, login in logins.items() if login.user not in allowed]
        for start in range(0, len(ended), MAX_CHANGES):
            await self.commit([], ended[start : start + MAX_CHANGES])

    async def writable(self) -> Collections:
        """Return the records for a change. Raises VoterRequiredError on another node."""
        if await self.load() is None:
            await self._start()
        service = await self.load()
        assert service is not None
        if service.collections.is_voter():
            return service.collections
        voters = service.voter_list.current
        names = ", ".join(sorted(map(service.display_name, voters.nodes))) if voters else ""
        raise VoterRequiredError(
            "cannot change users or logins on this node",
            why="only a voter can, and it does not accept this node's own tokens",
            remedy=f"run the command on a voter ({names or 'see `novacron cluster status`'}), or with a login or a cluster token",
        )

    async def read(self, name: str, login_id: str = "") -> Account:
        collections = await self.writable()
        with quorum_needed():
            user, first = await collections.read(USERS, name, within=QUORUM_TIMEOUT_SECONDS)
            secret, second = await collections.read(
                CREDENTIALS, name, within=QUORUM_TIMEOUT_SECONDS
            )
            unchanged = [USERS.expect(name, first), CREDENTIALS.expect(name, second)]
            if not login_id:
                return Account(user, secret, unchanged)
            login, third = await collections.read(LOGINS, login_id, within=QUORUM_TIMEOUT_SECONDS)
        return Account(user, secret, [*unchanged, LOGINS.expect(login_id, third)], login)

    async def commit(self, expected: Sequence[Expect], changes: Changes) -> bool:
        """Make *changes*; return False if a record is no longer as *expected*."""
        collections = await self.writable()
        with quorum_needed():
            made = await collections.commit(expected, changes, within=QUORUM_TIMEOUT_SECONDS)
        return made is not None

    async def update(
        self, name: str, plan: Callable[[Account], Changes], login_id: str = ""
    ) -> None:
        """Commit the changes that *plan* derives from a user's records; it runs again on a conflict."""
        for _ in range(MAX_ATTEMPTS):
            account = await self.read(name, login_id)
            if await self.commit(account.unchanged, plan(account)):
                return
        raise LoginUnavailableError(
            f"cannot update the user {name}",
            why="too many other requests change the user at the same time",
            remedy="try again",
        )

    async def seal(self, secret: str, context: str) -> str:
        """Encrypt *secret* for the field that *context* names; an empty one stays empty."""
        assert self._state is not None
        with quorum_needed():
            return secret and await (await self._state.secrets()).seal(secret, context)

    async def unseal(self, sealed: str, context: str) -> str:
        assert self._state is not None
        return sealed and await (await self._state.secrets()).open(sealed, context)

    def check_room_for_user(self) -> None:
        if len(self.view(USERS)) >= MAX_USERS:
            raise AccountConflictError(
                "cannot add a user",
                why=f"the cluster has {MAX_USERS} users, which is the limit",
                remedy="remove those who have left with `novacron user remove`",
            )


def existing(name: str, user: User | None) -> User:
    """Return *user*, or raise AccountNotFoundError."""
    if user is None:
        raise AccountNotFoundError(
            f"user {name} not found",
            remedy="list users with `novacron user list`; those of a provider or the directory appear at their first login",
            missing="user",
        )
    return user


def new_generation() -> str:
    return secrets.token_hex(8)


def without_logins(user: User) -> User:
    """Return *user* with a new generation, which ends all their logins."""
    return user.model_copy(update={"generation": new_generation()})


def no_quorum_error(why: str) -> LoginUnavailableError:
    return LoginUnavailableError(
        "cannot log anyone in, or change users or projects, without a quorum",
        why=why,
        remedy="existing logins and tokens still work; `sudo novacron cluster status` on a node shows which voters to bring back",
    )


@contextlib.contextmanager
def quorum_needed() -> Iterator[None]:
    """Explain a StateUnavailableError to the person who wants to log in."""
    try:
        yield
    except StateUnavailableError as exc:
        raise no_quorum_error(exc.why or exc.what) from exc
