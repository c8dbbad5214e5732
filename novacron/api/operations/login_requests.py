"""Request records of the operations on logins, users and groups."""

from typing import Annotated, Literal

from pydantic import AfterValidator, Field

from novacron.api.operations.base_requests import Request

_NAME = "^[A-Za-z0-9][A-Za-z0-9._@+-]{0,63}$"
_PROJECT = "^[A-Za-z0-9]([A-Za-z0-9-]{0,30}[A-Za-z0-9])?$"
_TEXT = r"^[^\x00-\x1f\x7f]*$"

UserName = Annotated[str, Field(pattern=_NAME), AfterValidator(str.lower)]
LoginName = Annotated[
    str,
    Field(pattern=r"^[^\x00-\x1f\x7f]{1,256}$"),
    AfterValidator(lambda name: name.strip().lower()),
]
ProjectName = Annotated[str, Field(pattern=_PROJECT), AfterValidator(str.lower)]
NewPassword = Annotated[str, Field(min_length=12, max_length=256)]
Code = Annotated[str, Field(max_length=64)]
Temporary = Annotated[
    bool,
    Field(
        description="Whether the user must replace the password at the next login. Without a second factor, no recovery codes come with it."
    ),
]
Verifier = Annotated[str, Field(pattern="^[A-Za-z0-9_-]+$", min_length=43, max_length=128)]


class _FromClient(Request):
    origin: str = Field(
        "",
        pattern="^(https?://[!-~]{1,290})?$",
        description="A web page gives its origin. The login then works only from the caller's address, and `POST /session` turns it into a cookie.",
    )


class _Proof(Request):
    password: str = Field(max_length=1024, repr=False, description="The current password.")
    code: Code = Field("", repr=False, description="A TOTP code or a recovery code.")


class LogIn(_FromClient, _Proof):
    """The proof of a local user, or of one of the directory."""

    user: LoginName = Field(
        description="The user's name. In the directory, NAME@DOMAIN and DOMAIN\\NAME work too."
    )
    new_password: NewPassword | None = Field(
        None,
        repr=False,
        description="Replaces a temporary password, which otherwise gets the error `login.temporary_password`.",
    )


class BeginRedirect(Request):
    """A login through the provider in a browser."""

    redirect_uri: str = Field(
        pattern="^https?://[!-~]+$",
        max_length=1000,
        description="Where the provider sends the browser back to; it must be registered there.",
    )


class FinishRedirect(_FromClient, BeginRedirect):
    """What the provider sent the browser back with."""

    code: str = Field(min_length=1, max_length=4000, repr=False, description="From the provider.")
    state: str = Field(max_length=200, description="From the provider.")
    verifier: Verifier = Field(repr=False, description="From the beginning of this login.")


class FinishDevice(Request):
    """A login that the person confirms on another device."""

    device_code: str = Field(
        min_length=1, max_length=4000, repr=False, description="From the beginning of this login."
    )
    verifier: Verifier = Field(repr=False, description="From the beginning of this login.")


class ListLogins(Request):
    """A selection of logins."""

    user: UserName | None = Field(None, description="Only the logins of this user.")


class OfLogin(Request):
    """One login."""

    id: str = Field(
        pattern="^[A-Za-z0-9]{1,32}$", description="The login's id, or `current` for the caller's."
    )


class _SecondFactor(Request):
    totp_secret: str | None = Field(
        None,
        pattern="^([A-Z2-7]{32})?$",
        repr=False,
        description="A new TOTP secret of 20 random bytes in base32, or empty for no second factor. Either renews the recovery codes.",
    )
    totp_code: Code | None = Field(
        None, repr=False, description="A code from the new secret, to check the app's setup."
    )


class ChangeAccount(_SecondFactor, _Proof):
    """New credentials of the caller, with the current ones."""

    new_password: NewPassword | None = Field(None, repr=False, description="The new password.")
    new_recovery_codes: bool = Field(
        False, description="Whether to renew the recovery codes although the second factor stays."
    )


class OfUser(Request):
    """One user."""

    user: UserName = Field(description="The user's name.")


class AddUser(_SecondFactor):
    """A new local user."""

    name: UserName = Field(description="The user's name; it is stored in lower case.")
    password: NewPassword = Field(repr=False, description="The user's password.")
    role: Literal["viewer", "operator", "admin"] | None = Field(
        None, description="The role in the whole cluster. Null: only what projects grant."
    )
    temporary: Temporary = False


class EditUser(OfUser):
    """Changes to a user."""

    role: Literal["viewer", "operator", "admin", "none"] | None = Field(
        None, description="The role in the whole cluster."
    )
    disabled: bool | None = Field(None, description="Whether to end and refuse the user's logins.")


class ResetUser(_SecondFactor, OfUser):
    """New credentials of a local user."""

    password: NewPassword | None = Field(None, repr=False, description="The new password.")
    temporary: Temporary = False


class OfGrant(OfUser):
    """A user's role in a project."""

    project: ProjectName = Field(description="The project's name or id.")


class SetGrant(OfGrant):
    """A role for a user in a project."""

    role: Literal["viewer", "operator"] = Field(description="The role in the project.")


class RenameProject(Request):
    """A new name for a project that holds nothing."""

    project: ProjectName = Field(description="The project's name or id.")
    name: ProjectName = Field(description="Its new name: up to 32 letters, digits and -.")


class _OfGroup(Request):
    group: str = Field(
        min_length=1,
        max_length=256,
        pattern=_TEXT,
        description="The group's name, exactly as the provider or the directory reports it.",
    )


class OfGroup(Request):
    """One group of the provider."""

    group: str = Field(
        min_length=1,
        max_length=256,
        pattern=_TEXT,
        description="The group's name or id. In a path, a name with a slash needs the id.",
    )


class UnmapGroup(_OfGroup):
    """Roles to take from a group."""

    project: ProjectName | None = Field(None, description="Only the role in this project.")


class MapGroup(_OfGroup):
    """A role for the members of a group."""

    role: Literal["viewer", "operator", "admin"] = Field(
        description="admin only without a project."
    )
    project: ProjectName | None = Field(None, description="Null: the whole cluster.")
