"""The objects behind logins, which a node builds when they are first needed."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Final

import trio

from novacron.api.logins.accounts import Accounts
from novacron.api.logins.checks import LoginChecks
from novacron.api.logins.grants import Grants
from novacron.api.logins.ledger import Ledger
from novacron.api.logins.local import LocalUsers
from novacron.api.logins.member_tokens import MemberTokens
from novacron.api.logins.relay import VoterRelay
from novacron.pacing.rates import Buckets

if TYPE_CHECKING:
    from novacron.api.logins.directory.wiring import DirectoryServices
    from novacron.api.logins.provider import ProviderLogins
    from novacron.cluster.state.component import StateComponent
    from novacron.config.component import Configuration
    from novacron.network import Network
    from novacron.security import Security

UNFINISHED_RECORD_SECONDS: Final = 60.0


class LoginServices:
    def __init__(
        self,
        state: StateComponent | None,
        network: Network | None,
        configuration: Configuration,
        security: Security,
    ) -> None:
        self.accounts = Accounts(state)
        self.checks = LoginChecks(self.accounts)
        self.ledger = Ledger(
            self.accounts, lambda: configuration.loaded.settings.security.login_seconds
        )
        self.local = LocalUsers(self.accounts, self.ledger)
        self.grants = Grants(self.accounts)
        self.tokens = MemberTokens(self.accounts)
        self.relay = VoterRelay(self.accounts, network)
        self.unfinished_records = Buckets(1 / UNFINISHED_RECORD_SECONDS, 1)
        """By user and address, the audit records of right passwords that opened no login."""
        self._security = security
        self._provider: ProviderLogins | None = None
        self._directory: DirectoryServices | None = None

    async def directory(self) -> DirectoryServices:
        """Return what uses the directory. Only a cluster that has one imports its library."""
        if self._directory is None:
            name = "novacron.api.logins.directory.wiring"
            module = await trio.to_thread.run_sync(import_module, name)
            self._directory = self._directory or module.DirectoryServices(
                self.accounts, self.ledger, self.local, self.tokens, self._security.audit
            )
        return self._directory

    async def provider(self) -> ProviderLogins:
        """Return the logins through a provider, whose libraries take a while to import."""
        module = await trio.to_thread.run_sync(import_module, "novacron.api.logins.provider")
        self._provider = self._provider or module.ProviderLogins(self.accounts, self.ledger)
        return self._provider
