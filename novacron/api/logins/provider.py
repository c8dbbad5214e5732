"""Logins through the cluster's OpenID Connect provider. It runs on a voter.

The client holds the PKCE verifier between the two steps of a login, so no node has to.
"""

from __future__ import annotations

import contextlib
import hashlib
import math
import secrets
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins import issuers, oidc
from novacron.api.logins.accounts import Account, Accounts, Changes, new_generation, without_logins
from novacron.api.logins.claims import (
    MAX_GROUPS_PER_USER,
    explain_missing_groups,
    groups_of,
    user_names,
)
from novacron.api.logins.errors import (
    AccountConflictError,
    LoginRefusedError,
    LoginThrottledError,
    NoAccessError,
)
from novacron.api.logins.lanes import Lanes
from novacron.api.logins.ledger import Attempt, Ledger
from novacron.api.logins.namesakes import MAX_STEM_CHARS
from novacron.api.logins.person import project_roles
from novacron.api.logins.provider_settings import SECRET_CONTEXTS, ProviderAdministration
from novacron.api.logins.records import GROUPS, USERS, User, group_key
from novacron.pacing import clock
from novacron.pacing.rates import Buckets, address_key
from novacron.record import Record

if TYPE_CHECKING:
    from novacron import responses

MAX_CONCURRENT_LOGINS: Final = 32
PER_ADDRESS: Final = (2, 16)
"""The calls of one address that go to the provider at a time, and those that may wait."""
# Anyone can make these calls, and the provider counts them against the cluster's client.
# The calls that are free, and the seconds after which one more is allowed:
CALLS_PER_ADDRESS: Final = (30, 1.0)
DEVICE_CODES_PER_ADDRESS: Final = (10, 30.0)
DEVICE_CODES: Final = (60, 2.0)
METADATA_SECONDS: Final = 10.0
"""Short, since a browser that is sent to a provider that is down gets no useful message."""
TEST_STATE_PREFIX: Final = "test."
"""Tells the web page to leave the provider's response in the address bar."""


class _Arrival(Record):
    """A person for whom the provider has vouched."""

    provider: oidc.Settings
    pairwise: bool
    vouched: oidc.Vouched

    @property
    def identity(self) -> tuple[str, str]:
        return self.provider.issuer, str(self.vouched.claims["sub"])

    @property
    def names(self) -> list[str]:
        return user_names(self.vouched.claims, self.provider.name_claim)


