"""What an administrator says about an alert receiver of the cluster, secrets included."""

import re
import ssl
from collections.abc import Iterator
from typing import Annotated, Final, Literal

from pydantic import BaseModel, ConfigDict, Field, field_validator

from novacron.config.rules import is_email_address, is_host_and_port
from novacron.config.schema import URL
from novacron.parsing import pem, urls
from novacron.parsing.address import join_address
from novacron.vm.settings import NAME_PATTERN

Address = Annotated[str, Field(max_length=320)]

_HTTP_FIELDS: Final = ("url", "authorization")
_MAIL_FIELDS: Final = ("server", "tls", "to", "sender", "user", "password")
_MAX_CA_CHARS: Final = 16_384
_MIN_SECRET_PATH_CHARS: Final = 16
"""A shorter path, such as /alerts, holds no token, and masking it would garble the log."""


class ReceiverDefinition(BaseModel):
    """An alert receiver. Unknown fields, which a later release may have stored, are ignored."""

    model_config = ConfigDict(frozen=True, defer_build=True, hide_input_in_errors=True)

    name: str = Field(pattern=NAME_PATTERN, description="The receiver's name.")
    kind: Literal["webhook", "mail", "alertmanager"] = Field(description="The kind of receiver.")
    url: str = Field(
        "", max_length=2048, repr=False, description="The URL of a webhook or an Alertmanager."
    )
    authorization: str = Field(
        "",
        max_length=4096,
        repr=False,
        description="A bearer token for `url`, or the whole value of the Authorization header.",
    )
    server: Address = Field("", description="For mail: `host:port` of the SMTP server.")
    tls: Literal["starttls", "implicit", "off"] = Field(
        "starttls", description="For mail: starttls is usual on port 587, implicit on 465."
    )
    to: tuple[Address, ...] = Field((), max_length=50, description="For mail: the recipients.")
    sender: Address = Field(
        "", description="For mail: the sender. Empty: novacron@ followed by the node's name."
    )
    user: Address = Field("", description="For mail: the user to log in as. Empty: no login.")
    password: str = Field(
        "", max_length=1024, repr=False, description="For mail: the user's password."
    )
    server_ca: str = Field(
        "",
        max_length=_MAX_CA_CHARS,
        description="CA certificates in PEM, trusted for this server besides those of the node.",
    )

    @field_validator("server_ca")
    @classmethod
    def _tidy_ca(cls, text: str) -> str:
        tidied = pem.tidy(text)
        # It is stored and validated again, so it must still fit.
        return tidied if len(tidied) <= _MAX_CA_CHARS else text.encode("ascii", "replace").decode()

    def shown_server(self) -> str:
        """Return the host and port of a receiver without faults, which viewers may see."""
        if self.kind == "mail":
            return self.server
        url = urls.parse(self.url)
        return join_address(url.host, url.port)

    def secrets(self) -> list[str]:
        """Return the texts that no log or error may show, for a receiver without faults."""
        found = [self.password, self.authorization.rpartition(" ")[2]]
        if self.url:
            url = urls.parse(self.url)
            found += [part for part in (url.path, url.query) if len(part) >= _MIN_SECRET_PATH_CHARS]
        return list(filter(None, found))

    def faults(self) -> Iterator[str]:
        """Yield why the receiver cannot work. No value is quoted, since it may be a secret."""
        is_mail = self.kind == "mail"
        for field in _HTTP_FIELDS if is_mail else _MAIL_FIELDS:
            if getattr(self, field) != ReceiverDefinition.model_fields[field].default:
                yield f"`{field}` does not apply to the kind {self.kind}"
        yield from self._mail_faults() if is_mail else self._url_faults()
        for field in ("authorization", "user", "password"):
            if not re.fullmatch(r"([!-~]([ -~]*[!-~])?)?", getattr(self, field)):
                yield f"the {field} is not one line of ASCII without surrounding spaces"
        if self.server_ca and not _has_certificates(self.server_ca):
            yield "the server's CA is not a certificate in PEM"

    def _url_faults(self) -> Iterator[str]:
        if not self.url:
            yield "the URL is missing"
        elif not re.fullmatch(URL, self.url):
            yield "the URL is not one http:// or https:// URL without user and password"
        else:
            try:
                _ = urls.parse(self.url).authority
            except UnicodeError:
                yield "the URL's host is no valid DNS name; it may have an invisible character"
            except ValueError as exc:
                yield str(exc)

    def _mail_faults(self) -> Iterator[str]:
        if not (is_host_and_port(self.server) and self.server.isprintable()):
            yield "the mail server must be given as host:port"
        if not self.to:
            yield "the mail has no recipient"
        if not all(map(is_email_address, self.to)):
            yield "a recipient is not an email address like name@example.org"
        if self.sender and not is_email_address(self.sender):
            yield "the sender is not an email address like name@example.org"
        if bool(self.user) != bool(self.password):
            yield "the user and the password must be given together"
        if self.password and self.tls == "off":
            yield "without TLS the password would be sent unencrypted"


def _has_certificates(text: str) -> bool:
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (ssl.SSLError, ValueError):
        return False
    return True
