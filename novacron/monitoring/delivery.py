"""Sends data to configured servers: trace collectors, webhooks and Alertmanagers."""

from __future__ import annotations

import re
import ssl
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from importlib import import_module
from pathlib import Path
from string import punctuation
from urllib.parse import quote

import trio

from novacron import __version__
from novacron.config.schema import URL, MonitoringSettings
from novacron.egress import outbound, proxies
from novacron.egress.tls import client_context
from novacron.errors import MonitoringError, UnavailableError
from novacron.files import documents
from novacron.parsing import text, urls
from novacron.parsing.address import host_of
from novacron.security.keys.references import read_secret, register

TIMEOUT_SECONDS = 10.0  # per delivery; the default of OpenTelemetry and Prometheus
MAX_RESPONSE_BYTES = 65536
_CHECK_SERVER = "check that the server is running and reachable"
_CONNECT_SHARE = 0.8  # connecting times out first, so that its error can name the server or proxy


class DeliveryError(MonitoringError, UnavailableError):
    """A server is unreachable or did not accept a delivery."""

    code = "monitoring.delivery"


class RejectedError(DeliveryError):
    """The server rejected the content, so a retry is pointless."""

    code = "monitoring.rejected"


def read_secret_line(reference: str, key: str) -> str:
    """Read the one-line secret that *reference* points to. Blocks on the disk."""
    line = text.as_utf8(read_secret(reference, key=key)).decode(errors="replace").strip()
    register(line)
    if not line.isprintable() or not line.isascii():
        raise DeliveryError(
            f"cannot use {reference}", why="the secret is not one line of ASCII", key=key
        )
    return line


def tls_context(ca_certificate: str | None, ca_pem: str = "") -> ssl.SSLContext:
    """Create a TLS context that trusts the system's CAs, those of a file, and *ca_pem*. Blocks."""
    context = client_context()
    if ca_pem:
        context.load_verify_locations(cadata=ca_pem)
    if ca_certificate:
        try:
            context.load_verify_locations(ca_certificate)
        except OSError as exc:
            raise DeliveryError(
                f"cannot read CA certificates from {ca_certificate}",
                why=exc.strerror or str(exc),
                key="monitoring.ca_certificate",
            ) from exc
    return context


async def deliver(send: Callable[[], Awaitable[None]], server: str, key: str) -> None:
    """Run *send* with a timeout. Raises DeliveryError."""
    why, remedy = f"no response within {TIMEOUT_SECONDS:g} s", _CHECK_SERVER
    with trio.move_on_after(TIMEOUT_SECONDS):
        try:
            return await send()
        except (OSError, ValueError) as exc:
            why, remedy = _explain_failure(exc, host_of(server), TIMEOUT_SECONDS)
    raise DeliveryError(f"cannot send to {server}", why=why, remedy=remedy, key=key)


def _explain_failure(exc: Exception, host: str, timeout_seconds: float) -> tuple[str, str]:
    """Return the cause and the remedy for a failed delivery."""
    why = outbound.describe_error(exc, host, timeout_seconds)
    if outbound.is_validity_error(exc):
        return why, "check this host's clock (timedatectl); if it is right, renew that certificate"
    if isinstance(exc, ssl.SSLCertVerificationError):
        return why, "check the server's name, or set monitoring.ca_certificate"
    return why, _CHECK_SERVER


