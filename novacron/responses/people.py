"""Responses for logins, users and groups."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.fields import Timestamp
from novacron.responses.plans import Planned
from novacron.responses.trust import UserTokens


class ProjectRole(TypedDict):
    """A role in one project."""

    project: str
    role: str


class LoginOptions(TypedDict):
    """The ways to log in."""

    password: Annotated[bool, "Whether the cluster has local users or a directory."]
    provider: Annotated[str | None, "The label of the identity provider, if there is one."]
    directory: NotRequired[Annotated[str, "The label of the directory, if there is one."]]


class LoginView(TypedDict):
    """A login of a person."""

    id: str
    user: str
    client: Literal["browser", "program"]
    address: Annotated[str, "Where it was opened from."]
    created_at: Timestamp
    expires_at: Timestamp
    current: Annotated[bool, "Whether it is the caller's."]


class LoginList(TypedDict):
    """Valid logins, oldest first."""

    logins: list[LoginView]


class LoginResult(TypedDict):
    """A new login, or what it still needs."""

    state: Literal["done", "code_required", "pending", "slow_down"]
    """code_required: repeat the call with a code. slow_down: add five seconds to the interval."""
    token: NotRequired[Annotated[str, "The login's secret, which is returned only here."]]
    login: NotRequired[LoginView | None]


class LoginRedirect(TypedDict):
    """The beginning of a login in a browser."""

    url: Annotated[str, "Where to send the browser."]
    state: Annotated[str, "What the provider will send back with the code."]
    verifier: Annotated[str, "A secret to keep for finishing the login."]


class DeviceLogin(TypedDict):
    """The beginning of a login that the person confirms on another device."""

    url: Annotated[str, "Where the person confirms it."]
    user_code: Annotated[str, "What the person enters or compares there."]
    device_code: Annotated[str, "A secret to keep for finishing the login."]
    verifier: Annotated[str, "Another such secret."]
    interval_seconds: Annotated[float, "How long to wait between attempts to finish."]
    expires_in_seconds: float


class Namesake(TypedDict):
    """Another user who may be the same person, and who has access or is disabled."""

    name: str
    disabled: bool


class UserView(TypedDict):
    """A person who may log in."""

    name: str
    source: Literal["local", "provider", "directory"]
    issuer: str | None
    subject: Annotated[str | None, "The user's id at the provider, or in the directory."]
    groups: Annotated[
        list[str], "What the provider reported at the last login, or the directory last."
    ]
    role: Annotated[str | None, "The user's own role in the whole cluster."]
    grants: Annotated[list[ProjectRole], "The user's own roles in projects."]
    cluster_role: Annotated[str | None, "The role that applies, groups included."]
    projects: Annotated[list[ProjectRole], "The roles that apply in projects, groups included."]
    disabled: bool
    has_totp: bool
    created_at: Timestamp
    last_login_at: Timestamp | None
    has_temporary_password: NotRequired[bool]
    """Whether the user must replace the password at the next login."""
    created_tokens: NotRequired[UserTokens | None]
    """Only of a user who was just removed: their tokens. The active ones are still valid."""
    namesakes: NotRequired[list[Namesake]]
    """Not in lists: users with the same subject, or the same name but for a suffix."""
    directory_state: NotRequired[Literal["active", "disabled", "expired", "removed"] | None]
    """Only of a user of the directory: what it last said of them."""


class AccountView(TypedDict):
    """The caller's own account."""

    user: Annotated[UserView | None, "Null for a token."]
    recovery_codes_left: Annotated[int | None, "Null for a token, and a user of the provider."]


class ProjectMember(TypedDict):
    """A user or a group with a role in a project."""

    name: str
    role: str


class ProjectMembers(TypedDict):
    """Who has a role in a project, by name. Roles in the whole cluster are left out."""

    users: list[ProjectMember]
    """Those who may log in. A provider's user is known from their first login on."""
    groups: Annotated[list[ProjectMember], "The groups of the identity provider."]


class ProjectRenamed(Planned):
    """A project that has a new name."""

    name: str
    former_name: str
    notes: Annotated[list[str], "What did not come along."]


class UserList(TypedDict):
    """Users, by name."""

    users: list[UserView]


class UserSecrets(TypedDict):
    """A user whose credentials were set."""

    user: UserView
    recovery_codes: list[str]
    """Each works once, in place of a TOTP code and past the limits on guessing. They are returned
    only here. Empty if the second factor stays, and with it the earlier ones; and with a temporary
    password and no second factor."""


class GroupView(TypedDict):
    """The roles of the members of a provider's group."""

    name: str
    id: NotRequired[Annotated[str, "Derived from the name; it fits into a path."]]
    role: Annotated[str | None, "In the whole cluster."]
    grants: list[ProjectRole]


class UserGrant(TypedDict):
    """A user's own role in one project."""

    id: Annotated[str, "USER/PROJECT_ID; it stays when the project is renamed."]
    user: str
    project: str
    project_id: str
    role: str


class GroupList(TypedDict):
    """The groups that have a role, by name."""

    groups: list[GroupView]
