"""Local users: their passwords and second factors. It all runs on a voter."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import trio

from novacron.api.logins.accounts import Account, Accounts, Changes, existing, new_generation
from novacron.api.logins.errors import (
    AccountConflictError,
    AccountInvalidError,
    LoginRefusedError,
    LoginUnavailableError,
)
from novacron.api.logins.records import CREDENTIALS, LOGINS, USERS, Credentials, User
from novacron.api.logins.throttle import Standing, Throttle
from novacron.pacing.rates import address_key
from novacron.record import Record
from novacron.security.access import one_time_codes, passwords

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.ledger import Client, Ledger
    from novacron.api.logins.person import Person
    from novacron.security.access.roles import Role

MAX_WAITING_HASHES: Final = 16
MAX_FAMILIAR_ADDRESSES: Final = 8

_Result = TypeVar("_Result")


class Proof(Record):
    password: str
    code: str

    def __repr__(self) -> str:
        return "Proof()"


class NewCredentials(Record):
    """What to change; None keeps it."""

    password: str | None
    totp_secret: str | None  # Empty: remove the second factor.
    totp_code: str | None  # If given, it shows that the user's app has the secret.

    def __repr__(self) -> str:
        return "NewCredentials()"


class _CodeRequired(Exception):
    """The password is right, and the user has a second factor."""


class LocalUsers:
    """The changing methods return the new recovery codes, if there are any."""

    def __init__(self, accounts: Accounts, ledger: Ledger) -> None:
        self._accounts = accounts
        self._ledger = ledger
        self._throttle = Throttle()
        # A hash takes a core and 32 MiB. Strangers queue apart, so that they delay nobody else.
        self._strangers, self._others = trio.CapacityLimiter(1), trio.CapacityLimiter(1)

    async def log_in(self, name: str, proof: Proof, client: Client) -> responses.LoginResult:
        """Open a login. Raises LoginRefusedError, LoginThrottledError or NoAccessError."""
        result: responses.LoginResult = {"state": "code_required"}

        def open_login(user: User, credentials: Credentials) -> Changes:
            nonlocal result
            result, changes = self._ledger.plan_login(name, user, client)
            address = address_key(client.address)
            others = [one for one in credentials.addresses if one != address]
            addresses = (*others, address)[-MAX_FAMILIAR_ADDRESSES:]
            familiar = credentials.model_copy(update={"addresses": addresses})
            return [*changes, CREDENTIALS.put(name, familiar)]

        try:
            await self._with_proof(name, proof, client.address, open_login)
        except _CodeRequired:
            return {"state": "code_required"}
        return result

    async def add(self, name: str, role: Role | None, new: NewCredentials) -> list[str]:
        await self._accounts.writable()
        fields, codes = await self._prepare(name, new, self._others)
        credentials = Credentials.model_validate(fields)
        user = User(created_at=time.time(), generation=new_generation(), role=role)

        def create(account: Account) -> Changes:
            if account.user is not None:
                raise AccountConflictError(
                    f"user {name} already exists",
                    remedy=f"choose another name, or set a new password with `novacron user reset {name}`",
                )
            self._accounts.check_room_for_user()
            return _store(name, user, credentials)

        await self._accounts.update(name, create)
        return codes

    async def reset(self, name: str, new: NewCredentials) -> list[str]:
        """Change a user's credentials without the old ones, and end all their logins."""
        await self._accounts.writable()
        _check_local(name, existing(name, self._accounts.view(USERS).get(name)))
        fields, codes = await self._prepare(name, new, self._others)

        def replace(account: Account) -> Changes:
            user = existing(name, account.user)
            _check_local(name, user)
            # A user from a cluster backup has no credentials.
            if account.credentials is None and new.password is None:
                raise AccountInvalidError(
                    f"user {name} has no password", remedy="set a password in the same reset"
                )
            kept = {} if account.credentials is None else account.credentials.model_dump()
            renewed = user.model_copy(update={"generation": new_generation()})
            return _store(name, renewed, Credentials.model_validate(kept | fields))

        await self._accounts.update(name, replace)
        return codes

    async def change_own(
        self, person: Person, proof: Proof, source: str, new: NewCredentials
    ) -> list[str]:
        """Change the credentials of *person*, and end their other logins."""
        name = person.name
        _check_local(name, existing(name, self._accounts.view(USERS).get(name)))
        # Nothing is proven or throttled yet.
        fields, codes = await self._prepare(name, new, self._strangers)

        def replace(user: User, credentials: Credentials) -> Changes:
            if user.generation != person.login.generation:
                raise _wrong_password_error()
            renewal = {"generation": new_generation()}
            return [
                *_store(
                    name, user.model_copy(update=renewal), credentials.model_copy(update=fields)
                ),
                LOGINS.put(person.login_id, person.login.model_copy(update=renewal)),
            ]

        try:
            await self._with_proof(name, proof, source, replace)
        except _CodeRequired:
            raise AccountInvalidError(
                "the code is missing",
                why=f"{name} has a second factor",
                remedy="give the code of the authenticator app, or a recovery code",
            ) from None
        return codes

    async def _with_proof(
        self, name: str, proof: Proof, source: str, plan: Callable[[User, Credentials], Changes]
    ) -> None:
        """Check *proof*, and commit *plan*, which must store the credentials with the code used up."""
        has_state = await self._accounts.load() is not None
        known = self._accounts.view(USERS).get(name)
        # With the generation, a reset also lifts the limits.
        budget = f"{name} {known.generation if known else ''}"
        standing = self._standing(name, proof.code, source)
        lane = self._strangers if standing == "stranger" else self._others
        with self._throttle.attempt(budget, source, standing):
            stored = (await self._accounts.read(name)).credentials if has_state else None
            verify = partial(
                passwords.verify_password, proof.password, stored.password_hash if stored else None
            )
            if not await _hash_in_thread(verify, lane) or stored is None:
                raise _wrong_password_error()
            # A recovery code must work even if the key of the seed is lost.
            sealed = "" if standing == "recovery code" else stored.totp_secret
            totp_secret = await self._accounts.unseal(sealed, _seed_context(name))

            def use_code(account: Account) -> Changes:
                user, now = account.user, account.credentials
                if user is None or now is None or not _same_secrets(now, stored):
                    raise _wrong_password_error()
                return plan(user, self._use_code(budget, now, totp_secret, proof.code))

            await self._accounts.update(name, use_code)

    def _standing(self, name: str, code: str, source: str) -> Standing:
        credentials = self._accounts.view(CREDENTIALS).get(name)
        hash, address = one_time_codes.hash_recovery_code(code), address_key(source)
        if credentials is None:
            return "stranger"
        if hash in credentials.recovery_hashes:
            return "recovery code"
        return "familiar address" if address in credentials.addresses else "stranger"

    def _use_code(self, budget: str, stored: Credentials, secret: str, code: str) -> Credentials:
        """Return the credentials in which *code* is used up, or raise if it is not valid."""
        if not stored.totp_secret:
            return stored
        if not code.strip():
            raise _CodeRequired
        if (hash := one_time_codes.hash_recovery_code(code)) in stored.recovery_hashes:
            left = tuple(one for one in stored.recovery_hashes if one != hash)
            return stored.model_copy(update={"recovery_hashes": left})
        with self._throttle.code_attempt(budget):
            step = _totp_step(secret, code)
            if step <= stored.totp_step:
                raise LoginRefusedError(
                    "the code was already used",
                    why="each code works once",
                    remedy="wait until the authenticator app shows the next code",
                )
        return stored.model_copy(update={"totp_step": step})

    async def _prepare(
        self, name: str, new: NewCredentials, lane: trio.CapacityLimiter
    ) -> tuple[dict[str, object], list[str]]:
        """Return the fields of :class:`Credentials` that *new* changes, and the recovery codes."""
        fields: dict[str, object] = {}
        codes = one_time_codes.new_recovery_codes() if new.totp_secret else []
        if new.totp_secret is not None:
            confirmed = new.totp_secret and new.totp_code
            fields["totp_step"] = _totp_step(new.totp_secret, confirmed) if confirmed else 0
            fields["totp_secret"] = await self._accounts.seal(new.totp_secret, _seed_context(name))
            fields["recovery_hashes"] = tuple(map(one_time_codes.hash_recovery_code, codes))
        if new.password is not None:
            if len(set(new.password)) < 4 or not new.password.lower().replace(name, "").strip():
                raise AccountInvalidError(
                    "the password is too easy to guess",
                    why="it only repeats the user's name, or fewer than four characters",
                    remedy="use several unrelated words, or a password manager",
                )
            hash = partial(passwords.hash_password, new.password)
            fields["password_hash"] = await _hash_in_thread(hash, lane)
        if not fields:
            raise AccountInvalidError(
                "nothing to change", remedy="give a new password or a new TOTP secret"
            )
        return fields, codes


