"""http and https URLs, read as curl reads them. Nothing here resolves a name."""

from __future__ import annotations

import re

from novacron.address import join_address, partition_address, split_address
from novacron.record import Record

DEFAULT_PORTS = {"http": 80, "https": 443}

# Texts, not compiled here: few commands need more than one of them.
_URL = r"(?:([A-Za-z][A-Za-z0-9+.-]*)://)?(?:([^/?#]*)@)?([^/?#]*)([^?#]*)(?:\?([^#]*))?(?:#.*)?"
_HOST_NAME = r"[^\s!\"$%&'()*+,:;<=>\\^`{|}]+"
_IPV6 = r"[0-9A-Fa-f.]*(:[0-9A-Fa-f.]*){2,8}(%[\w.-]+)?"


class Url(Record):
    """A URL taken apart."""

    scheme: str
    """In lower case; empty if the text had none."""
    host: str
    """In lower case, without brackets."""
    port: int | None
    """None if the text had none."""
    path: str = ""
    query: str = ""
    userinfo: str = ""
    """``USER:PASSWORD`` as it was written."""

    def __repr__(self) -> str:
        # The other parts may be secrets.
        return f"Url({self.scheme}://{join_address(self.host, self.port)})"

    @property
    def prefix(self) -> str:
        """The path as the beginning of other paths: escaped, without dot segments or a final slash."""
        if not self.path.strip("/"):
            return ""
        from posixpath import normpath

        return escape(normpath("/" + self.path.lstrip("/"))).rstrip("/")


def parse(text: str) -> Url:
    """``[SCHEME://][USER:PASSWORD@]HOST[:PORT][/PATH][?QUERY][#FRAGMENT]``.

    Raises:
      ValueError: says what is wrong without repeating *text*, which may hold a password.
    """
    text = text.strip().lstrip("\ufeff")
    found = re.fullmatch(_URL, text)
    if found is None or re.search(r"[\x00-\x20\x7f]", text):
        raise ValueError("it contains a space or a control character")
    scheme, userinfo, authority, path, query = (part or "" for part in found.groups())
    host, written_port = partition_address(authority)
    if not host:
        raise ValueError("it has no host")
    if ":" in host and not authority.startswith("["):
        raise ValueError("an IPv6 address needs brackets, as in [::1]")
    host = host.replace("%25", "%", 1)
    if "[" in host or "]" in host or not re.fullmatch(_IPV6 if ":" in host else _HOST_NAME, host):
        raise ValueError("its host is neither a name nor an IP address")
    try:
        port = split_address(f"host:{written_port}")[1] if written_port else None
    except ValueError:
        raise ValueError("its port is not a number between 1 and 65535") from None
    name, percent, zone = host.partition("%")
    return Url(scheme.lower(), name.lower() + percent + zone, port, path, query, userinfo)


def escape(target: str) -> str:
    """A path and query as they are sent. What is escaped already stays so."""
    from urllib.parse import quote

    return quote(target, safe="/?%:@!$&'()*+,;=~[]", errors="surrogateescape")


def server_name(host: str) -> str:
    """*host* as a certificate names it."""
    return host.partition("%")[0].removesuffix(".")


def host_header(host: str, port: int, scheme: str = "") -> str:
    """``host:port`` in ASCII, without the default port of *scheme*. Raises UnicodeError."""
    name = host.partition("%")[0]
    if not name.isascii():
        name = name.encode("idna").decode()
    return join_address(name, None if port == DEFAULT_PORTS.get(scheme) else port)


def basic_authorization(userinfo: str) -> str:
    """The value of an Authorization header for ``USER:PASSWORD`` from a URL."""
    from base64 import b64encode
    from urllib.parse import unquote_to_bytes

    login = userinfo if ":" in userinfo else f"{userinfo}:"
    return "Basic " + b64encode(unquote_to_bytes(login.encode(errors="surrogateescape"))).decode()
