"""Responses for the directory."""

from typing import Annotated, Literal, NotRequired, TypedDict

from novacron.responses.people import ProjectRole


class DirectoryView(TypedDict):
    """The cluster's Active Directory or LDAP directory."""

    label: str
    servers: list[str]
    base: str
    group_base: Annotated[str, "Empty: the whole domain."]
    bind_user: str
    has_ca_certificate: bool
    name_attribute: Annotated[str, "Empty: sAMAccountName or uid."]
    user_filter: str
    lockout_threshold: Annotated[int, "0: only what the directory's policies say."]
    recheck_seconds: float
    warnings: NotRequired[Annotated[list[str], "Only after a change: what does not work."]]


class DirectoryServer(TypedDict):
    """One server of the directory, as a voter reaches it."""

    url: str
    problem: Annotated[str | None, "Null if it works."]
    remedy: str | None


class DirectoryPerson(TypedDict):
    """What a person would get with the right password."""

    dn: str
    id: Annotated[str, "The objectGUID or entryUUID."]
    state: Literal["active", "disabled", "expired", "removed"]
    login_name: Annotated[
        str, "What to log in with. It has the domain if a local user is so named."
    ]
    user: Annotated[str, "The person's name in the cluster."]
    is_new: bool
    groups: Annotated[list[str], "Also the primary and the nested ones."]
    cluster_role: str | None
    projects: list[ProjectRole]
    refusal: Annotated[str | None, "Why the login would be refused."]
    remedy: str | None


class DirectoryTest(TypedDict):
    """Whether the settings of the directory work."""

    servers: list[DirectoryServer]
    kind: Annotated[Literal["Active Directory", "LDAP"] | None, "Null if no server works."]
    lockout_threshold: Annotated[int | None, "The failures that lock a person out there."]
    lockout_window_seconds: Annotated[float | None, "How long the directory remembers a failure."]
    problem: Annotated[str | None, "Why users cannot be looked up, although a server works."]
    remedy: str | None
    person: DirectoryPerson | None
