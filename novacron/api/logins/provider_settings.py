"""Sets, edits and removes the cluster's identity provider. It runs on a voter."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from novacron.api.logins import issuers, oidc
from novacron.api.logins.accounts import (
    MAX_ATTEMPTS,
    QUORUM_TIMEOUT_SECONDS,
    Accounts,
    quorum_needed,
)
from novacron.api.logins.errors import (
    AccountConflictError,
    AccountInvalidError,
    AccountNotFoundError,
)
from novacron.api.logins.last_administrator import check_an_administrator_stays
from novacron.api.logins.oidc import Settings
from novacron.api.logins.records import GROUPS, PROVIDER_KEY, PROVIDERS, USERS, Provider, User
from novacron.cluster.state.store import MAX_CHANGES, MAX_COMMIT_BYTES, Expect, Put
from novacron.egress import proxies
from novacron.security.access.roles import Role
from novacron.tasks import conditions

if TYPE_CHECKING:
    from novacron import responses

SECRET_CONTEXTS: Final = {
    "client_secret": "the identity provider",
    "device_client_secret": "the identity provider's device client",
}
"""The sealed settings."""
_DEFAULT_CLAIMS: Final = {"name_claim": "preferred_username", "groups_claim": "groups"}
_NOT_SHOWN: Final = (*SECRET_CONTEXTS, "ca_certificate")
_BATCH_BYTES: Final = MAX_COMMIT_BYTES // 2  # Leaves room for the record that exceeds it.

Given = Mapping[str, str | bool]
"""Values by the name of their setting. An empty one stands for the default."""


class ProviderAdministration:
    def __init__(self, accounts: Accounts) -> None:
        self._accounts = accounts

    async def current(self) -> Settings:
        await self._accounts.load()
        return _existing(self._accounts.provider)

    async def read(self) -> responses.ProviderView:
        return _describe(await self.current())

    async def remove(self, *, force: bool) -> responses.ProviderView:
        removed = await self.read()
        if not force:
            await check_an_administrator_stays(
                self._accounts,
                "remove the identity provider",
                lambda _, user: user.issuer == removed["issuer"],
            )
        while True:  # Until the request's deadline.
            unchanged = await self._check_condition()
            if await self._accounts.commit(unchanged, [PROVIDERS.delete(PROVIDER_KEY)]):
                return removed

    async def _check_condition(self) -> list[Expect]:
        """Check the caller's If-Match, if any, and return what keeps it true in a commit."""
        if not conditions.is_conditional("identity provider"):
            return []
        collections = await self._accounts.writable()
        with quorum_needed():
            stored, revision = await collections.read(
                PROVIDERS, PROVIDER_KEY, within=QUORUM_TIMEOUT_SECONDS
            )
        conditions.check("identity provider", stored and _existing(stored))
        return [PROVIDERS.expect(PROVIDER_KEY, revision)]

    async def change(
        self, given: Given, *, keep_others: bool, carry_from: str, dry_run: bool, force: bool
    ) -> responses.ProviderView:
        """Store the provider, once it has shown its metadata and keys.

        The users of the issuer *carry_from*, if there is one, become those of this provider.
        """
        collections = await self._accounts.writable()
        with quorum_needed():
            stored, revision = await collections.read(
                PROVIDERS, PROVIDER_KEY, within=QUORUM_TIMEOUT_SECONDS
            )
        before = _existing(stored) if stored or keep_others else None
        conditions.check("identity provider", before)
        kept = _kept(before) if before and keep_others else {}
        after, metadata = await _checked({**kept, **given})
        if before and not issuers.is_same_issuer(before.issuer, after.issuer):
            _check_no_secret_is_kept(after, given)
        with quorum_needed():
            users = await collections.read_all(USERS, within=QUORUM_TIMEOUT_SECONDS)
        moves = issuers.plan_moves(users, after.issuer, carry_from)
        if carry_from and not moves.carried and not moves.taken:
            _check_nobody_is_left_behind(users, before, after, carry_from)
        is_new = before is None or before.issuer != after.issuer
        is_other_client = before is not None and before.client_id != after.client_id
        new_subjects = metadata.is_pairwise and is_other_client and not is_new
        if before and (is_new or new_subjects) and not (dry_run or force):
            await self._check_an_administrator_returns(before.issuer, moves)
        if not dry_run:
            sealed = {
                name: await self._accounts.seal(str(given[name]), context)
                for name, context in SECRET_CONTEXTS.items()
                if name in given
            }
            after = after.model_copy(update=sealed)
            await self._accounts.delete_logins_without_rights()
            builds_on_stored = keep_others or conditions.is_conditional("identity provider")
            unchanged = [PROVIDERS.expect(PROVIDER_KEY, revision)] if builds_on_stored else []
            await self._store(after, unchanged, users, moves)
        change: responses.ProviderChange = {
            "settings": _differences(before, after, given) if before else [],
            "new_issuer": is_new,
            "new_subjects": new_subjects,
            "has_device_flow": metadata.device_authorization_endpoint is not None,
            "carried_over": moves.carried,
            "not_carried_over": moves.taken,
            "disabled": [name for name in moves.disabled if not users[name].disabled],
            "former_issuers": _former_issuers(users, after.issuer, moves),
        }
        return {**_describe(after), "change": change}

    async def _check_an_administrator_returns(self, issuer: str, moves: issuers.Moves) -> None:
        """The people of *issuer* who are not carried over return with their groups' roles alone."""
        groups = self._accounts.view(GROUPS).values()
        admin_groups = {group.name for group in groups if group.role is Role.ADMIN}

        def loses_role(name: str, user: User) -> bool:
            returns = name in moves.carried or not admin_groups.isdisjoint(user.groups)
            return user.issuer == issuer and not returns

        await check_an_administrator_stays(
            self._accounts, "make new users of the identity provider's people", loses_role
        )

    async def _store(
        self,
        provider: Settings,
        unchanged: Sequence[Expect],
        users: issuers.Users,
        moves: issuers.Moves,
    ) -> None:
        """Store the provider together with the first users, and then the others."""
        carried = set(moves.carried)
        to_disable = {name for name in moves.disabled if not users[name].disabled}
        # Voters of earlier releases rely on the disabled ones.
        left = sorted(
            carried.union(moves.disabled),
            key=lambda name: (not users[name].disabled and name not in to_disable, name),
        )
        collections = await self._accounts.writable()
        first, failures = [PROVIDERS.put(PROVIDER_KEY, provider)], 0
        while first or left:
            expected, changes, count = [*unchanged] if first else [], [*first], 0
            for name in left[: MAX_CHANGES - 1]:
                if _size(changes) > _BATCH_BYTES:
                    break
                count += 1
                with quorum_needed():
                    user, revision = await collections.read(
                        USERS, name, within=QUORUM_TIMEOUT_SECONDS
                    )
                if user is None or user.created_at != users[name].created_at:
                    continue  # Removed meanwhile.
                user = issuers.moved(
                    user, provider.issuer, carry=name in carried, disable=name in to_disable
                )
                expected.append(USERS.expect(name, revision))
                changes.append(USERS.put(name, user))
            if not changes or await self._accounts.commit(expected, changes):
                first, left = [], left[count:]
                continue
            if first:
                await self._check_condition()
            if (failures := failures + 1) >= MAX_ATTEMPTS:
                raise AccountConflictError(
                    "cannot finish changing the identity provider",
                    why="somebody else has changed it or its users at the same time",
                    remedy="see `novacron provider show`, and run the command again",
                )


