"""Request records of the operations on the directory."""

from typing import Annotated

from pydantic import Field

from novacron.api.operations.base_requests import Request

_TEXT = r"^[^\x00-\x1f\x7f]*$"

Name = Annotated[str, Field(max_length=1000, pattern=_TEXT)]
Servers = Annotated[list[Name], Field(min_length=1, max_length=5)]
BindUser = Annotated[str, Field(min_length=1, max_length=1000, pattern=_TEXT)]
Password = Annotated[str, Field(min_length=1, max_length=1024)]
Certificate = Annotated[str, Field(max_length=32768)]
Label = Annotated[str, Field(max_length=64, pattern=_TEXT)]
Attribute = Annotated[str, Field(max_length=100, pattern="^([A-Za-z][A-Za-z0-9-]*)?$")]
Threshold = Annotated[int, Field(ge=0, le=1000)]
Interval = Annotated[float, Field(ge=5, le=3600)]

_SERVERS = "Each is ldaps://HOST, or ldap://HOST for StartTLS. The first that works is used."
_BIND_USER = "The service account that reads the directory: USER@DOMAIN, or a DN."
_PASSWORD = "The service account's password. It is stored sealed."
_BASE = "The DN below which the people are; empty: the whole domain."
_GROUP_BASE = "The DN below which the groups are; empty: the whole domain."
_CA = "The servers' CA in PEM; empty: the hosts' CAs."
_LABEL = "Its name on the login page; empty: the domain."
_ATTRIBUTE = "Holds the name that people log in with; empty: sAMAccountName or uid."
_FILTER = "An LDAP filter. Whom it does not match counts as removed."
_THRESHOLD = "The failures that lock a person out, if the service account cannot read that policy."
_INTERVAL = "How often each voter compares the users with the directory."


class _Change(Request):
    end_access: bool = Field(
        False, description="Accept settings with which some of today's users lose their access."
    )


class SetDirectory(_Change):
    """The cluster's Active Directory or LDAP directory."""

    servers: Servers = Field(description=_SERVERS)
    bind_user: BindUser = Field(description=_BIND_USER)
    bind_password: Password = Field(repr=False, description=_PASSWORD)
    base: Name = Field("", description=_BASE)
    group_base: Name = Field("", description=_GROUP_BASE)
    ca_certificate: Certificate = Field("", description=_CA)
    label: Label = Field("", description=_LABEL)
    name_attribute: Attribute = Field("", description=_ATTRIBUTE)
    user_filter: Name = Field("", description=_FILTER)
    lockout_threshold: Threshold = Field(0, description=_THRESHOLD)
    recheck_seconds: Interval = Field(60, description=_INTERVAL)


class EditDirectory(_Change):
    """Changes to the directory. Null keeps a setting."""

    servers: Servers | None = Field(None, description=_SERVERS)
    bind_user: BindUser | None = Field(None, description=_BIND_USER)
    bind_password: Password | None = Field(None, repr=False, description=_PASSWORD)
    base: Name | None = Field(None, description=_BASE)
    group_base: Name | None = Field(None, description=_GROUP_BASE)
    ca_certificate: Certificate | None = Field(None, description=_CA)
    label: Label | None = Field(None, description=_LABEL)
    name_attribute: Attribute | None = Field(None, description=_ATTRIBUTE)
    user_filter: Name | None = Field(None, description=_FILTER)
    lockout_threshold: Threshold | None = Field(None, description=_THRESHOLD)
    recheck_seconds: Interval | None = Field(None, description=_INTERVAL)


class RemoveDirectory(Request):
    """The removal of the directory."""

    force: bool = Field(
        False,
        description="Go ahead even if no user keeps the role admin, which otherwise gets the error `login.last_administrator`.",
    )


class TryDirectory(Request):
    """A test of the directory."""

    name: str = Field(
        "", max_length=256, pattern=_TEXT, description="A person's name, as for a login."
    )
