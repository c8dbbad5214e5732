"""Operations on the settings of the directory."""

from __future__ import annotations

from typing import TYPE_CHECKING

from novacron.api.operations.operation import Group, Services, closed, operation
from novacron.vm.errors import VmConflictError
from novacron.vm.versions import DIRECTORY_SPEC_VERSION

if TYPE_CHECKING:
    from novacron import responses
    from novacron.api.logins.directory.settings import DirectoryAdministration
    from novacron.api.operations import directory_requests as requests
    from novacron.api.operations.base_requests import Nothing
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.checks.doctor.findings import Finding
    from novacron.orchestration.checks.doctor.runner import Check


class LdapDirectory(Group):
    async def _settings(self) -> DirectoryAdministration:
        return (await self._services.use_logins().directory()).settings

    @operation("directory.read", "GET /directory", action="user.read")
    @closed()
    async def read(self, caller: Caller, request: Nothing) -> responses.DirectoryView:
        """Get the settings of the directory, without the service account's password."""
        return await (await self._settings()).read()

    @operation("directory.set", "POST /directory", at_voter="any")
    @closed()
    async def set(self, caller: Caller, request: requests.SetDirectory) -> responses.DirectoryView:
        """Let people log in with their password in Active Directory or another LDAP directory. It
        replaces all settings, once a server has accepted them."""
        if older := await self._services.older_nodes(DIRECTORY_SPEC_VERSION):
            raise VmConflictError(
                "cannot set a directory",
                why=f"the release on {', '.join(older)} would refuse its people, and end their tokens",
                remedy="upgrade all nodes first",
            )
        return await self._change(caller, request, keep_others=False)

    @operation("directory.edit", "PATCH /directory", at_voter="any")
    @closed()
    async def edit(
        self, caller: Caller, request: requests.EditDirectory
    ) -> responses.DirectoryView:
        """Change some settings of the directory, and keep the others. With a new server or CA,
        the password must be given again."""
        return await self._change(caller, request, keep_others=True)

    async def _change(
        self,
        caller: Caller,
        request: requests.SetDirectory | requests.EditDirectory,
        *,
        keep_others: bool,
    ) -> responses.DirectoryView:
        given = request.model_dump(exclude={"end_access"}, exclude_unset=True, exclude_none=True)
        caller.facts["settings"] = " ".join(given)
        directory = await (await self._settings()).change(
            given, keep_others=keep_others, end_access=request.end_access
        )
        caller.target = " ".join(directory["servers"])
        return directory

    @operation("directory.remove", "DELETE /directory", at_voter="any")
    @closed()
    async def remove(
        self, caller: Caller, request: requests.RemoveDirectory
    ) -> responses.DirectoryView:
        """Remove the directory. Its users lose their access. It is refused if that locks out
        every administrator, unless it is forced."""
        return await (await self._settings()).remove(force=request.force)

    @operation("directory.test", "POST /directory/test", at_voter="any")
    @closed()
    async def test(self, caller: Caller, request: requests.TryDirectory) -> responses.DirectoryTest:
        """Try each server of the directory from a voter, and get the groups and roles that a person
        would have. It needs no password of theirs, and creates no user and no login."""
        return await (await self._settings()).test(request.name.strip())


async def directory_checks(services: Services) -> dict[str, Check]:
    """Return the doctor's check of the directory, if the cluster has one."""
    if services.state is None or services.state.started_service is None or not services.logins:
        return {}
    logins = services.use_logins()
    await logins.accounts.load()

    async def check() -> Finding:
        older = await services.older_nodes(DIRECTORY_SPEC_VERSION)
        return await (await logins.directory()).check(older)

    return {"directory": check} if logins.accounts.directory else {}