def _size(changes: Sequence[Put]) -> int:
    return sum(len(change.value) for change in changes)


def _existing(provider: Provider | None) -> Settings:
    if provider is None:
        raise AccountNotFoundError(
            "the cluster has no identity provider",
            remedy="an administrator can set one with `novacron provider set`",
            missing="provider",
        )
    return Settings.model_validate(provider.model_dump())


def _kept(settings: Settings) -> Given:
    """Return what an edit begins with. A label that is the issuer's host follows the issuer."""
    is_default = settings.label == oidc.check_url(settings.issuer).host
    return settings.model_dump() | ({"label": ""} if is_default else {})


async def _checked(given: Given) -> tuple[Settings, oidc.Metadata]:
    """Return the settings with their defaults, if the provider shows its metadata and keys."""
    chosen = {name: value for name, value in given.items() if value}
    chosen["issuer"] = str(given["issuer"]).strip().removesuffix(oidc.DISCOVERY_PATH)
    wanted = Settings.model_validate({"label": "", "scopes": "", **_DEFAULT_CLAIMS, **chosen})
    if wanted.proxy not in ("", proxies.FROM_ENVIRONMENT):
        _check_proxy(wanted.proxy)
    if wanted.device_client_secret and (wanted.device_public or not wanted.device_client_id):
        raise AccountInvalidError(
            "the device flow cannot have a secret of its own",
            why="it is public, or has no client of its own",
            remedy="give the id of a device client that has a secret, or leave the secret out",
        )
    client = await oidc.OidcClient(wanted, "").discover()
    await client.fetch_keys()
    metadata = client.metadata
    if metadata.is_pairwise and wanted.device_client_id not in ("", wanted.client_id):
        raise AccountInvalidError(
            "this provider cannot have a second client for the device flow",
            why="it gives a person another subject for each client, so each would become two users",
            remedy="allow the device flow for the one client; for Entra ID, add --device-public",
        )
    # Some providers refuse a login that asks for a scope they lack.
    offered = ["groups"] if "groups" in metadata.scopes_supported else []
    scopes = wanted.scopes.replace(",", " ").split() or ["profile", "email", *offered]
    settled = {
        "issuer": metadata.issuer,
        "label": wanted.label or oidc.check_url(metadata.issuer).host,
        "scopes": " ".join(dict.fromkeys(["openid", *scopes])),
    }
    return wanted.model_copy(update=settled), metadata


