"""A directory that accepts every bind, an empty password too, and notes what it is sent."""

from __future__ import annotations

import contextlib
import ssl
import uuid
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import sansldap as ldap
import trio

from bench.servers.tls import NAMES, Tls

BASE = "dc=mock,dc=test"
ADA = f"uid=ada,{BASE}"
_ENTRIES = {
    "": {"namingContexts": BASE},
    ADA: {"uid": "ada", "entryUUID": str(uuid.UUID(int=1))},
    f"cn=staff,{BASE}": {"cn": "staff"},
}


class MockDirectory:
    def __init__(self, folder: Path) -> None:
        self.tls, self.url = Tls(folder), ""
        self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        self.context.load_cert_chain(*self.tls.issue("server", names=list(NAMES)))
        self.binds: list[tuple[str, str]] = []
        self.filters: list[ldap.LDAPFilter] = []
        self.garbage = b""
        """If set, it is the response to everything."""

    def request(self) -> dict[str, object]:
        ca = self.tls.ca_certificate.read_text()
        return {
            "servers": [self.url],
            "ca_certificate": ca,
            "bind_user": "cn=svc",
            "bind_password": "x",
        }

    async def serve(self, plain: trio.SocketStream, *, has_tls: bool) -> None:
        server = ldap.LDAPServer()
        stream = trio.SSLStream(plain, self.context, server_side=True) if has_tls else plain
        with contextlib.suppress(trio.BrokenResourceError, ldap.ProtocolError):
            async for data in stream:
                for request in server.receive(data):
                    self._answer(server, request)
                await stream.send_all(self.garbage or server.data_to_send())

    def _answer(self, server: ldap.LDAPServer, request: ldap.LDAPMessage) -> None:
        id = request.message_id
        if isinstance(request, ldap.ExtendedRequest):
            server.extended_response(id, result_code=ldap.LDAPResultCode.PROTOCOL_ERROR)
        elif isinstance(request, ldap.BindRequest):
            self.binds.append((request.name, request.authentication.password))
            server.bind_response(id)
        else:
            self.filters.append(request.filter)
            server.search_result_reference(id, ["ldap://elsewhere.invalid/dc=other"])
            for dn, values in _ENTRIES.items():
                if values.keys() & set(request.attributes):
                    found = [ldap.PartialAttribute(k, [v.encode()]) for k, v in values.items()]
                    server.search_result_entry(id, dn, found)
            server.search_result_done(id)


@contextlib.asynccontextmanager
async def mock_directory(folder: Path, *, has_tls: bool = True) -> AsyncIterator[MockDirectory]:
    mock = MockDirectory(folder)
    async with trio.open_nursery() as nursery:
        serve = partial(trio.serve_tcp, partial(mock.serve, has_tls=has_tls), 0, host="127.0.0.1")
        [listener] = await nursery.start(serve)
        mock.url = f"ldap{'s' * has_tls}://127.0.0.1:{listener.socket.getsockname()[1]}"
        yield mock
        nursery.cancel_scope.cancel()
