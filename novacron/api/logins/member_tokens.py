"""The tokens that people create for a project. None has more rights than its owner has.

Every node compares a token with its owner's rights at each call. So that a token which has lost a
right does not get it back with its owner, a voter also writes the loss into the token's record,
before and after each change of users, groups, the provider or the directory.

Backups of the cluster state leave these records out, and earlier releases do not know their prefix.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Mapping
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.errors import ForbiddenError, UnauthenticatedError
from novacron.api.logins.accounts import QUORUM_TIMEOUT_SECONDS, Accounts
from novacron.api.logins.person import Rights
from novacron.api.logins.records import DIRECTORIES, GROUPS, PROVIDERS, USERS, User
from novacron.cluster.collections.collection import SECRET_SUFFIX, Collection, Note, Omitted
from novacron.cluster.state.errors import StateError
from novacron.cluster.state.store import MAX_CHANGES
from novacron.cluster.tokens.lookups import (
    CHECKS,
    ClusterTokensUnavailableError,
    LookupLimit,
    LookupsLimitedError,
)
from novacron.cluster.tokens.state_tokens import LOOKUP_TIMEOUT_SECONDS, TokenRecord
from novacron.orchestration.frame.records.projects import PROJECTS, Project
from novacron.pacing import clock
from novacron.parsing.project_names import DEFAULT_PROJECT
from novacron.security.access import resources, token_policy
from novacron.security.access.roles import Principal, Role
from novacron.security.access.token_policy import MEMBER_PREFIX, RETENTION_SECONDS, CreatedToken
from novacron.security.errors import TokenInvalidError, TokenLimitError, TokenNotFoundError

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.collections.service import Collections

log = logging.getLogger("novacron.api")

MAX_TOKENS_PER_USER: Final = 20
"""Of valid ones; as many ended ones stay listed. So nobody can use up the room of others."""
MAX_PROVIDER_DAYS: Final = 30
"""The provider reports groups only at a login, and someone who has left never logs in again."""
MAX_PURGED: Final = 50  # Per commit.
_DAY_SECONDS: Final = 86400.0


class MemberToken(TokenRecord):
    owner: str
    owner_created_at: float
    project: str
    project_created_at: float
    """The two times tell the owner and the project from later ones of the same names."""

    def describe(self, id: str, role: Role | None, now: float) -> responses.TokenView:
        """Return the token as the API shows it. *role* is what its owner's rights leave it."""
        token = self.to_token(id)._replace(role=role or self.role)
        view = token.view(now, "cluster", self.created_by)
        if role is None and view["state"] == "active":
            view["state"] = "revoked"
        return {**view, "owner": self.owner}


MEMBER_TOKENS: Final = Collection(
    f"member-tokens{SECRET_SUFFIX}",
    MemberToken,
    Omitted(
        Note(
            "the tokens that members have created for themselves",
            "novacron token create NAME --role ROLE --project PROJECT",
        )
    ),
    voters_only=True,
)


def role_in(project: str, rights: Rights) -> Role | None:
    """Return the highest role that a token of someone with *rights* can have in *project*."""
    held = [role for role in (rights.role, rights.projects.get(project)) if role]
    ladder = (Role.OPERATOR, Role.VIEWER)
    return next((one for one in ladder if any(role.allows(one) for role in held)), None)


def remaining_role(
    token: MemberToken, owner: User | None, rights: Rights, projects: Mapping[str, Project]
) -> Role | None:
    """Return the role that *token* has while its *owner* has *rights*; None if it has ended."""
    if owner is None or owner.created_at != token.owner_created_at:
        return None
    if _created_at(token.project, projects) != token.project_created_at:
        return None
    held = role_in(token.project, rights)
    return token.role if held and held.allows(token.role) else held


def _created_at(project: str, projects: Mapping[str, Project]) -> float | None:
    if project == DEFAULT_PROJECT:
        return 0.0
    return projects[project].created_at if project in projects else None


_NO_RIGHTS: Final = Rights(None, {})


