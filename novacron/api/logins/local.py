"""The passwords of local users, and everybody's second factors. It all runs on a voter."""

from __future__ import annotations

import contextlib
import re
import unicodedata
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

import trio

from novacron.api.logins.accounts import (
    Account,
    Accounts,
    Changes,
    existing,
    new_generation,
    without_logins,
)
from novacron.api.logins.checks import login_ended_error
from novacron.api.logins.errors import (
    AccountConflictError,
    AccountInvalidError,
    LoginRefusedError,
    TemporaryPasswordError,
    WrongCodeError,
)
from novacron.api.logins.lanes import Lanes
from novacron.api.logins.records import (
    CREDENTIALS,
    LOGINS,
    TEMPORARY_MARK,
    USERS,
    Credentials,
    User,
)
from novacron.api.logins.throttle import Standing, Throttle, standing_of
from novacron.pacing import clock
from novacron.pacing.rates import address_key
from novacron.record import Record
from novacron.security.access import one_time_codes, passwords
from novacron.tasks import conditions

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.ledger import Attempt, Ledger
    from novacron.api.logins.person import Person
    from novacron.security.access.roles import Role

MAX_WAITING_HASHES: Final = 16
MAX_WAITING_PROOFS: Final = 4  # Of one user with one standing.
MAX_FAMILIAR_ADDRESSES: Final = 8

_STORABLE_NAME: Final = re.compile("[!-~]+")
"""A login takes other names for the directory's sake, which the cluster state refuses as keys."""
_NOT_OF_THE_USER: Final = (
    "it is neither the authenticator app's current code nor an unused recovery code"
)
_NOT_OF_NEW_KEY: Final = "it is not the current code of the new key"

_NO_PASSWORD: Final = Credentials(password_hash="none$2$1$1$00$none")
"""What a user of the directory begins with. It has a hash's form, but no password matches it."""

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
    is_temporary: bool = False  # Whether the user must replace the password at the next login.
    renews_codes: bool = False  # Even if the second factor stays.

    def __repr__(self) -> str:
        return "NewCredentials()"


class OutsidePassword(Protocol):
    """One check of a password that the directory keeps."""

    name: str
    """Of the user, who need not exist yet."""
    identity: str
    """The same for every spelling of the person's name."""

    async def verify(self, password: str, budget: str, standing: Standing) -> None:
        """Raise LoginRefusedError unless it is the person's password."""

    def user_from(self, known: User | None) -> User:
        """Return the record to store in place of *known*, or raise why there is none."""


class _CodeRequired(Exception):
    """The password is right, and the user has a second factor."""


class _Update:
    """A valid change of credentials. Creating it costs no hash."""

    def __init__(self, name: str, new: NewCredentials) -> None:
        if new.is_temporary and new.password is None:
            raise AccountInvalidError(
                "the temporary password is missing", remedy="give one in the same request"
            )
        if new.password is None and new.totp_secret is None and not new.renews_codes:
            raise AccountInvalidError(
                "nothing to change", remedy="give a new password or a new TOTP secret"
            )
        if new.password is not None and (
            len(set(new.password)) < 4 or not new.password.lower().replace(name, "").strip()
        ):
            raise AccountInvalidError(
                "the password is too easy to guess",
                why="it only repeats the user's name, or fewer than four characters",
                remedy="use several unrelated words, or a password manager",
            )
        self.new = new
        self.fields: dict[str, object] = {}  # Of Credentials.
        self.recovery_codes: list[str] = []
        if new.totp_secret is not None:
            code = new.totp_secret and new.totp_code
            self.fields["totp_step"] = (
                _totp_step(new.totp_secret, code, _NOT_OF_NEW_KEY) if code else 0
            )

    def apply(self, old: Credentials | None) -> Credentials:
        """Return the new credentials. Only a second factor that stays keeps its recovery codes.

        A temporary password without a second factor comes with none: they are for the user alone.
        """
        fields: dict[str, Any] = (old.model_dump() if old else {}) | self.fields
        keeps_codes = self.new.totp_secret is None and old is not None and old.totp_secret
        self.recovery_codes = []
        if self.new.renews_codes or not keeps_codes:
            if fields.get("totp_secret") or not fields["password_hash"].endswith(TEMPORARY_MARK):
                self.recovery_codes = one_time_codes.new_recovery_codes()
            hashes = map(one_time_codes.hash_recovery_code, self.recovery_codes)
            fields["recovery_hashes"] = tuple(hashes)
        return Credentials.model_validate(fields)


