"""One LDAP connection over verified TLS.

Filters are built as objects and sent as such, so no text in them is ever parsed.
"""

from __future__ import annotations

import contextlib
import re
import ssl
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Final, TypeVar
from urllib.parse import urlsplit

import sansldap as ldap
import trio

from novacron.api.logins.errors import AccountInvalidError, DirectoryUnavailableError
from novacron.egress import outbound
from novacron.record import Record
from novacron.units import MIB

CONNECT_SECONDS: Final = 4.0
REQUEST_SECONDS: Final = 5.0
MAX_RESPONSE_BYTES: Final = 2 * MIB
_PORTS: Final = {"ldaps": 636, "ldap": 389}
_Code = ldap.LDAPResultCode
_Response = TypeVar("_Response", ldap.BindResponse, ldap.ExtendedResponse, ldap.SearchResultDone)


class IncompleteAnswerError(DirectoryUnavailableError):
    """The server works, but does not show all that was asked for."""


class Server(Record):
    scheme: str  # With ldap, StartTLS is required.
    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port == _PORTS[self.scheme] else f":{self.port}"
        return f"{self.scheme}://{host}{port}"


def parse_server(text: str) -> Server:
    """Parse a server's URL. A bare host means ldaps, except on the port of StartTLS."""
    text = text.strip()
    with contextlib.suppress(ValueError):
        url = urlsplit(text if "://" in text else f"//{text}")
        scheme = url.scheme or ("ldap" if url.port == _PORTS["ldap"] else "ldaps")
        has_more = url.path.strip("/") or url.query or url.fragment or "@" in url.netloc
        if scheme in _PORTS and re.fullmatch(r"[\w.:-]+", url.hostname or "") and not has_more:
            return Server(scheme, url.hostname or "", url.port or _PORTS[scheme])
    raise AccountInvalidError(
        "invalid address of a directory server",
        why="it must have only a scheme, a host and perhaps a port",
        remedy="write ldaps://HOST, or ldap://HOST for StartTLS; the base goes into --base",
    )


class Entry(Record):
    dn: str
    attributes: Mapping[str, Sequence[bytes]]  # By their names in lower case.

    def values(self, name: str) -> Sequence[bytes]:
        return self.attributes.get(name.lower(), ())

    def texts(self, name: str) -> list[str]:
        return [value.decode(errors="replace") for value in self.values(name)]

    def text(self, name: str) -> str:
        return next(iter(self.texts(name)), "")

    def number(self, name: str) -> int | None:
        return int(self.text(name)) if re.fullmatch(r"-?[0-9]{1,20}", self.text(name)) else None


