"""Operations on logins, users and their roles."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Iterator
from typing import TYPE_CHECKING

import trio

from novacron import observe
from novacron.api.operations.operation import Group, closed, members, operation
from novacron.api.operations.tokens import UserTokens
from novacron.errors import NovaCronError
from novacron.pacing.rates import address_key
from novacron.security.access.policy import decide
from novacron.security.access.roles import Role

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.ledger import Attempt
    from novacron.api.logins.wiring import LoginServices
    from novacron.api.operations import login_requests as requests
    from novacron.api.operations.base_requests import Nothing
    from novacron.api.operations.caller import Caller
    from novacron.api.operations.token_requests import RemoveUser

_OPENED = observe.Counter("novacron_logins_total", "Logins opened, by proof.", ("proof",))
_FAILED = observe.Counter(
    "novacron_login_failures_total",
    "Refused logins and password changes, by cause: wrong_password, wrong_code, provider, no_access or throttled.",
    ("cause",),
)


class _People(Group):
    @property
    def _logins(self) -> LoginServices:
        return self._services.use_logins()


class Logins(_People):
    @operation("login.options", "GET /login")
    @closed()
    async def options(self, caller: Caller, request: Nothing) -> responses.LoginOptions:
        """Get the ways to log in."""
        from novacron.api.logins.records import CREDENTIALS, USERS

        accounts = self._logins.accounts
        await accounts.load()
        users, directory = accounts.view(USERS), accounts.directory
        local = (
            name for name in accounts.view(CREDENTIALS) if name in users and not users[name].issuer
        )
        options: responses.LoginOptions = {
            "password": directory is not None or any(local),
            "provider": accounts.provider.label if accounts.provider else None,
        }
        if directory is not None:
            options["directory"] = directory.label
        return options

    @operation("login.password", "POST /login/password", at_voter="first")
    @closed()
    async def log_in(self, caller: Caller, request: requests.LogIn) -> responses.LoginResult:
        """Log in as a local user or one of the directory. Send the response's token like an API token, to any node."""
        from novacron.api.logins.ledger import Attempt
        from novacron.api.logins.local import Proof
        from novacron.api.logins.records import USERS

        await self._logins.accounts.load()
        # People type their password into the wrong field, so only a real name is recorded.
        if request.user in self._logins.accounts.view(USERS):
            caller.target = f"user:{request.user}"
        attempt = Attempt(caller.source, request.origin)
        is_outside = self._logins.accounts.is_for_directory(request.user)
        passwords = (await self._logins.directory()).passwords if is_outside else self._logins.local
        work = passwords.log_in(
            request.user, Proof(request.password, request.code), attempt, request.new_password
        )
        replaces = {"temporary_password": "replaced"} if request.new_password else {}
        return await self._audited(caller, "password", attempt, work, **replaces)

    @operation(
        "login.redirect.begin", "POST /login/redirect", action="login.provider", at_voter="any"
    )
    @closed()
    async def begin_redirect(
        self, caller: Caller, request: requests.BeginRedirect
    ) -> responses.LoginRedirect:
        """Begin a login through the provider in a browser: the code flow with PKCE."""
        provider = await self._logins.provider()
        with _refusal_noted(caller):
            return await provider.begin_redirect(request.redirect_uri, caller.source)

    @operation(
        "login.redirect.finish",
        "POST /login/redirect/finish",
        action="login.provider",
        at_voter="any",
    )
    @closed()
    async def finish_redirect(
        self, caller: Caller, request: requests.FinishRedirect
    ) -> responses.LoginResult:
        """Finish a login in a browser, on any node, with the code that the provider has sent."""
        from novacron.api.logins.ledger import Attempt

        attempt = Attempt(caller.source, request.origin)
        work = (await self._logins.provider()).finish_redirect(
            request.code, request.state, request.verifier, request.redirect_uri, attempt
        )
        return await self._audited(caller, "provider", attempt, work)

    @operation("login.device.begin", "POST /login/device", action="login.provider", at_voter="any")
    @closed()
    async def begin_device(self, caller: Caller, request: Nothing) -> responses.DeviceLogin:
        """Begin a login through the provider without a browser at hand: the device flow."""
        provider = await self._logins.provider()
        with _refusal_noted(caller):
            return await provider.begin_device(caller.source)

    @operation(
        "login.device.finish", "POST /login/device/finish", action="login.provider", at_voter="any"
    )
    @closed()
    async def finish_device(
        self, caller: Caller, request: requests.FinishDevice
    ) -> responses.LoginResult:
        """Ask whether the person has confirmed the login; repeat this until the state is done."""
        from novacron.api.logins.ledger import Attempt

        attempt = Attempt(caller.source)
        work = (await self._logins.provider()).finish_device(
            request.device_code, request.verifier, attempt
        )
        return await self._audited(caller, "provider", attempt, work)

    async def _audited(
        self,
        caller: Caller,
        proof: str,
        attempt: Attempt,
        work: Awaitable[responses.LoginResult],
        **facts: str,
    ) -> responses.LoginResult:
        """Run *work* and record its login. The gate records only the refusals of these calls."""

        async def record(outcome: str, target: str, **details: str) -> None:
            details |= attempt.identity | ({"via": caller.via} if caller.via else {})
            await self._services.security.audit.append(
                f"login.{proof}", f"user:{attempt.user}", target, outcome, caller.source, details
            )

        def wait_for_record(cost: float = 1.0) -> float:
            key = f"{attempt.user} {address_key(caller.source)}"
            return self._logins.unfinished_records.take(key, trio.current_time(), cost)

        # A right password may have been stolen, so strangers' refusals must not displace its record.
        try:
            with _refusal_noted(caller, attempt, proof):
                result = await work
        except NovaCronError:
            if proof == "password" and attempt.user and not wait_for_record():
                await record("started", f"user:{attempt.user}")
            raise
        if login := result.get("login"):
            _OPENED.inc(proof)
            wait_for_record(-1.0)  # Or this success would seem to answer the next attempts too.
            await record("success", f"login:{login['id']}", client=login["client"], **facts)
        elif result["state"] == "code_required" and not wait_for_record():
            await record("started", f"user:{attempt.user}")
        return result

    @operation("login.list", "GET /logins", action="login.read")
    @members("user", shows="all")
    async def list_logins(
        self, caller: Caller, request: requests.ListLogins
    ) -> responses.LoginList:
        """List the valid logins, oldest first: one's own, or for an administrator everybody's."""
        owner, current = _owner_and_current(caller)
        found = await self._logins.ledger.list_logins(owner, current)
        return {"logins": [one for one in found if request.user in (None, one["user"])]}

    @operation("login.read", "GET /logins/{id}")
    @members("id", shows="all")
    async def view(self, caller: Caller, request: requests.OfLogin) -> responses.LoginView:
        """Get one's own login, or as an administrator anybody's."""
        from novacron.api.logins.errors import AccountNotFoundError

        owner, current = _owner_and_current(caller)
        id = current if request.id == "current" and current else request.id.lower()
        for login in await self._logins.ledger.list_logins(owner, current):
            if login["id"] == id:
                return login
        raise AccountNotFoundError(
            f"login {id} not found",
            remedy="list the logins with `novacron logins`",
            missing="login",
        )

    @operation("login.revoke", "DELETE /logins/{id}", at_voter="any")
    @members("id", shows="all")
    async def revoke(self, caller: Caller, request: requests.OfLogin) -> responses.LoginView:
        """End one's own login, or as an administrator anybody's. Its open streams end too."""
        owner, current = _owner_and_current(caller)
        id = current if request.id == "current" and current else request.id.lower()
        caller.target = f"login:{id}"
        return await self._logins.ledger.revoke(id, owner, current)

    @operation("account.read", "GET /account", action="login.read")
    @members(shows="all")
    async def read_account(self, caller: Caller, request: Nothing) -> responses.AccountView:
        """Get one's own user, and how many recovery codes are left."""
        from novacron.api.logins.records import CREDENTIALS

        if caller.person is None:
            return {"user": None, "recovery_codes_left": None}
        user = await self._logins.grants.read_user(caller.person.name)
        credentials = self._logins.accounts.view(CREDENTIALS).get(caller.person.name)
        left = None if credentials is None else len(credentials.recovery_hashes)
        return {"user": user, "recovery_codes_left": left}

    @operation("account.change", "POST /account", at_voter="first")
    @members("password code new_password totp_secret totp_code new_recovery_codes", shows="all")
    async def change_account(
        self, caller: Caller, request: requests.ChangeAccount
    ) -> responses.UserSecrets:
        """Change one's own password, second factor or recovery codes. One's other logins end."""
        from novacron.api.logins.errors import AccountInvalidError
        from novacron.api.logins.ledger import Attempt
        from novacron.api.logins.local import NewCredentials, Proof

        if caller.person is None:
            raise AccountInvalidError(
                "a token has no password",
                remedy="log in with `novacron login`, or as an administrator use `novacron user reset`",
            )
        caller.target = f"user:{caller.person.name}"
        proof, attempt = Proof(request.password, request.code), Attempt(caller.source)
        new = NewCredentials(
            request.new_password,
            request.totp_secret,
            request.totp_code,
            renews_codes=request.new_recovery_codes,
        )
        account = await self._logins.grants.read_user(caller.person.name)
        is_outside = account["source"] == "directory"
        passwords = (await self._logins.directory()).passwords if is_outside else self._logins.local
        with _refusal_noted(caller, attempt, "password"):
            codes = await passwords.change_own(caller.person, proof, attempt, new)
        user = await self._logins.grants.read_user(caller.person.name)
        return {"user": user, "recovery_codes": codes}


