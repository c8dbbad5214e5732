"""The objects behind logins from the directory, which a node builds once it has one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from novacron.api.logins.directory.doctor import judge
from novacron.api.logins.directory.passwords import DirectoryPasswords
from novacron.api.logins.directory.rechecks import Rechecks
from novacron.api.logins.directory.settings import DirectoryAdministration

if TYPE_CHECKING:
    from novacron.api.logins.accounts import Accounts
    from novacron.api.logins.ledger import Ledger
    from novacron.api.logins.local import LocalUsers
    from novacron.api.logins.member_tokens import MemberTokens
    from novacron.orchestration.checks.doctor.findings import Finding
    from novacron.security.audit.log import AuditLog


class DirectoryServices:
    def __init__(
        self,
        accounts: Accounts,
        ledger: Ledger,
        local: LocalUsers,
        tokens: MemberTokens,
        audit: AuditLog,
    ) -> None:
        failed: set[str] = set()  # What a recheck learns of the servers saves a login the wait.
        self._accounts = accounts
        self.passwords = DirectoryPasswords(accounts, local, failed)
        self.rechecks = Rechecks(accounts, tokens, audit, failed)
        self.settings = DirectoryAdministration(accounts, ledger, self.rechecks)

    async def check(self, older_nodes: Sequence[str]) -> Finding:
        result, collections = await self.settings.test(), self._accounts.collections
        return judge(result, older_nodes, is_voter=bool(collections and collections.is_voter()))
