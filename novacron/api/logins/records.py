"""Users, logins and roles in the cluster state. Only voters may write them: they grant access.

Times are seconds since the epoch.
"""

from __future__ import annotations

import hashlib
import secrets
import shlex
from typing import Final, Literal

from novacron.cluster.collections.collection import (
    SECRET_SUFFIX,
    TRANSIENT,
    Collection,
    Decision,
    Note,
    Omitted,
    Restore,
    Saved,
    SharedRecord,
)
from novacron.security.access.roles import Role

TEMPORARY_MARK: Final = ":temporary"
"""Follows the hash of a password that its user must replace. With it, no password matches in
release b6d326f0, which would ignore a field and open a login."""
DIRECTORY_ISSUER: Final = "ldap:"
"""The issuer of the directory's users. No provider has it, so earlier releases give them no rights."""

DirectoryState = Literal["active", "disabled", "expired", "removed"]


class Grant(SharedRecord):
    """A role in one project."""

    role: Role
    project_created_at: float
    """Tells the project from a later one of the same name."""


class Roles(SharedRecord):
    """What a user or a group may do."""

    role: Role | None = None  # In the whole cluster.
    grants: dict[str, Grant] = {}  # noqa: RUF012 - Pydantic copies it


class User(Roles):
    created_at: float
    generation: str
    """Random. A login is valid only while it has the same, so a new one ends them all, and a later
    user of this name inherits none."""
    disabled: bool = False
    has_totp: bool = False
    last_login_at: float | None = None
    issuer: str = ""
    """With :attr:`subject`, the identity of a provider's or the directory's user; empty for a local one."""
    subject: str = ""
    groups: tuple[str, ...] = ()  # As of the last login, or the last recheck of the directory.

    @property
    def source(self) -> Literal["local", "provider", "directory"]:
        if self.issuer == DIRECTORY_ISSUER:
            return "directory"
        return "provider" if self.issuer else "local"

    @property
    def directory_state(self) -> DirectoryState:
        """What the directory last said. It is no field, so that other users' records and tags stay."""
        state: DirectoryState = (self.model_extra or {}).get("in_directory", "active")
        return state


class Credentials(SharedRecord):
    password_hash: str
    totp_secret: str = ""  # Sealed.
    totp_step: int = 0  # Of the last accepted code; neither it nor an earlier one works again.
    recovery_hashes: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    """Where the user has logged in from, the latest last; see ``throttle``."""

    @property
    def is_temporary(self) -> bool:
        return self.password_hash.endswith(TEMPORARY_MARK)


class Group(Roles):
    """The roles of everybody whom the provider reports in the group *name*."""

    name: str


class Login(SharedRecord):
    user: str
    generation: str
    hash: str
    created_at: float
    expires_at: float
    address: str
    origin: str = ""
    """Of the page that opened it. Such a login works only from :attr:`address`."""


class Provider(SharedRecord):
    issuer: str
    client_id: str
    client_secret: str = ""  # Sealed.
    label: str
    scopes: str
    name_claim: str
    groups_claim: str
    ca_certificate: str = ""
    proxy: str = ""


class Directory(SharedRecord):
    """Empty texts stand for what is usual for the kind of directory."""

    servers: tuple[str, ...]
    bind_user: str
    bind_password: str  # Sealed.
    base: str = ""
    group_base: str = ""
    ca_certificate: str = ""
    label: str = ""
    name_attribute: str = ""
    user_filter: str = ""
    lockout_threshold: int = 0
    recheck_seconds: float = 60.0


def _restore_user(restore: Restore, name: str, user: User) -> Decision:
    """No earlier login fits the restored user, who has no second factor yet."""
    renewed = user.model_copy(update={"generation": secrets.token_hex(8), "has_totp": False})
    if user.source == "directory" and user.has_totp:
        command = f"novacron user reset {shlex.quote(name)} --totp"
        return Decision(renewed, Note(f"user {name}, without a second factor", command))
    if user.issuer:
        return Decision(renewed, Note(f"user {name}"))
    command = f"novacron user reset {shlex.quote(name)} --password{' --totp' * user.has_totp}"
    return Decision(renewed, Note(f"user {name}, without a password", command))


def _restore_group(restore: Restore, key: str, group: Group) -> Decision:
    return Decision(group, Note(f"the roles of group {group.name}"))


def _describe_omitted_provider(key: str, provider: Provider) -> Note:
    words = ["novacron", "provider", "set", provider.issuer, "--client-id", provider.client_id]
    words += ["--label", provider.label, "--scopes", provider.scopes]
    words += ["--name-claim", provider.name_claim, "--groups-claim", provider.groups_claim]
    words += [] if provider.client_secret else ["--public"]
    words += ["--provider-ca", "FILE"] if provider.ca_certificate else []
    words += ["--proxy", "URL"] if provider.proxy else []  # Its URL may hold a password.
    return Note(f"the identity provider {provider.label}", shlex.join(words))


def _describe_omitted_directory(key: str, directory: Directory) -> Note:
    words = ["novacron", "directory", "set", *directory.servers]
    for name, field in Directory.model_fields.items():
        value = getattr(directory, name)
        if name in ("servers", "bind_password") or value == field.default:
            continue
        if name == "ca_certificate":
            words += ["--directory-ca", "FILE"]
        elif name == "recheck_seconds":
            words += ["--recheck", f"{value:g}s"]
        else:
            words += [f"--{name.replace('_', '-')}", str(value)]
    return Note(f"the directory {directory.label}", shlex.join(words))


USERS: Final = Collection("users", User, Saved(_restore_user, access="people"), voters_only=True)
"""By name."""
CREDENTIALS: Final = Collection(
    f"credentials{SECRET_SUFFIX}",
    Credentials,
    Omitted(
        Note(
            "the passwords and second factors of local users",
            "novacron user reset USER --password --totp",
        )
    ),
    voters_only=True,
)
"""By name. Those of the directory's users have no password."""
GROUPS: Final = Collection(
    "groups", Group, Saved(_restore_group, access="people"), voters_only=True
)
"""By :func:`group_key`."""
LOGINS: Final = Collection(f"logins{SECRET_SUFFIX}", Login, TRANSIENT, voters_only=True)
"""By id. Revoking a login deletes it."""
PROVIDERS: Final = Collection(
    f"providers{SECRET_SUFFIX}",
    Provider,
    Omitted(
        Note("the identity provider", "novacron provider set ISSUER --client-id ID"),
        _describe_omitted_provider,
    ),
    voters_only=True,
)
PROVIDER_KEY: Final = "oidc"
DIRECTORIES: Final = Collection(
    f"directories{SECRET_SUFFIX}",
    Directory,
    # No release whose backups name only whole kinds has a directory.
    Omitted(None, _describe_omitted_directory),
    voters_only=True,
)
DIRECTORY_KEY: Final = "ldap"


def group_key(name: str) -> str:
    """Return the key of a group, whose name may be any text."""
    return hashlib.sha256(name.encode()).hexdigest()[:32]
