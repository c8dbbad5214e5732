"""Parses http and https URLs as curl does, without DNS lookups."""

from __future__ import annotations

import re
from base64 import b64encode
from posixpath import normpath
from urllib.parse import quote, unquote_to_bytes

from novacron.parsing.address import join_address, partition_address, split_address
from novacron.record import Record

DEFAULT_PORTS = {"http": 80, "https": 443}

# Not precompiled, to keep command start-up fast.
_URL = r"(?:([A-Za-z][A-Za-z0-9+.-]*)://)?(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#.*)?"
_HOST_NAME = r"[^\s!\"$%&'()*+,:;<=>\\^`{|}]+"
_IPV6 = r"[0-9A-Fa-f.]*(:[0-9A-Fa-f.]*){2,8}(%[\w.-]+)?"


class Url(Record):
    scheme: str  # in lower case; empty if omitted
    host: str  # in lower case, without brackets
    port: int | None  # None if omitted
    path: str = ""
    query: str = ""
    userinfo: str = ""  # USER:PASSWORD as written

    def __repr__(self) -> str:
        # The other parts may be secrets.
        return f"Url({self.scheme}://{join_address(self.host, self.port)})"

    @property
    def display(self) -> str:
        """The URL without login and query, which may hold credentials."""
        return f"{self.scheme}://{join_address(self.host, self.port)}{self.path}"

    @property
    def authority(self) -> str:
        """The URL's ``host:port`` as in a Host header, without a default port."""
        return host_header(self.host, self.port or DEFAULT_PORTS[self.scheme], self.scheme)

    @property
    def prefix(self) -> str:
        """The path as a prefix: escaped, without dot segments or a trailing slash."""
        if not self.path.strip("/"):
            return ""
        return escape(normpath("/" + self.path.lstrip("/"))).rstrip("/")


def parse(text: str) -> Url:
    """Parse a URL into its parts. Raises ValueError, which omits *text*: it may hold a password."""
    text = text.strip().lstrip("\ufeff")
    found = re.fullmatch(_URL, text)
    if found is None or re.search(r"[\x00-\x20\x7f]", text):
        raise ValueError("the URL contains a space or a control character")
    scheme, userinfo, authority, path, query = (part or "" for part in found.groups())
    host, written_port = partition_address(authority)
    if not host:
        raise ValueError("the host is missing from the URL")
    if ":" in host and not authority.startswith("["):
        raise ValueError("an IPv6 address needs brackets, as in [::1]")
    host = host.replace("%25", "%", 1)
    if "[" in host or "]" in host or not re.fullmatch(_IPV6 if ":" in host else _HOST_NAME, host):
        raise ValueError("the host is neither a name nor an IP address")
    try:
        port = split_address(f"host:{written_port}")[1] if written_port else None
    except ValueError:
        raise ValueError("the port is not a number between 1 and 65535") from None
    name, percent, zone = host.partition("%")
    return Url(scheme.lower(), name.lower() + percent + zone, port, path, query, userinfo)


def escape(target: str) -> str:
    """Percent-encode a path and query, keeping existing escapes."""
    return quote(target, safe="/?%:@!$&'()*+,;=~[]", errors="surrogateescape")


def server_name(host: str) -> str:
    """Return *host* as a TLS server name."""
    return host.partition("%")[0].removesuffix(".")


def host_header(host: str, port: int, scheme: str = "") -> str:
    """Return ``host:port`` in ASCII, without the default port of *scheme*. Raises UnicodeError."""
    name = host.partition("%")[0]
    if not name.isascii():
        name = name.encode("idna").decode()
    return join_address(name, None if port == DEFAULT_PORTS.get(scheme) else port)


def basic_authorization(userinfo: str) -> str:
    """Return the Authorization header for a URL's ``USER:PASSWORD``."""
    login = userinfo if ":" in userinfo else f"{userinfo}:"
    return "Basic " + b64encode(unquote_to_bytes(login.encode(errors="surrogateescape"))).decode()