_UseCode = Callable[[Account], tuple[User, Credentials]]
"""Checks the code, and returns the user with the credentials to store, in which it is used up."""


class LocalUsers:
    """The changing methods return the new recovery codes, if there are any."""

    def __init__(self, accounts: Accounts, ledger: Ledger) -> None:
        self._accounts = accounts
        self._ledger = ledger
        self._throttle = Throttle()
        # A hash takes a core and 32 MiB. Strangers queue apart, so that they delay nobody else.
        self._hashes = Lanes(1, MAX_WAITING_HASHES, "passwords")
        # A right password uses up no budget, so this keeps one user from filling those queues.
        self._proofs = Lanes(1, MAX_WAITING_PROOFS, "passwords of the same user")

    async def log_in(
        self,
        name: str,
        proof: Proof,
        attempt: Attempt,
        new_password: str | None = None,
        *,
        outside: OutsidePassword | None = None,
    ) -> responses.LoginResult:
        """Open a login. Raises LoginRefusedError, LoginThrottledError or NoAccessError.

        A temporary password raises TemporaryPasswordError, unless *new_password* replaces it.
        """
        result: responses.LoginResult = {"state": "code_required"}
        update = None if new_password is None else _replacement(name, proof.password, new_password)

        def open_login(account: Account) -> Changes:
            nonlocal result
            # Before the code, which would have expired once the person has chosen a password.
            _check_replacement(account.credentials, is_given=update is not None)
            user, credentials = use_code(account)
            result, changes = self._ledger.plan_login(name, user, attempt)
            if update is not None:
                credentials = credentials.model_copy(update=update.fields)
            address = address_key(attempt.address)
            others = [one for one in credentials.addresses if one != address]
            addresses = (*others, address)[-MAX_FAMILIAR_ADDRESSES:]
            familiar = credentials.model_copy(update={"addresses": addresses})
            return [*changes, CREDENTIALS.put(name, familiar)]

        await self._accounts.load()
        known = self._accounts.view(CREDENTIALS).get(name)
        standing = standing_of(known, proof.code, attempt.address)
        try:
            async with self._proven(
                name, proof, standing, attempt.address, attempt, outside
            ) as use_code:
                if update is not None:
                    await self._protect(name, update)
                await self._accounts.update(name, open_login)
        except _CodeRequired:
            return {"state": "code_required"}
        return result

    async def add(self, name: str, role: Role | None, new: NewCredentials) -> list[str]:
        await self._accounts.writable()
        await self._protect(name, update := _Update(name, new))
        user = User(created_at=clock.wall(), generation=new_generation(), role=role)

        def create(account: Account) -> Changes:
            conditions.check_absent("user", exists=account.user is not None)
            if account.user is not None:
                raise AccountConflictError(
                    f"user {name} already exists",
                    remedy=f"choose another name, or set a new password with `novacron user reset {name}`",
                )
            self._accounts.check_room_for_user()
            return _store(name, user, update.apply(None))

        await self._accounts.update(name, create)
        return update.recovery_codes

    async def reset(self, name: str, new: NewCredentials) -> list[str]:
        """Change a user's credentials without the old ones, and end all their logins."""
        await self._accounts.writable()
        _check_changeable(name, existing(name, self._accounts.view(USERS).get(name)), new)
        await self._protect(name, update := _Update(name, new))

        def replace(account: Account) -> Changes:
            user = existing(name, account.user)
            _check_changeable(name, user, new)
            conditions.check("user", user)
            # A user from a cluster backup has no credentials.
            stored = account.credentials or (_NO_PASSWORD if user.issuer else None)
            if stored is None and new.password is None:
                raise AccountInvalidError(
                    f"user {name} has no password", remedy="set a password in the same reset"
                )
            return _store(name, without_logins(user), update.apply(stored))

        await self._accounts.update(name, replace)
        return update.recovery_codes

    async def change_own(
        self,
        person: Person,
        proof: Proof,
        attempt: Attempt,
        new: NewCredentials,
        *,
        outside: OutsidePassword | None = None,
    ) -> list[str]:
        """Change the credentials of *person*, and end their other logins."""
        name, id = person.name, person.login_id
        _check_changeable(name, existing(name, self._accounts.view(USERS).get(name)), new)
        update = _Update(name, new)

        def replace(account: Account) -> Changes:
            user, credentials = use_code(account)
            if account.login is None or account.login.generation != user.generation:
                raise login_ended_error()
            user = without_logins(user)
            kept = account.login.model_copy(update={"generation": user.generation})
            return [*_store(name, user, update.apply(credentials)), LOGINS.put(id, kept)]

        try:
            async with self._proven(name, proof, "login", id, attempt, outside) as use_code:
                await self._protect(name, update)
                await self._accounts.update(name, replace, id)
        except _CodeRequired:
            raise AccountInvalidError(
                "the code is missing",
                why=f"{name} has a second factor",
                remedy="give the code of the authenticator app, or a recovery code",
            ) from None
        return update.recovery_codes

    @contextlib.asynccontextmanager
    async def _proven(
        self,
        name: str,
        proof: Proof,
        standing: Standing,
        source: str,
        attempt: Attempt,
        outside: OutsidePassword | None,
    ) -> AsyncIterator[_UseCode]:
        """Check the password. A LoginRefusedError within counts as a failed guess too."""
        may_exist = await self._accounts.load() is not None and _STORABLE_NAME.fullmatch(name)
        known = self._accounts.view(USERS).get(name)
        # With the generation, a reset also lifts the limits.
        identity = outside.identity if outside else name
        budget = f"{identity} {known.generation if known else ''}"
        with self._throttle.attempt(budget, source, standing):
            async with self._proofs.enter((identity, standing)):
                stored = (await self._accounts.read(name)).credentials if may_exist else None
                if outside is None:
                    stored = await self._verify(proof.password, stored, standing)
                else:
                    await outside.verify(proof.password, budget, standing)
                    stored = stored or _NO_PASSWORD
                attempt.user = name
                # Asking for a code, and a recovery code, must work even if the seed's key is lost.
                needs_seed = proof.code.strip() and not _is_recovery_code(proof.code, stored)
                sealed = stored.totp_secret if needs_seed else ""
                totp_secret = await self._accounts.unseal(sealed, _seed_context(name))

                def use_code(account: Account) -> tuple[User, Credentials]:
                    user, now = account.user, account.credentials
                    if outside is not None:
                        user, now = outside.user_from(user), now or _NO_PASSWORD
                    if user is None or now is None or not _same_secrets(now, stored):
                        raise self._wrong_password_error()
                    return user, self._use_code(budget, now, totp_secret, proof.code)

                yield use_code

    async def _verify(
        self, password: str, stored: Credentials | None, standing: Standing
    ) -> Credentials:
        if stored is not None and stored.password_hash == _NO_PASSWORD.password_hash:
            stored = None  # The directory was removed.
        hash = stored.password_hash.removesuffix(TEMPORARY_MARK) if stored else None
        verify = partial(passwords.verify_password, password, hash)
        if not await self._hash(verify, for_stranger=standing == "stranger") or not stored:
            raise self._wrong_password_error()
        return stored

    def _wrong_password_error(self) -> LoginRefusedError:
        return wrong_password_error(has_directory=self._accounts.directory is not None)

    def _use_code(self, budget: str, stored: Credentials, secret: str, code: str) -> Credentials:
        """Return the credentials in which *code* is used up, or raise if it is not valid."""
        if _is_recovery_code(code, stored):
            hash = one_time_codes.hash_recovery_code(code)
            left = tuple(one for one in stored.recovery_hashes if one != hash)
            return stored.model_copy(update={"recovery_hashes": left})
        if not stored.totp_secret:
            return stored
        if not code.strip():
            raise _CodeRequired
        with self._throttle.code_attempt(budget):
            step = _totp_step(secret, code, _NOT_OF_THE_USER)
            if step <= stored.totp_step:
                raise WrongCodeError(
                    "the code was already used",
                    why="each code works once",
                    remedy="wait until the authenticator app shows the next code",
                )
        return stored.model_copy(update={"totp_step": step})

    async def _protect(self, name: str, update: _Update) -> None:
        """Seal and hash the new secrets into the fields of *update*."""
        if (secret := update.new.totp_secret) is not None:
            update.fields["totp_secret"] = await self._accounts.seal(secret, _seed_context(name))
        if (password := update.new.password) is not None:
            hash = partial(passwords.hash_password, password)
            mark = TEMPORARY_MARK if update.new.is_temporary else ""
            update.fields["password_hash"] = await self._hash(hash, for_stranger=False) + mark

    async def _hash(self, work: Callable[[], _Result], *, for_stranger: bool) -> _Result:
        async with self._hashes.enter(for_stranger):
            return await trio.to_thread.run_sync(work)


