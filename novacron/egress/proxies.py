"""Selects an HTTP proxy by curl's rules for http_proxy, https_proxy, all_proxy and no_proxy."""

from __future__ import annotations

import ipaddress
import os
import re
from collections.abc import Mapping
from contextlib import suppress

from novacron.parsing import urls
from novacron.parsing.address import is_loopback, join_address
from novacron.parsing.text import unquote
from novacron.record import Record

FROM_ENVIRONMENT = "env"  # the proxy setting that defers to the environment variables

_DEFAULT_PORTS = {"http": 1080, "https": 443}
FALLBACK_PORT = 80  # tried second for an http:// proxy without a port; the earlier default
_VARIABLES = {
    # Not HTTP_PROXY: under CGI, a request's Proxy header sets it.
    "http": ("http_proxy", "all_proxy", "ALL_PROXY"),
    "https": ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"),
}


class ProxyError(OSError):
    """The proxy failed, not the server. The message never has its password."""

    def __init__(self, why: str, remedy: str, *, permanent: bool = False) -> None:
        super().__init__(why)
        self.remedy = remedy
        self.permanent = permanent  # whether a retry is pointless


class Proxy(Record):
    """A forward proxy. Printing it shows no credentials."""

    url: urls.Url
    port: int
    variable: str  # the environment variable it came from, if any

    @property
    def url_without_credentials(self) -> str:
        return f"{self.url.scheme}://{join_address(self.url.host, self.port)}"

    @property
    def headers(self) -> dict[str, str]:
        """The Proxy-Authorization header, if the proxy URL has credentials."""
        login = self.url.userinfo
        return {"Proxy-Authorization": urls.basic_authorization(login)} if login else {}

    def connect_request_headers(self, authority: str) -> dict[str, str]:
        return {"Host": authority, "User-Agent": "NovaCron", **self.headers}

    def __str__(self) -> str:
        return f"the proxy {self.url_without_credentials}" + (
            f" (from {self.variable})" if self.variable else ""
        )


def parse(text: str, variable: str = "") -> Proxy:
    """Parse a proxy URL, ``[http://][USER:PASSWORD@]HOST[:PORT]``. Raises ProxyError."""
    try:
        if re.search("[/?#].*@", text.partition("://")[2] or text):
            # Otherwise a part of the password would be shown as the host or the port.
            raise ValueError("the proxy password needs %2F for /, %3F for ? and %23 for #")
        url = urls.parse(text)
        url = url._replace(scheme=url.scheme or "http")
        if url.scheme not in _DEFAULT_PORTS:
            raise ValueError(f"{url.scheme} proxies are not supported")
    except ValueError as exc:
        raise ProxyError(
            f"the proxy URL{variable and f' in {variable}'} is invalid: {exc}",
            "use the form http://[USER:PASSWORD@]proxy.example:3128",
            permanent=True,
        ) from None
    return Proxy(url, url.port or _DEFAULT_PORTS[url.scheme], variable)


def select(
    setting: str | None, scheme: str, host: str, environ: Mapping[str, str] = os.environ
) -> Proxy | None:
    """Return the proxy for *scheme* and *host*, if any. Raises ProxyError.

    *setting* is a URL, ``env`` or empty. As in curl, ``no_proxy`` also overrides a URL.
    """
    if not setting or _is_exempt_by_no_proxy(host, environ):
        return None
    if setting != FROM_ENVIRONMENT:
        return parse(setting)
    variable, value = _first_set(_VARIABLES[scheme], environ)
    return parse(value, variable) if variable else None


def select_for_download(
    scheme: str, host: str, port: int, environ: Mapping[str, str] = os.environ
) -> Proxy | None:
    """Select a download's proxy from the environment.

    For compatibility, and unlike curl, this accepts ``HTTP_PROXY`` and ``HOST:PORT`` in ``no_proxy``,
    tunnels through an ``https://`` proxy without TLS, and ignores SOCKS in ``all_proxy``.
    """
    if _is_exempt_by_no_proxy(host, environ) or _is_exempt_by_no_proxy(
        join_address(host, port), environ
    ):
        return None
    own = (f"{scheme}_proxy", f"{scheme.upper()}_PROXY")
    variable, value = _first_set(own + _VARIABLES[scheme], environ)
    if not variable or (variable not in own and value.lower().startswith("socks")):
        return None
    proxy = parse(value, variable)
    if scheme == proxy.url.scheme == "https":
        return proxy._replace(url=proxy.url._replace(scheme="http"))
    return proxy


def unused_variable(scheme: str, host: str, environ: Mapping[str, str] = os.environ) -> str:
    """Return the proxy variable that curl would have used for *host*, if any."""
    if is_loopback(host) or _is_exempt_by_no_proxy(host, environ):
        return ""
    return _first_set(_VARIABLES[scheme], environ)[0]


def bypass_note(
    scheme: str, host: str, environ: Mapping[str, str] = os.environ, *, port: int | None = None
) -> str:
    """Explain why no proxy was used, if a variable is the cause. Only downloads pass *port*."""
    if _is_exempt_by_no_proxy(host, environ) or (
        port and _is_exempt_by_no_proxy(join_address(host, port), environ)
    ):
        return f"no proxy was used, because no_proxy matches {host}"
    if scheme == "http" and environ.get("HTTP_PROXY"):
        return "HTTP_PROXY was not used: like curl, only http_proxy in lower case is read"
    return ""


def matches_no_proxy(host: str, no_proxy: str) -> bool:
    """Whether *no_proxy* is ``*`` or lists *host*, a parent domain or a CIDR range with it."""
    if no_proxy == "*":
        return True
    entries = no_proxy.replace(",", " ").lower().split()
    if not entries:
        return False
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        name = "." + host.lower().removesuffix(".")
        return any(name.endswith("." + one.removesuffix(".").removeprefix(".")) for one in entries)
    for entry in entries:
        with suppress(ValueError):
            # curl ignores a prefix length of 0.
            if address in ipaddress.ip_network(entry.removesuffix("/0"), strict=False):
                return True
    return False


def _is_exempt_by_no_proxy(host: str, environ: Mapping[str, str]) -> bool:
    return matches_no_proxy(host, _first_set(("no_proxy", "NO_PROXY"), environ)[1])


def _first_set(names: tuple[str, ...], environ: Mapping[str, str]) -> tuple[str, str]:
    """Return the name and value of the first non-empty variable."""
    for name in names:
        if value := unquote(environ.get(name, "")):
            return name, value
    return "", ""
