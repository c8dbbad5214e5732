"""Opens the directory on the first of its servers that works."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import lru_cache
from typing import Final, TypeVar

import trio

from novacron.api.logins.accounts import Accounts
from novacron.api.logins.directory.connection import Connection, connect, parse_server
from novacron.api.logins.directory.reader import Reader
from novacron.api.logins.errors import AccountInvalidError, DirectoryUnavailableError
from novacron.api.logins.records import Directory
from novacron.egress.tls import client_context

SECRET_CONTEXT: Final = "the directory's service account"

_Result = TypeVar("_Result")


class Servers:
    """The servers of one directory. *failed* has those that failed last, which are asked last."""

    def __init__(self, settings: Directory, password: str, failed: set[str] | None = None) -> None:
        self.settings = settings
        self._password = password
        self._failed = set() if failed is None else failed

    @classmethod
    async def unseal(
        cls, accounts: Accounts, settings: Directory, failed: set[str] | None = None
    ) -> Servers:
        return cls(settings, await accounts.unseal(settings.bind_password, SECRET_CONTEXT), failed)

    @contextlib.asynccontextmanager
    async def answering(
        self, ask: Callable[[Reader], Awaitable[_Result]], *, in_order: bool = False
    ) -> AsyncIterator[tuple[Reader, _Result]]:
        """Yield the first server that answers *ask*, with its answer.

        What fails after that is not repeated elsewhere, so no password is tried twice.
        """
        errors, urls = [], self.settings.servers
        for url in urls if in_order else sorted(urls, key=self._failed.__contains__):
            async with contextlib.AsyncExitStack() as stack:
                try:
                    reader = await stack.enter_async_context(self._open(url))
                    answer = await ask(reader)
                except DirectoryUnavailableError as exc:
                    errors.append(exc)
                    self._failed.add(url)
                    continue
                self._failed.discard(url)
                yield reader, answer
                return
        raise combined(errors)

    async def probe(self) -> dict[str, DirectoryUnavailableError | None]:
        """Return for each server why it does not work, or None."""
        found = dict[str, DirectoryUnavailableError | None].fromkeys(self.settings.servers)

        async def try_server(url: str) -> None:
            try:
                async with self._open(url) as reader:
                    await reader.check_shows_people()
                    await reader.check_shows_groups()
                self._failed.discard(url)
            except DirectoryUnavailableError as exc:
                self._failed.add(url)
                found[url] = exc

        await self._tls()  # Its error is the same for all.
        async with trio.open_nursery() as nursery:
            for url in found:
                nursery.start_soon(try_server, url)
        return found

    async def bind_service_account(self, connection: Connection) -> None:
        if refusal := await connection.bind(self.settings.bind_user, self._password):
            raise connection.error(
                f"it refuses the service account {self.settings.bind_user} ({refusal})",
                "check the account's name (USER@DOMAIN, or its DN) and state; `novacron directory edit --password` takes a new password",
            )

    @contextlib.asynccontextmanager
    async def _open(self, url: str) -> AsyncIterator[Reader]:
        async with connect(parse_server(url), await self._tls()) as connection:
            await self.bind_service_account(connection)
            yield await Reader.open(connection, self.settings)

    async def _tls(self) -> ssl.SSLContext:
        return await trio.to_thread.run_sync(_tls_context, self.settings.ca_certificate)


def combined(errors: Sequence[DirectoryUnavailableError]) -> DirectoryUnavailableError:
    """Return one error for those of all servers."""
    return DirectoryUnavailableError(
        "no server of the directory works",
        why="; ".join(f"{one.what}: {one.why}" for one in errors),
        remedy=errors[0].remedy,
    )


@lru_cache(maxsize=2)
def _tls_context(ca_certificate: str) -> ssl.SSLContext:
    try:
        return client_context(ca_pem=ca_certificate)
    except (ssl.SSLError, ValueError, TypeError) as exc:
        raise unreadable_ca_error() from exc


def unreadable_ca_error() -> AccountInvalidError:
    return AccountInvalidError(
        "cannot read the CA certificate of the directory",
        remedy="give a file in the PEM format, which begins with -----BEGIN CERTIFICATE-----",
    )