def _check_proxy(setting: str) -> None:
    try:
        has_password = bool(proxies.parse(setting).url.userinfo)
    except proxies.ProxyError as exc:
        raise AccountInvalidError("invalid proxy", why=str(exc), remedy=exc.remedy) from None
    if has_password:
        raise AccountInvalidError(
            "the proxy's URL must not contain a password",
            remedy="put it into https_proxy in the environment of the nodes, and use the proxy env",
        )


def _check_no_secret_is_kept(after: Settings, given: Given) -> None:
    """Refuse to hand a stored secret to a new issuer, which the next login would do."""
    if any(getattr(after, name) for name in SECRET_CONTEXTS if name not in given):
        raise AccountInvalidError(
            "cannot keep a client secret for a new issuer",
            why=f"{after.issuer} would receive a secret that another issuer gave the cluster",
            remedy="give the secret again with --secret, and that of a device client with --device-secret; a client without one takes --public or --device-public",
        )


def _check_nobody_is_left_behind(
    users: issuers.Users, before: Settings | None, after: Settings, carry_from: str
) -> None:
    """Refuse a misspelt *carry_from* with a new issuer. A script may repeat a right one."""
    former = issuers.former_users(users, after.issuer)
    if former and (before is None or before.issuer != after.issuer):
        raise AccountInvalidError(
            f"cannot carry over the users of {carry_from}",
            why=f"there are none; the users are those of {', '.join(former)[:1000]}",
            remedy="give one of these issuers",
        )


def _former_issuers(
    users: issuers.Users, issuer: str, moves: issuers.Moves
) -> list[responses.FormerIssuer]:
    carried = set(moves.carried)
    others = {name: user for name, user in users.items() if name not in carried}
    return [
        {"issuer": former, "users": len(names), "disabled": sum(users[n].disabled for n in names)}
        for former, names in issuers.former_users(others, issuer).items()
    ]


def _differences(
    before: Settings, after: Settings, given: Given
) -> list[responses.ProviderSettingChange]:
    def shown(name: str, value: str | bool, hidden: str) -> str:
        if isinstance(value, bool):
            return "yes" if value else "no"
        return hidden if value and name in _NOT_SHOWN else value

    old, new = before.model_dump(), after.model_dump()
    return [
        {
            "setting": name,
            "before": shown(name, old[name], "(set)"),
            "after": shown(name, new[name], "(new)"),
            # A label that follows the issuer was the default before, too.
            "reset": not given.get(name) and bool(_kept(before)[name]),
        }
        for name in Settings.model_fields
        if old[name] != new[name]
    ]


def _describe(provider: Settings) -> responses.ProviderView:
    conditions.show("identity provider", provider)
    return {
        "issuer": provider.issuer,
        "label": provider.label,
        "client_id": provider.client_id,
        "has_client_secret": bool(provider.client_secret),
        "scopes": provider.scopes,
        "name_claim": provider.name_claim,
        "groups_claim": provider.groups_claim,
        "has_ca_certificate": bool(provider.ca_certificate),
        "proxy": provider.proxy,
        "device_client_id": provider.device_client_id,
        "has_device_client_secret": bool(provider.device_client_secret),
        "device_public": provider.device_public,
        "resource": provider.resource,
    }