class Connection:
    """Its methods raise DirectoryUnavailableError."""

    def __init__(self, server: Server, stream: trio.abc.Stream) -> None:
        self.server = server
        self._stream = stream
        self._client = ldap.LDAPClient()

    async def bind(self, name: str, password: str) -> str | None:
        """Return None if *password* is that of *name*, and otherwise the server's explanation."""
        # A server takes a bind without a name or a password for an anonymous one, and accepts it.
        if not name or not is_sendable(password):
            return "the password is empty"
        self._client.bind_simple(name, password)
        result = (await self._exchange(ldap.BindResponse))[1].result
        if result.result_code == _Code.SUCCESS:
            return None
        # 389 Directory Server has the other two for locked and disabled accounts.
        refusals = _Code.INVALID_CREDENTIALS, _Code.CONSTRAINT_VIOLATION, _Code.UNWILLING_TO_PERFORM
        if result.result_code in (*refusals, _Code.INVALID_DN_SYNTAX):
            return _describe(result)
        raise self.error(f"it cannot check a password ({_describe(result)})")

    async def search(
        self, base: str, filter: ldap.LDAPFilter, attributes: Sequence[str], *, first: int = 0
    ) -> list[Entry]:
        """Return all entries below *base* that match, or only the *first* ones."""
        return await self._search(base, ldap.SearchScope.SUBTREE, filter, attributes, first)

    async def read(self, dn: str, attributes: Sequence[str]) -> Entry:
        anything = ldap.FilterPresent("objectClass")
        found = await self._search(dn, ldap.SearchScope.BASE, anything, attributes, 0)
        return found[0] if found else Entry(dn, {})

    async def start_tls(self) -> None:
        self._client.extended_request(ldap.ExtendedOperations.LDAP_START_TLS.value)
        result = (await self._exchange(ldap.ExtendedResponse))[1].result
        if result.result_code != _Code.SUCCESS:
            raise self.error(
                f"it refuses StartTLS ({_describe(result)})",
                "give the server a certificate; no password is sent without TLS",
            )

    def error(self, why: str, remedy: str = "") -> DirectoryUnavailableError:
        return _error(self.server, why, remedy)

    def incomplete(self, why: str, remedy: str) -> IncompleteAnswerError:
        return IncompleteAnswerError(f"cannot use {self.server}", why=why, remedy=remedy)

    async def _search(
        self,
        base: str,
        scope: ldap.SearchScope,
        filter: ldap.LDAPFilter,
        attributes: Sequence[str],
        first: int,
    ) -> list[Entry]:
        self._client.search_request(
            base, scope, size_limit=first, filter=filter, attributes=list(attributes)
        )
        entries, done = await self._exchange(ldap.SearchResultDone)
        code = done.result.result_code
        if code == _Code.SUCCESS or (first and code == _Code.SIZE_LIMIT_EXCEEDED):
            return entries
        if code in (_Code.NO_SUCH_OBJECT, _Code.REFERRAL, _Code.INVALID_DN_SYNTAX):
            raise self.incomplete(
                f"it does not have {base}, or hides it from the service account",
                "check the base, and what the service account may read",
            )
        raise self.incomplete(
            f"a search below {base or 'the root'} failed ({_describe(done.result)})",
            "check the service account's rights and limits",
        )

    async def _exchange(self, last: type[_Response]) -> tuple[list[Entry], _Response]:
        """Send the pending request, and collect the entries up to its result. Referrals are skipped."""
        entries: list[Entry] = []
        received = 0
        with _explained(self.server, REQUEST_SECONDS):
            await self._stream.send_all(self._client.data_to_send())
            while data := await self._stream.receive_some(65536):
                if (received := received + len(data)) > MAX_RESPONSE_BYTES:
                    raise self.error(f"its response exceeds {MAX_RESPONSE_BYTES // MIB} MiB")
                for message in self._parse(data):
                    if isinstance(message, last):
                        return entries, message
                    if isinstance(message, ldap.SearchResultEntry):
                        found = {one.name.lower(): one.values for one in message.attributes}
                        entries.append(Entry(message.object_name, found))
        raise self.error("it closed the connection", _CHECK_SCHEME)

    def _parse(self, data: bytes | bytearray) -> list[ldap.LDAPMessage]:
        try:
            return self._client.receive(data)
        except Exception as exc:  # The parser lets several kinds through for damaged input.
            raise self.error(f"its response is not LDAP ({_plain(str(exc))})") from exc


_CHECK_SCHEME: Final = "check the server; ldaps:// is for port 636, and ldap:// for port 389"


@contextlib.asynccontextmanager
async def connect(server: Server, tls: ssl.SSLContext) -> AsyncIterator[Connection]:
    """Open a connection to a server whose certificate is verified."""
    with _explained(server, CONNECT_SECONDS):
        plain = await trio.open_tcp_stream(server.host, server.port)
    try:
        with _explained(server, CONNECT_SECONDS):
            if server.scheme == "ldap":
                # Discarded afterwards, with whatever else has arrived unencrypted.
                await Connection(server, plain).start_tls()
            stream = trio.SSLStream(plain, tls, server_hostname=server.host, https_compatible=True)
            await stream.do_handshake()
        yield Connection(server, stream)
    finally:
        plain.socket.close()


def is_sendable(password: str) -> bool:
    """Return whether no server can take *password* for an empty one."""
    return bool(password) and "\0" not in password


@contextlib.contextmanager
def _explained(server: Server, seconds: float) -> Iterator[None]:
    try:
        with trio.fail_after(seconds):
            yield
    except (OSError, UnicodeError, trio.BrokenResourceError, trio.TooSlowError) as exc:
        cause: BaseException = TimeoutError() if isinstance(exc, trio.TooSlowError) else exc
        while not isinstance(cause, TimeoutError) and cause.__cause__ is not None:
            cause = cause.__cause__
        while isinstance(cause, BaseExceptionGroup):  # One for each address of the host.
            cause = cause.exceptions[0]
        remedy = _CHECK_SCHEME
        if isinstance(cause, ssl.SSLCertVerificationError):
            remedy = "name the server as its certificate does, and give its CA with --directory-ca"
        raise _error(server, outbound.describe_error(cause, server.host, seconds), remedy) from exc


def _error(server: Server, why: str, remedy: str) -> DirectoryUnavailableError:
    return DirectoryUnavailableError(
        f"cannot use {server}", why=why, remedy=remedy or "see the server's log"
    )


def _describe(result: ldap.LDAPResult) -> str:
    name = result.result_code.name.lower().replace("_", " ")
    return ": ".join(filter(None, [name, _plain(result.diagnostics_message)]))


def _plain(text: str) -> str:
    return "".join(filter(str.isprintable, text[:200])).strip()