class ProviderLogins:
    def __init__(self, accounts: Accounts, ledger: Ledger) -> None:
        self._accounts = accounts
        self._ledger = ledger
        self.settings = ProviderAdministration(accounts)
        self._all = Lanes(MAX_CONCURRENT_LOGINS, 0, "calls to the identity provider")
        self._addresses = Lanes(*PER_ADDRESS, "calls from the same address")
        self._calls, self._own_device_codes, self._device_codes = (
            Buckets(1 / seconds, free)
            for free, seconds in (CALLS_PER_ADDRESS, DEVICE_CODES_PER_ADDRESS, DEVICE_CODES)
        )
        self._discovered: tuple[oidc.Settings, oidc.OidcClient, float] | None = None
        """The settings that the client was made for, and when."""

    async def begin_redirect(
        self, redirect_uri: str, address: str, state_prefix: str = ""
    ) -> responses.LoginRedirect:
        verifier = secrets.token_urlsafe(32)
        state = state_prefix + oidc.state_of(verifier)
        async with self._client(address) as (_, client):
            url = client.authorization_url(redirect_uri, verifier, state)
        return {"url": url, "state": state, "verifier": verifier}

    async def finish_redirect(
        self, code: str, state: str, verifier: str, redirect_uri: str, attempt: Attempt
    ) -> responses.LoginResult:
        if state != oidc.state_of(verifier):
            raise LoginRefusedError(
                "the provider's response belongs to another login",
                why="its state is not the one that this browser began with",
                remedy="log in again",
            )
        arrival = await self._redeem(code, redirect_uri, verifier, attempt.address)
        return await self._log_in(arrival, attempt)

    async def begin_device(self, address: str) -> responses.DeviceLogin:
        verifier = secrets.token_urlsafe(32)
        async with self._client(address) as (_, client):
            _charge(self._own_device_codes, address_key(address))
            _charge(self._device_codes, "")
            grant = await client.begin_device(verifier)
        url = grant.verification_uri_complete or grant.verification_uri or grant.verification_url
        return {
            "url": url or "",
            "user_code": grant.user_code,
            "device_code": grant.device_code,
            "verifier": verifier,
            "interval_seconds": grant.interval,
            "expires_in_seconds": grant.expires_in,
        }

    async def finish_device(
        self, device_code: str, verifier: str, attempt: Attempt
    ) -> responses.LoginResult:
        try:
            arrival = await self._redeem(device_code, None, verifier, attempt.address)
        except oidc.Pending as pending:
            return {"state": "slow_down" if pending.slow_down else "pending"}
        except LoginThrottledError:
            return {"state": "slow_down"}
        return await self._log_in(arrival, attempt)

    async def begin_test(
        self, redirect_uri: str, address: str, *, browser: bool
    ) -> responses.ProviderTestBegun:
        """Begin the device flow or, with *browser* or for want of that flow, the browser's."""
        async with self._client(address) as (_, client):
            has_device_flow = client.metadata.device_authorization_endpoint is not None
        if has_device_flow and not browser:
            return {"device": await self.begin_device(address), "redirect": None}
        redirect = await self.begin_redirect(redirect_uri, address, TEST_STATE_PREFIX)
        return {"device": None, "redirect": redirect}

    async def finish_test(
        self, code: str, redirect_uri: str | None, verifier: str, address: str
    ) -> responses.ProviderTest:
        """Return what a login with this code would come to, and store nothing."""
        try:
            arrival = await self._redeem(code, redirect_uri, verifier, address)
        except oidc.Pending as pending:
            return {"state": "slow_down" if pending.slow_down else "pending", "person": None}
        except LoginThrottledError:
            if redirect_uri is not None:
                raise
            return {"state": "slow_down", "person": None}
        name = self._name_for(arrival)
        known = self._accounts.view(USERS).get(name)
        user, refusal = self._updated(name, known, arrival), None
        try:
            self._plan(name, user, arrival, Attempt(address), is_new=known is None)
        except (NoAccessError, AccountConflictError) as exc:
            refusal = exc
        rights = self._accounts.rights(user.model_copy(update={"disabled": bool(refusal)}))
        person: responses.LoginForecast = {
            "claims": dict(arrival.vouched.claims),
            "userinfo_failure": arrival.vouched.userinfo_failure or None,
            "user": name,
            "is_new": known is None,
            "groups": list(user.groups),
            "cluster_role": rights.role and rights.role.value,
            "projects": project_roles(rights.projects),
            "refusal": f"{refusal.what}: {refusal.why}" if refusal else None,
            "remedy": refusal.remedy if refusal else None,
        }
        return {"state": "done", "person": person}

    async def _redeem(
        self, code: str, redirect_uri: str | None, verifier: str, address: str
    ) -> _Arrival:
        """Redeem the code of a browser that came back to *redirect_uri*, or else of a device."""
        async with self._client(address) as (provider, client):
            if redirect_uri is None:
                vouched = await client.redeem_device(code, verifier)
            else:
                vouched = await client.redeem_code(code, redirect_uri, verifier)
        return _Arrival(provider, client.metadata.is_pairwise, vouched)

    @contextlib.asynccontextmanager
    async def _client(self, address: str) -> AsyncIterator[tuple[oidc.Settings, oidc.OidcClient]]:
        provider = await self.settings.current()
        _charge(self._calls, address_key(address))
        async with self._addresses.enter(address_key(address)), self._all.enter(None):
            yield provider, await self._discover(provider)

    async def _discover(self, provider: oidc.Settings) -> oidc.OidcClient:
        if self._discovered is not None:
            settings, client, made_at = self._discovered
            if settings == provider and trio.current_time() < made_at + METADATA_SECONDS:
                return client
        secret, device_secret = [
            await self._accounts.unseal(getattr(provider, name), context)
            for name, context in SECRET_CONTEXTS.items()
        ]
        client = await oidc.OidcClient(provider, secret, device_secret).discover()
        self._discovered = provider, client, trio.current_time()
        return client

    async def _log_in(self, arrival: _Arrival, attempt: Attempt) -> responses.LoginResult:
        name, (issuer, subject) = self._name_for(arrival), arrival.identity
        attempt.user, attempt.identity = name, {"issuer": issuer, "subject": subject[:255]}
        result: responses.LoginResult | NoAccessError = {"state": "pending"}

        def open_login(account: Account) -> Changes:
            nonlocal result
            user = self._updated(name, account.user, arrival)
            try:
                result, changes = self._plan(
                    name, user, arrival, attempt, is_new=account.user is None
                )
            except NoAccessError as refusal:
                # A stranger leaves no record. Someone who has left their groups loses their logins.
                if account.user is None:
                    raise
                result = refusal
                refused = account.user.model_copy(update={"groups": user.groups})
                return [USERS.put(name, without_logins(refused))]
            return changes

        await self._accounts.update(name, open_login)
        if isinstance(result, NoAccessError):
            raise result
        return result

    def _updated(self, name: str, known: User | None, arrival: _Arrival) -> User:
        """Return the record of the user *name* with what the provider now says."""
        issuer, subject = arrival.identity
        user = known or User(
            created_at=clock.wall(), generation=new_generation(), issuer=issuer, subject=subject
        )
        if (issuers.issuer_of(user), user.subject) != arrival.identity:
            raise AccountConflictError(
                f"the name {name} belongs to another user",
                remedy="log in again; if that fails too, an administrator must remove that user",
            )
        if not self._accounts.rights(user).allow_anything:
            user = without_logins(user)  # They have ended, and must not return with new groups.
        return issuers.settled(user).model_copy(update={"groups": self._groups_of(arrival)})

    def _plan(
        self, name: str, user: User, arrival: _Arrival, attempt: Attempt, *, is_new: bool
    ) -> tuple[responses.LoginResult, Changes]:
        """Return a login and the changes that store it, or raise why *user* gets none."""
        users, (claims, userinfo_failure) = self._accounts.view(USERS), arrival.vouched
        issuers.check_not_disabled(
            users, *arrival.identity, arrival.names, pairwise=arrival.pairwise
        )
        if not user.disabled and not self._accounts.rights(user).allow_anything:
            setting = arrival.provider.groups_claim
            if refusal := explain_missing_groups(name, claims, setting, userinfo_failure):
                raise refusal
        planned = self._ledger.plan_login(name, user, attempt)
        if is_new:
            self._accounts.check_room_for_user()
        return planned

    def _name_for(self, arrival: _Arrival) -> str:
        """Return the name of a known identity, or a free one. People may choose their own claim."""
        users = self._accounts.view(USERS)
        if known := issuers.name_of(users, *arrival.identity):
            return known
        name = next(iter(arrival.names), "")
        if name and name not in users:
            return name
        suffix = hashlib.sha256(repr(arrival.identity).encode()).hexdigest()[:8]
        return f"{name[:MAX_STEM_CHARS] or 'user'}-{suffix}"

    def _groups_of(self, arrival: _Arrival) -> tuple[str, ...]:
        """Return the groups to store; if there are too many, above all those that have a role."""
        names = groups_of(arrival.vouched.claims, arrival.provider.groups_claim)
        mapped = self._accounts.view(GROUPS)
        ranked = sorted(names, key=lambda name: (group_key(name) not in mapped, name))
        return tuple(sorted(ranked[:MAX_GROUPS_PER_USER]))


def _charge(budgets: Buckets, key: str) -> None:
    if wait := budgets.take(key, trio.current_time()):
        raise LoginThrottledError(
            "too many logins through the identity provider",
            why=f"the next one is allowed in {math.ceil(wait)} s",
            remedy="wait, or log in as a local user",
            retry_after=wait,
        )
