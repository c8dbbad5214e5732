"""Operations on the settings of the identity provider."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, closed, operation

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.provider import ProviderLogins
    from novacron.api.operations import provider_requests as requests
    from novacron.api.operations.base_requests import Nothing
    from novacron.api.operations.caller import Caller


class IdentityProvider(Group):
    async def _provider(self) -> ProviderLogins:
        return await self._services.use_logins().provider()

    @operation("provider.read", "GET /provider", action="user.read")
    @closed()
    async def read(self, caller: Caller, request: Nothing) -> responses.ProviderView:
        """Get the settings of the identity provider, without the client secret."""
        return await (await self._provider()).settings.read()

    @operation("provider.set", "POST /provider", at_voter="any", dry_run="on request")
    @closed()
    async def set(self, caller: Caller, request: requests.SetProvider) -> responses.ProviderView:
        """Set the cluster's OpenID Connect provider, after fetching its metadata and keys. It
        replaces all settings. With another issuer than before, the logins of the former one's users
        end, and those who are disabled stay out."""
        return await self._change(caller, request, keep_others=False)

    @operation("provider.edit", "PATCH /provider", at_voter="any", dry_run="on request")
    @closed()
    async def edit(self, caller: Caller, request: requests.EditProvider) -> responses.ProviderView:
        """Change some settings of the identity provider, and keep the others. With a new issuer,
        the secrets must be given again."""
        return await self._change(caller, request, keep_others=True)

    async def _change(
        self,
        caller: Caller,
        request: requests.SetProvider | requests.EditProvider,
        *,
        keep_others: bool,
    ) -> responses.ProviderView:
        given = request.model_dump(
            exclude={"carry_over_from", "dry_run", "force"}, exclude_unset=True, exclude_none=True
        )
        carry_from = request.carry_over_from.strip()
        if carry_from:
            caller.facts["carry_over_from"] = carry_from
        # A token outlasts the change, and can still carry the users over afterwards.
        force = request.force or caller.person is None
        provider = await (await self._provider()).settings.change(
            given,
            keep_others=keep_others,
            carry_from=carry_from,
            dry_run=request.dry_run,
            force=force,
        )
        caller.target = provider["issuer"]
        if (change := provider["change"]) and change["settings"]:
            caller.facts["settings"] = " ".join(one["setting"] for one in change["settings"])
        if change and change["disabled"]:
            caller.facts["disabled"] = " ".join(change["disabled"])[:1000]
        return provider

    @operation("provider.remove", "DELETE /provider", at_voter="any")
    @closed()
    async def remove(
        self, caller: Caller, request: requests.RemoveProvider
    ) -> responses.ProviderView:
        """Remove the identity provider. Its users lose their access. It is refused if that
        locks out every administrator, unless it is forced."""
        return await (await self._provider()).settings.remove(force=request.force)

    @operation("provider.test.begin", "POST /provider/test", action="provider.test", at_voter="any")
    @closed()
    async def begin_test(
        self, caller: Caller, request: requests.BeginProviderTest
    ) -> responses.ProviderTestBegun:
        """Begin a trial login through the provider, by the device flow if it has one."""
        return await (await self._provider()).begin_test(
            request.redirect_uri, caller.source, browser=request.browser
        )

    @operation(
        "provider.test.finish", "POST /provider/test/finish", action="provider.test", at_voter="any"
    )
    @closed()
    async def finish_test(
        self, caller: Caller, request: requests.FinishProviderTest
    ) -> responses.ProviderTest:
        """Get the claims of a trial login and the roles that would result; repeat this until the
        state is done. It creates no user and no login."""
        return await (await self._provider()).finish_test(
            request.code, request.redirect_uri, request.verifier, caller.source
        )
