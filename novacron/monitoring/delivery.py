"""Sending to the servers that an operator has named: collectors, webhooks, Alertmanagers."""

from __future__ import annotations

import http.client
import re
import ssl
from collections.abc import Callable
from contextlib import closing
from functools import partial
from string import punctuation
from urllib.parse import quote, urlsplit

import trio

from novacron import __version__, text
from novacron.config.schema import URL
from novacron.errors import MonitoringError, UnavailableError
from novacron.security.keys.references import read_secret, register

TIMEOUT = 10.0
"""Seconds for one delivery; OpenTelemetry's and Prometheus's default."""
MAX_ANSWER_BYTES = 65536


class DeliveryError(MonitoringError, UnavailableError):
    """A server was not reached, or did not take what was sent."""

    code = "monitoring.delivery"


class RejectedError(DeliveryError):
    """The server objects to the content: sending the same again is of no use."""

    code = "monitoring.rejected"


def secret(reference: str, key: str) -> str:
    """The line that *reference* leads to. Blocks on the disk."""
    line = text.as_utf8(read_secret(reference, key=key)).decode(errors="replace").strip()
    register(line)
    if not line.isprintable() or not line.isascii():
        raise DeliveryError(f"cannot use {reference}", why="it is not one line of ASCII", key=key)
    return line


def tls_context(ca_certificate: str | None) -> ssl.SSLContext:
    """Trusts the authorities of the system, and those of that file. Blocks on the disk."""
    context = ssl.create_default_context()
    if ca_certificate:
        try:
            context.load_verify_locations(ca_certificate)
        except OSError as exc:
            raise DeliveryError(
                f"cannot read authorities from {ca_certificate}",
                why=exc.strerror or str(exc),
                key="monitoring.ca_certificate",
            ) from exc
    return context


async def deliver(send: Callable[[], None], server: str, key: str) -> None:
    """Run *send*, which blocks, within :data:`TIMEOUT`. Raises DeliveryError."""
    why, remedy = f"no answer within {TIMEOUT:g} s", "see that it runs and can be reached"
    with trio.move_on_after(TIMEOUT):
        try:
            await trio.to_thread.run_sync(send, abandon_on_cancel=True)
            return
        except ssl.SSLCertVerificationError as exc:
            why = f"its certificate is not accepted ({exc.verify_message})"
            remedy = "check its name, or set monitoring.ca_certificate"
        except (OSError, ValueError, http.client.HTTPException) as exc:
            why = (getattr(exc, "strerror", "") or str(exc))[:200]
    raise DeliveryError(f"cannot send to {server}", why=why, remedy=remedy, key=key)


class Endpoint:
    """Where something is posted. Messages name its host alone, since a path may be a secret.

    Args:
      url: or a reference to one.
      key: of the configuration; *authorization* is the reference in KEY_authorization.
      path: appended unless the URL ends with it.
      retries: whether a delivery that got this HTTP status may be repeated.
    """

    def __init__(
        self,
        url: str,
        key: str,
        authorization: str | None,
        ca_certificate: str | None,
        path: str = "",
        retries: Callable[[int], bool] = lambda status: status not in (400, 413, 422),
    ) -> None:
        self._retries = retries
        self._url = url
        self._key = key
        self._authorization = authorization
        self._ca_certificate = ca_certificate
        self._path = path
        self._tls: ssl.SSLContext | None = None
        self.name = re.split("[/?#]", url)[2] if url.startswith("http") else url

    async def post(self, body: bytes, content_type: str) -> None:
        """Raises DeliveryError, SecretReferenceError. Follows no redirect."""
        await deliver(partial(self._post, body, content_type), self.name, self._key)

    def _post(self, body: bytes, content_type: str) -> None:
        what, key = f"cannot send to {self.name}", self._key
        written = self._url if self._url.startswith("http") else secret(self._url, key)
        if not re.fullmatch(URL, written):
            raise DeliveryError(what, why="it holds no http:// or https:// URL", key=key)
        url = urlsplit(written)
        path = url.path or "/"
        if self._path:
            path = path.rstrip("/").removesuffix(self._path) + self._path
        headers = {"Content-Type": content_type, "User-Agent": f"novacron/{__version__}"}
        login_key = f"{key}_authorization"
        if self._authorization:
            login = secret(self._authorization, login_key)
            headers["Authorization"] = login if " " in login else f"Bearer {login}"
        with closing(self._connection(url.scheme, url.netloc)) as connection:
            target = quote(f"{path}?{url.query}".removesuffix("?"), safe=punctuation)
            connection.request("POST", target, body, headers)
            with connection.getresponse() as answer:
                answer.read(MAX_ANSWER_BYTES)
        why = f"it answers {answer.status} {http.client.responses.get(answer.status, '')}"
        error = DeliveryError if self._retries(answer.status) else RejectedError
        if answer.status in (401, 403):
            raise error(what, why=why, remedy="check the credentials", key=login_key)
        if answer.status >= 300:
            raise error(what, why=why, remedy="check the URL, and that server's log", key=key)

    def _connection(self, scheme: str, host: str) -> http.client.HTTPConnection:
        if scheme == "http":
            return http.client.HTTPConnection(host, timeout=TIMEOUT)
        self._tls = self._tls or tls_context(self._ca_certificate)
        return http.client.HTTPSConnection(host, timeout=TIMEOUT, context=self._tls)