class Endpoint:
    """An HTTP endpoint to post to. Messages name only its host, since a path may be a secret.

    *url* may be a secret reference; *key* is its configuration key, and *authorization* the one in
    KEY_authorization. *path* is appended if missing. *retries* selects retryable HTTP statuses.
    """

    def __init__(
        self,
        url: str,
        key: str,
        authorization: str | None,
        ca_certificate: str | None,
        path: str = "",
        retries: Callable[[int], bool] = lambda status: status not in (400, 413, 422),
        *,
        proxy: str | None = None,
    ) -> None:
        self._proxy = proxy
        self._ca_pem = ""
        self._retries = retries
        self.url = url
        self._key = key
        self._authorization_key = key and f"{key}_authorization"
        self._authorization = authorization
        self._ca_certificate = ca_certificate
        self._path = path
        self._tls: ssl.SSLContext | None = None
        self._ca_stamp: documents.Stamp | None = None
        self.name = re.split("[/?#]", url)[2] if url.startswith("http") else url

    async def post(self, body: bytes, content_type: str) -> None:
        """Post *body* without following redirects. Raises DeliveryError, SecretReferenceError."""
        await trio.to_thread.run_sync(import_module, "novacron.http.client")
        await deliver(partial(self._send_http_post, body, content_type), self.name, self._key)

    async def probe(self) -> None:
        """Connect as :meth:`post` does, with its proxy and TLS, but send no request."""
        await trio.to_thread.run_sync(import_module, "novacron.http.client")
        await deliver(partial(self._send_http_post, None, ""), self.name, self._key)

    def destination(self) -> tuple[str, ...]:
        """Return what is equal for endpoints that post the same request. Blocks on the disk.

        It has the authorization, by which some services choose the channel, and so is a secret.
        """
        url, authorization = self._resolve()
        return url.scheme, url.authority, self._request_target(url), authorization

    def _read_secret(self, value: str, key: str) -> str:
        return read_secret_line(value, key)

    def _resolve(self) -> tuple[urls.Url, str]:
        """Return the URL and the Authorization header, which may be empty. Blocks on the disk."""
        what, key = f"cannot send to {self.name}", self._key
        written = self.url if self.url.startswith("http") else self._read_secret(self.url, key)
        if not re.fullmatch(URL, written):
            raise DeliveryError(what, why="the value is not an http:// or https:// URL", key=key)
        url = urls.parse(written)
        if not self._authorization:
            return url, ""
        login = self._read_secret(self._authorization, self._authorization_key)
        return url, login if " " in login else f"Bearer {login}".strip()

    def _request_target(self, url: urls.Url) -> str:
        path = url.path or "/"
        if self._path:
            path = path.rstrip("/").removesuffix(self._path) + self._path
        return quote(f"{path}?{url.query}".removesuffix("?"), safe=punctuation)

    def _prepare(self) -> tuple[urls.Url, dict[str, str], ssl.SSLContext | None]:
        """Return the URL, headers and TLS context. Blocks on the disk."""
        url, authorization = self._resolve()
        headers = {"User-Agent": f"novacron/{__version__}"}
        if authorization:
            headers["Authorization"] = authorization
        return url, headers, self._tls_context() if url.scheme == "https" else None

    async def _send_http_post(self, body: bytes | None, content_type: str) -> None:
        """Without a *body*, it only connects."""
        from novacron.http.client import HttpConnection

        url, headers, tls = await trio.to_thread.run_sync(self._prepare, abandon_on_cancel=True)
        headers |= {"Content-Type": content_type, "Content-Length": str(len(body or b""))}
        target = self._request_target(url)
        what, key = f"cannot send to {self.name}", self._key
        proxy, seconds = None, TIMEOUT_SECONDS * _CONNECT_SHARE
        try:
            proxy = proxies.select(self._proxy, url.scheme, url.host)
            async with aclosing(HttpConnection(url, proxy, seconds)) as connection:
                await connection.open(tls)
                if body is None:
                    return
                connection.timeout_seconds = TIMEOUT_SECONDS
                status, _ = await connection.request("POST", target, headers, body)
                unread = MAX_RESPONSE_BYTES
                with suppress(outbound.ProtocolError):  # The status decides.
                    while unread > 0 and (data := await connection.read()):
                        unread -= len(data)
        except proxies.ProxyError as exc:
            key = "monitoring.proxy"
            raise DeliveryError(what, why=str(exc), remedy=exc.remedy, key=key) from exc
        except (OSError, UnicodeError) as exc:
            why, remedy = _explain_failure(exc, url.host, seconds)
            if proxy is not None:
                why += f" (through {proxy})"
            elif self._proxy and (note := proxies.bypass_note(url.scheme, url.host)):
                why += f"; {note}"
            elif not self._proxy and (variable := proxies.unused_variable(url.scheme, url.host)):
                why += f"; the proxy in {variable} was not used"
                remedy += "; to use that proxy, set monitoring.proxy to env"
            raise DeliveryError(what, why=why, remedy=remedy, key=key) from exc
        # Without a tunnel, the responses of proxy and server look alike.
        party = f"{proxy} or the server" if proxy and not tls else "the server"
        why = f"{party} responded with {outbound.status_text(status)}"
        error = DeliveryError if self._retries(status) else RejectedError
        if status in (401, 403):
            raise error(what, why=why, remedy="check the credentials", key=self._authorization_key)
        if status >= 300:
            raise error(what, why=why, remedy="check the URL, and that server's log", key=key)

    def _tls_context(self) -> ssl.SSLContext:
        """Return the TLS context, cached until the CA file changes."""
        stamp = documents.file_stamp(Path(self._ca_certificate)) if self._ca_certificate else None
        if self._tls is None or stamp != self._ca_stamp:
            self._tls, self._ca_stamp = tls_context(self._ca_certificate, self._ca_pem), stamp
        return self._tls


class LiteralEndpoint(Endpoint):
    """An endpoint that came through the API, whose *url* and *authorization* are never references.

    Otherwise its author could have the node post its own files. *ca_pem* is trusted too.
    """

    def __init__(
        self, url: str, authorization: str, ca_pem: str, path: str, settings: MonitoringSettings
    ) -> None:
        super().__init__(
            url, "", authorization, settings.ca_certificate, path, proxy=settings.proxy
        )
        self._ca_pem = ca_pem

    def _read_secret(self, value: str, key: str) -> str:
        return value