class MemberTokens:
    """Changes need a voter and a quorum. Checks use this node's replica."""

    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts
        self._lookups = LookupLimit("the cluster state")
        self._creating = trio.Lock()
        self._followed: Collections | None = None
        self._rights: dict[str, Rights] = {}
        """By owner, until a record changes that they derive from."""
        self._changes = 0
        self._settled_at = -1
        """The number of :attr:`_changes` at which no token had a loss left to record."""

    async def authenticate(self, secret: str, source: str) -> Principal | None:
        """Return the principal for *secret*, or None if it is unknown, expired or revoked.

        Raises UnauthenticatedError if its owner's rights have ended it, and otherwise as
        :meth:`novacron.cluster.tokens.state_tokens.ClusterStateTokens.authenticate`.
        """
        id = token_policy.parse_token_id(secret, MEMBER_PREFIX) or ""
        if not (id.isascii() and id.isalnum()) or (collections := await self._load()) is None:
            return None
        tokens, hash = collections.view(MEMBER_TOKENS), token_policy.hash_token(secret)
        if id not in tokens or tokens[id].to_token(id).match_secret(hash, clock.wall()) is None:
            # It may have been created or rotated a moment ago, on another node.
            try:
                await self._fetch(collections, id, source)
            except (ClusterTokensUnavailableError, LookupsLimitedError):
                # Still reject a replaced secret: only a rejection ends its open streams.
                if id not in tokens:
                    raise
        token = tokens.get(id)
        stored = token.to_token(id) if token else None
        principal = token_policy.verify(stored, secret, clock.wall(), CHECKS)
        if token is None or principal is None:
            return None
        if (role := self._role_of(token)) is None:
            raise UnauthenticatedError(
                "authentication failed",
                why=f"the token has ended with the role of {token.owner} in project {token.project}",
                remedy="have a member of the project create a new token",
            )
        return principal._replace(role=role)

    def find(self, id: str) -> MemberToken | None:
        """Return a token that this node has just checked or listed."""
        return self._accounts.view(MEMBER_TOKENS).get(id)

    def max_ttl(self, owner: str) -> float | None:
        """Return the longest lifetime of a token of *owner* in seconds; None for no limit."""
        user = self._accounts.view(USERS).get(owner)
        return _lifetime(user, None, "") if user else None

    async def has(self, id: str) -> bool:
        await self._load()
        return self.find(id) is not None

    async def list(self, owner: str | None = None) -> list[responses.TokenView]:
        """List the tokens of *owner*, or of everybody, oldest first, also recently ended ones."""
        await self._load()
        now, tokens = clock.wall(), self._of(owner)
        return [
            token.describe(id, self._role_of(token), now)
            for id, token in sorted(tokens.items(), key=lambda item: (item[1].created, item[0]))
            if token.valid_until > now - RETENTION_SECONDS
        ]

    async def create(
        self, owner: str, project: str, name: str, role: Role, ttl: float | None
    ) -> tuple[CreatedToken, responses.TokenView]:
        """Create a token. Raises ForbiddenError, TokenInvalidError or TokenLimitError."""
        collections = await self._writable()
        async with self._creating:
            user, _ = await collections.read(USERS, owner, within=QUORUM_TIMEOUT_SECONDS)
            await collections.read(PROJECTS, project, within=QUORUM_TIMEOUT_SECONDS)
            created_at = _created_at(project, self._accounts.view(PROJECTS))
            held = role_in(project, self._accounts.rights(user)) if user else None
            if user is None or created_at is None or held is None:
                raise TokenNotFoundError(
                    "cannot create the token",
                    why=f"project {project} does not exist, or {owner} has no role in it",
                    remedy="choose one of your projects; `novacron whoami` lists them",
                )
            if not held.allows(role):
                raise ForbiddenError(
                    f"creating a token with the role {role} is not allowed",
                    why=f"{owner} has the role {held} in project {project}",
                    remedy=f"choose the role {held}, or ask an administrator for a higher one",
                )
            now, patterns = clock.wall(), [resources.project(project)]
            ttl = _lifetime(user, ttl, "cannot create the token")
            token, created = token_policy.new_token(MEMBER_PREFIX, name, role, ttl, patterns, now)
            record = MemberToken(
                name=token.name,
                role=token.role,
                resources=token.resources,
                created=now,
                created_by=f"user:{owner}",
                hash=token.hash.hex(),
                expires=token.expires,
                owner=owner,
                owner_created_at=user.created_at,
                project=project,
                project_created_at=created_at,
            )
            purged = map(MEMBER_TOKENS.delete, self._make_room(owner, now))
            await collections.commit([], [MEMBER_TOKENS.put(token.id, record), *purged])
        return created, record.describe(token.id, role, now)

    def _make_room(self, owner: str, now: float) -> tuple[str, ...]:
        """Return the ids of the records to delete for a new token, or raise TokenLimitError."""
        own = sorted(self._of(owner).items(), key=lambda item: -item[1].valid_until)
        ended = [id for id, token in own if token.valid_until <= now]
        if len(own) - len(ended) >= MAX_TOKENS_PER_USER:
            raise TokenLimitError(
                "cannot create the token",
                why=f"{owner} has {MAX_TOKENS_PER_USER} valid tokens, which is the limit",
                remedy="revoke one that is no longer used",
            )
        horizon = now - RETENTION_SECONDS
        old = [id for id, token in self._of(None).items() if token.valid_until < horizon]
        return tuple(dict.fromkeys([*ended[MAX_TOKENS_PER_USER:], *old]))[:MAX_PURGED]

    async def rotate(
        self, id: str, grace: float, ttl: float | None, owner: str | None = None
    ) -> CreatedToken:
        """Give a token of *owner* a new secret; see :func:`token_policy.rotate_token`."""
        if owner is None:
            raise TokenInvalidError(
                f"cannot rotate the token {id}",
                why="it acts in the name of the member who created it, so only they get its secret",
                remedy="ask them to rotate it, or revoke it",
            )
        collections = await self._writable()
        attempts: list[CreatedToken] = []

        def with_new_secret(stored: MemberToken | None) -> MemberToken:
            record = self._owned(id, stored, owner, "rotate")
            user = self._accounts.view(USERS)[owner]
            lifetime = ttl and _lifetime(user, ttl, f"cannot rotate the token {id}")
            token, created = token_policy.rotate_token(
                MEMBER_PREFIX, record.to_token(id), grace, lifetime, clock.wall()
            )
            attempts.append(created)
            return record.with_rotated_secret(token)

        await collections.update(MEMBER_TOKENS, id, with_new_secret)
        return attempts[-1]

    async def revoke(self, id: str, owner: str | None = None) -> None:
        """Revoke a token, provided that it is *owner*'s; None stands for anybody. Idempotent."""

        def revoked(stored: MemberToken | None) -> MemberToken:
            return _with_role(self._owned(id, stored, owner, "revoke"), None)

        await (await self._writable()).update(MEMBER_TOKENS, id, revoked)

    def _owned(
        self, id: str, token: MemberToken | None, owner: str | None, verb: str
    ) -> MemberToken:
        if token is None or not self._belongs(token, owner):
            raise TokenNotFoundError(
                f"cannot {verb} the token {id[:32]!r}",
                why="none of your tokens has this id",
                remedy="list them with `novacron token list`",
            )
        return token

    def _of(self, owner: str | None) -> dict[str, MemberToken]:
        tokens = self._accounts.view(MEMBER_TOKENS)
        return {id: token for id, token in tokens.items() if self._belongs(token, owner)}

    def _belongs(self, token: MemberToken, owner: str | None) -> bool:
        if owner is None or token.owner != owner:
            return owner is None
        user = self._accounts.view(USERS).get(owner)
        return user is not None and user.created_at == token.owner_created_at

    @contextlib.asynccontextmanager
    async def following_rights(self) -> AsyncIterator[None]:
        """Surround whatever may give or take rights. Raises StateError if it must not begin."""
        # A voter may have died between an earlier change and this step, or deleted a project.
        await self._record_losses()
        try:
            yield
        finally:
            try:
                await self._record_losses()
            except StateError as exc:
                log.warning("cannot record which tokens have ended; the next change will: %s", exc)

    async def _record_losses(self) -> None:
        collections = await self._load()
        if collections is None or self._settled_at == self._changes or not collections.is_voter():
            return
        changes, now = self._changes, clock.wall()
        lessened = [
            id
            for id, token in self._of(None).items()
            if now < token.valid_until and self._role_of(token) is not token.role
        ]
        if lessened:
            # Not by the views, which may have a new token but not yet the right behind it.
            read_all = collections.read_all
            users = await read_all(USERS, within=QUORUM_TIMEOUT_SECONDS)
            rights_of = await self._accounts.read_rights()
            projects = await read_all(PROJECTS, within=QUORUM_TIMEOUT_SECONDS)

            def with_remaining_role(token: MemberToken | None) -> MemberToken | None:
                if token is None:
                    return None
                user = users.get(token.owner)
                rights = rights_of(user) if user else _NO_RIGHTS
                return _with_role(token, remaining_role(token, user, rights, projects))

            left = {id: with_remaining_role(self.find(id)) for id in lessened}
            # No concurrent change can outrank an end, so thousands of them need few commits.
            ended = [MEMBER_TOKENS.put(id, one) for id, one in left.items() if one and one.revoked]
            for start in range(0, len(ended), MAX_CHANGES):
                await collections.commit([], ended[start : start + MAX_CHANGES])
            for id in [id for id, one in left.items() if one and not one.revoked]:
                await collections.update(MEMBER_TOKENS, id, with_remaining_role)
        self._settled_at = changes

    def _role_of(self, token: MemberToken) -> Role | None:
        user = self._accounts.view(USERS).get(token.owner)
        if user is not None and token.owner not in self._rights:
            self._rights[token.owner] = self._accounts.rights(user)
        rights = self._rights.get(token.owner, _NO_RIGHTS)
        return remaining_role(token, user, rights, self._accounts.view(PROJECTS))

    async def _writable(self) -> Collections:
        collections = await self._accounts.writable()
        await self._load()
        return collections

    async def _load(self) -> Collections | None:
        """Return the records, and follow them: a state component that has restarted has new ones."""
        service = await self._accounts.load()
        if service is None:
            return None
        if (collections := service.collections) is not self._followed:
            self._followed = collections
            self._forget_rights()
            collections.subscribe(USERS, self._forget_rights)
            for collection in (GROUPS, PROVIDERS, DIRECTORIES, PROJECTS):
                collections.subscribe(collection, lambda key: self._forget_rights())
            collections.subscribe(MEMBER_TOKENS, lambda key: self._forget_rights(""))
        return collections

    def _forget_rights(self, user: str | None = None) -> None:
        self._changes += 1
        if user is None:
            self._rights.clear()
        else:
            self._rights.pop(user, None)

    async def _fetch(self, collections: Collections, id: str, source: str) -> None:
        """Bring a token into the replica, with the changes of rights that preceded it."""
        with self._lookups.admit(source):
            try:
                _, revision = await collections.read(
                    MEMBER_TOKENS, id, within=LOOKUP_TIMEOUT_SECONDS
                )
            except StateError as exc:
                raise ClusterTokensUnavailableError(
                    "cannot check the token now",
                    why=f"the token is unknown to this node, which cannot reach a quorum ({exc.why})",
                    remedy="try another node",
                ) from exc
            with trio.move_on_after(LOOKUP_TIMEOUT_SECONDS):
                await collections.catch_up(revision)


def _with_role(token: MemberToken, role: Role | None) -> MemberToken:
    """Return *token* with a lower *role*, or revoked for None."""
    changes = {"role": role} if role else {"revoked": token.revoked or clock.wall()}
    return token.model_copy(update=changes)


def _lifetime(owner: User, ttl: float | None, what: str) -> float | None:
    """Return the seconds that a token of *owner* lasts, if *ttl* is asked for."""
    if owner.source != "provider":
        return ttl
    if ttl is not None and ttl > MAX_PROVIDER_DAYS * _DAY_SECONDS:
        raise TokenInvalidError(
            what,
            why=f"the token of someone from the identity provider lasts at most {MAX_PROVIDER_DAYS} days, because their groups are known only as of their last login",
            remedy="choose a shorter lifetime and rotate the token in time, or ask an administrator for a token",
        )
    return ttl or MAX_PROVIDER_DAYS * _DAY_SECONDS