@contextlib.contextmanager
def _refusal_noted(
    caller: Caller, attempt: Attempt | None = None, proof: str = "provider"
) -> Iterator[None]:
    """Count a failed login, and tell the gate its cause for the audit log."""
    from novacron.api.logins import errors

    try:
        yield
    except errors.LoginBusyError as exc:
        caller.note_refusal(exc)
        raise
    except (errors.LoginRefusedError, errors.NoAccessError, errors.LoginThrottledError) as exc:
        user, identity = (attempt.user, attempt.identity) if attempt else ("", {})
        if isinstance(exc, errors.LoginThrottledError):
            cause = "throttled"
        elif isinstance(exc, errors.NoAccessError):
            cause = "no_access"
        elif isinstance(exc, errors.WrongCodeError):
            cause = "wrong_code"
        else:
            cause = "wrong_password" if proof == "password" else "provider"
        _FAILED.inc(cause)
        if user:
            caller.target = f"user:{user}"
        caller.note_refusal(exc, cause=cause, **identity)
        raise


def _owner_and_current(caller: Caller) -> tuple[str | None, str]:
    """Return whose logins the caller may see (None: everybody's), and the id of their own."""
    name, id = (caller.person.name, caller.person.login_id) if caller.person else ("", "")
    return None if decide(caller.principal, "user.edit").allowed else name, id