def _replacement(name: str, temporary: str, password: str) -> _Update:
    # Hashes ignore the same differences.
    if len({unicodedata.normalize("NFKC", one) for one in (temporary, password)}) == 1:
        raise AccountInvalidError(
            "the new password is the temporary one", remedy="choose one that only you know"
        )
    return _Update(name, NewCredentials(password, None, None))


def _check_replacement(credentials: Credentials | None, *, is_given: bool) -> None:
    if credentials is None or credentials.is_temporary == is_given:
        return
    if is_given:
        raise AccountConflictError(
            "the password is not temporary",
            remedy="log in without a new password, and then change it",
        )
    raise TemporaryPasswordError(
        "the password is temporary",
        why="its user must replace it at the first login",
        remedy="log in on the web page, or with `novacron login` of the cluster's release; a program sends new_password too",
    )


def _is_recovery_code(code: str, credentials: Credentials) -> bool:
    return one_time_codes.hash_recovery_code(code) in credentials.recovery_hashes


def _totp_step(secret: str, code: str, why_wrong: str) -> int:
    if not secret or (step := one_time_codes.totp_step(secret, code, clock.wall())) is None:
        raise WrongCodeError(
            "wrong code",
            why=why_wrong,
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


def _check_changeable(name: str, user: User, new: NewCredentials) -> None:
    if user.source == "directory" and new.password is not None:
        raise directory_password_error(name)
    if user.source == "provider":
        raise AccountConflictError(
            f"{name} has no password in the cluster",
            why=f"the user logs in through {user.issuer}",
            remedy="change the password or the second factor at the provider",
        )


def directory_password_error(name: str) -> AccountConflictError:
    return AccountConflictError(
        f"{name} has no password in the cluster",
        why="the directory keeps it",
        remedy="change the password in the directory; the cluster keeps only the second factor",
    )


def wrong_password_error(*, has_directory: bool) -> LoginRefusedError:
    """The same for every user, so that it does not tell who exists, or where."""
    remedy = "try again; an administrator can set a new password with `novacron user reset`"
    if has_directory:
        remedy = "try again; if it is right, ask an administrator whether your account is disabled or locked"
    return LoginRefusedError("wrong user name or password", remedy=remedy)
