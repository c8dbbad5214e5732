"""Request records of the operations on the identity provider."""

from pydantic import Field

from novacron.api.operations.base_requests import Request
from novacron.api.operations.login_requests import Verifier

_TEXT = r"^[^\x00-\x1f\x7f]*$"
_URL = "^https?://[!-~]+$"
_CARRY_OVER = "A former issuer. Each of its users becomes the person with the same subject at this provider. Give it only if the provider is the same, under a new URL."
_FORCE = "Go ahead even if no user keeps the role admin, which otherwise gets the error `login.last_administrator`."
_FORCE_CHANGE = f"{_FORCE} A token needs no force."
_DRY_RUN = "Only check the provider, and report what would change."


class SetProvider(Request):
    """The cluster's OpenID Connect provider."""

    issuer: str = Field(min_length=1, max_length=500, description="The provider's issuer URL.")
    client_id: str = Field(
        min_length=1, max_length=256, pattern=_TEXT, description="The cluster's id at the provider."
    )
    client_secret: str = Field(
        "", max_length=1024, repr=False, description="Empty for a public client."
    )
    label: str = Field(
        "", max_length=64, pattern=_TEXT, description="Its name on the login page; empty: its host."
    )
    scopes: str = Field(
        "",
        max_length=500,
        pattern=_TEXT,
        description="Separated by spaces. Empty: openid, profile, email and, if offered, groups.",
    )
    name_claim: str = Field(
        "preferred_username", min_length=1, max_length=200, description="Names a new user."
    )
    groups_claim: str = Field(
        "groups",
        min_length=1,
        max_length=200,
        description="Lists the groups, in the ID token or userinfo. Dots lead into objects, and commas separate several claims.",
    )
    ca_certificate: str = Field(
        "", max_length=32768, description="The provider's CA in PEM; empty: the hosts' CAs."
    )
    proxy: str = Field(
        "", max_length=500, description="An HTTP proxy's URL, or `env` for that in https_proxy."
    )
    device_client_id: str = Field(
        "", max_length=256, pattern=_TEXT, description="A second client for the device flow."
    )
    device_client_secret: str = Field(
        "", max_length=1024, repr=False, description="The secret of that second client."
    )
    device_public: bool = Field(False, description="Whether the device flow sends no secret.")
    resource: str = Field(
        "", max_length=500, pattern=_TEXT, description="The resource to ask for, as AD FS needs."
    )
    carry_over_from: str = Field("", max_length=500, description=_CARRY_OVER)
    dry_run: bool = Field(False, description=_DRY_RUN)
    force: bool = Field(False, description=_FORCE_CHANGE)


class EditProvider(Request):
    """Changes to the provider. Null keeps a setting, and an empty text restores its default."""

    issuer: str | None = Field(
        None, min_length=1, max_length=500, description="The provider's issuer URL."
    )
    client_id: str | None = Field(
        None, min_length=1, max_length=256, pattern=_TEXT, description="The cluster's id there."
    )
    client_secret: str | None = Field(
        None, max_length=1024, repr=False, description="Empty for a public client."
    )
    label: str | None = Field(
        None, max_length=64, pattern=_TEXT, description="Its name on the login page."
    )
    scopes: str | None = Field(
        None, max_length=500, pattern=_TEXT, description="Separated by spaces."
    )
    name_claim: str | None = Field(None, max_length=200, description="Names a new user.")
    groups_claim: str | None = Field(None, max_length=200, description="Lists the groups.")
    ca_certificate: str | None = Field(
        None, max_length=32768, description="The provider's CA in PEM."
    )
    proxy: str | None = Field(
        None, max_length=500, description="An HTTP proxy's URL, or `env` for that in https_proxy."
    )
    device_client_id: str | None = Field(
        None, max_length=256, pattern=_TEXT, description="A second client for the device flow."
    )
    device_client_secret: str | None = Field(
        None, max_length=1024, repr=False, description="The secret of that second client."
    )
    device_public: bool | None = Field(None, description="Whether the device flow sends no secret.")
    resource: str | None = Field(
        None, max_length=500, pattern=_TEXT, description="The resource to ask for, as AD FS needs."
    )
    carry_over_from: str = Field("", max_length=500, description=_CARRY_OVER)
    dry_run: bool = Field(False, description=_DRY_RUN)
    force: bool = Field(False, description=_FORCE_CHANGE)


class RemoveProvider(Request):
    """The removal of the provider."""

    force: bool = Field(False, description=_FORCE)


class BeginProviderTest(Request):
    """A trial login through the provider."""

    redirect_uri: str = Field(
        pattern=_URL,
        max_length=1000,
        description="Where the provider sends a browser back to; it must be registered there.",
    )
    browser: bool = Field(
        False, description="Use the browser's flow although the provider has a device flow."
    )


class FinishProviderTest(Request):
    """The proof of a trial login."""

    code: str = Field(
        min_length=1,
        max_length=4000,
        repr=False,
        description="The device code, or the code that the browser came back with.",
    )
    verifier: Verifier = Field(repr=False, description="From the beginning of this test.")
    redirect_uri: str | None = Field(
        None,
        pattern=_URL,
        max_length=1000,
        description="As at the beginning of a test in a browser; null for the device flow.",
    )