class Users(_People):
    @operation("user.list", "GET /users", action="user.read")
    @closed()
    async def list_users(self, caller: Caller, request: Nothing) -> responses.UserList:
        """List the local users, and those of the provider and the directory who have logged in."""
        return {"users": await self._logins.grants.list_users()}

    @operation("user.read", "GET /users/{user}")
    @closed()
    async def read(self, caller: Caller, request: requests.OfUser) -> responses.UserView:
        """Get a user with their groups and roles."""
        return await self._logins.grants.read_user(request.user)

    @operation("user.add", "POST /users", creates=True, at_voter="any")
    @closed()
    async def add(self, caller: Caller, request: requests.AddUser) -> responses.UserSecrets:
        """Add a local user."""
        from novacron.api.logins.local import NewCredentials

        caller.target = f"user:{request.name} role={request.role or 'none'}"
        new = NewCredentials(
            request.password, request.totp_secret, request.totp_code, request.temporary
        )
        role = Role(request.role) if request.role else None
        codes = await self._logins.local.add(request.name, role, new)
        return {"user": await self._logins.grants.read_user(request.name), "recovery_codes": codes}

    @operation("user.edit", "PATCH /users/{user}", at_voter="any")
    @closed()
    async def edit(self, caller: Caller, request: requests.EditUser) -> responses.UserView:
        """Change a user's role in the cluster, or disable the user. It applies to open logins.
        Disabling also disables the users who have the same subject at another issuer."""
        changed = request.model_dump(exclude_none=True, exclude={"user"}).items()
        caller.target = " ".join(
            [f"user:{request.user}", *(f"{k}={v}".lower() for k, v in changed)]
        )
        await self._logins.grants.edit_user(request.user, request.role, request.disabled)
        return await self._logins.grants.read_user(request.user)

    @operation("user.reset", "POST /users/{user}/reset", at_voter="any")
    @closed()
    async def reset(self, caller: Caller, request: requests.ResetUser) -> responses.UserSecrets:
        """Set a local user's password or second factor, or the second factor of a user of the
        directory. It ends their logins, and forgets their failed attempts."""
        from novacron.api.logins.local import NewCredentials

        caller.target = f"user:{request.user}"
        new = NewCredentials(
            request.password, request.totp_secret, request.totp_code, request.temporary
        )
        codes = await self._logins.local.reset(request.user, new)
        return {"user": await self._logins.grants.read_user(request.user), "recovery_codes": codes}

    @operation("user.remove", "DELETE /users/{user}", at_voter="any")
    @closed()
    async def remove(self, caller: Caller, request: RemoveUser) -> responses.UserView:
        """Remove a user with their grants, logins, open streams and project tokens, and list or
        revoke the other tokens that they created. A provider's user can log in again while a group
        gives them a role; disable them instead."""
        caller.target = f"user:{request.user}"
        removed = await self._logins.grants.remove_user(request.user)
        tokens = UserTokens(self._services)
        left = await tokens.left_by(caller, request.user, revoke=request.revoke_tokens)
        return {**removed, "created_tokens": left}

    @operation("grant.read", "GET /users/{user}/grants/{project}", action="user.read")
    @closed()
    async def view_grant(self, caller: Caller, request: requests.OfGrant) -> responses.UserGrant:
        """Get a user's own role in a project, without what their groups give them."""
        return await self._logins.grants.read_grant(request.project, request.user)

    @operation("grant.set", "POST /users/{user}/grants", at_voter="any")
    @closed()
    async def grant(self, caller: Caller, request: requests.SetGrant) -> responses.UserView:
        """Give a user a role in a project, in place of any that they had there."""
        caller.target = f"user:{request.user} project={request.project} role={request.role}"
        await self._logins.grants.grant(request.project, request.user, Role(request.role))
        return await self._logins.grants.read_user(request.user)

    @operation("grant.remove", "DELETE /users/{user}/grants/{project}", at_voter="any")
    @closed()
    async def revoke(self, caller: Caller, request: requests.OfGrant) -> responses.UserView:
        """Take a user's role in a project away. The streams that relied on it end."""
        caller.target = f"user:{request.user} project={request.project}"
        await self._logins.grants.revoke(request.project, request.user)
        return await self._logins.grants.read_user(request.user)

    @operation("group.list", "GET /groups", action="user.read")
    @closed()
    async def list_groups(self, caller: Caller, request: Nothing) -> responses.GroupList:
        """List the groups of the provider and the directory that have a role."""
        return {"groups": await self._logins.grants.list_groups()}

    @operation("group.read", "GET /groups/{group}", action="user.read")
    @closed()
    async def view_group(self, caller: Caller, request: requests.OfGroup) -> responses.GroupView:
        """Get the roles of one of the provider's groups."""
        return await self._logins.grants.read_group(request.group)

    @operation("group.map", "POST /groups/map", at_voter="any")
    @closed()
    async def map_group(self, caller: Caller, request: requests.MapGroup) -> responses.GroupView:
        """Give the members of a provider's or the directory's group a role, in the cluster or in a project."""
        caller.target = (
            f"group:{request.group} project={request.project or '*'} role={request.role}"
        )
        return await self._logins.grants.map_group(
            request.group, Role(request.role), request.project
        )

    @operation("group.unmap", "POST /groups/unmap", at_voter="any")
    @closed()
    async def unmap_group(
        self, caller: Caller, request: requests.UnmapGroup
    ) -> responses.GroupView:
        """Take a group's role in a project away, or all its roles. It applies to open logins."""
        caller.target = f"group:{request.group} project={request.project or '*'}"
        return await self._logins.grants.unmap_group(request.group, request.project)