async def _hash_in_thread(work: Callable[[], _Result], lane: trio.CapacityLimiter) -> _Result:
    if lane.statistics().tasks_waiting >= MAX_WAITING_HASHES:
        raise LoginUnavailableError(
            "cannot check the password now",
            why=f"{MAX_WAITING_HASHES} other passwords are waiting to be checked",
            remedy="try again in a few seconds; if it persists, look for login.password in the audit log",
        )
    async with lane:
        return await trio.to_thread.run_sync(work)


def _totp_step(secret: str, code: str) -> int:
    if not secret or (step := one_time_codes.totp_step(secret, code, time.time())) is None:
        raise LoginRefusedError(
            "wrong code",
            why="it is neither the authenticator app's current code nor an unused recovery code",
            remedy="enter the current code; if that fails too, compare the clocks of the phone and the nodes",
        )
    return step


def _seed_context(name: str) -> str:
    return f"the second factor of {name}"


def _same_secrets(one: Credentials, other: Credentials) -> bool:
    return (one.password_hash, one.totp_secret) == (other.password_hash, other.totp_secret)


def _store(name: str, user: User, credentials: Credentials) -> Changes:
    shown = user.model_copy(update={"has_totp": bool(credentials.totp_secret)})
    return [USERS.put(name, shown), CREDENTIALS.put(name, credentials)]


def _check_local(name: str, user: User) -> None:
    if user.issuer:
        raise AccountConflictError(
            f"{name} has no password in the cluster",
            why=f"the user logs in through {user.issuer}",
            remedy="change the password or the second factor at the provider",
        )


def _wrong_password_error() -> LoginRefusedError:
    return LoginRefusedError(
        "wrong user name or password",
        remedy="try again; an administrator can set a new password with `novacron user reset`",
    )
