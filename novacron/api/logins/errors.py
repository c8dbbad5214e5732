"""Errors of logins, users, the identity provider and the directory."""

from __future__ import annotations

from novacron.api.errors import UnauthenticatedError
from novacron.errors import (
    ApiError,
    ConflictError,
    DeniedError,
    InvalidError,
    NotFoundError,
    RateLimitedError,
    RemoteProtocolError,
    UnavailableError,
)


class LoginRefusedError(ApiError, DeniedError):
    """The password, the code or the provider's response does not prove who the person is."""

    code = "login.refused"


class WrongCodeError(LoginRefusedError):
    """The code of a second factor is wrong or was already used."""


class LoginEndedError(UnauthenticatedError):
    """The login has expired or was revoked, or does not work from this address."""

    code = "login.ended"


class NoAccessError(ApiError, DeniedError):
    """The person is known, but is disabled or has no role."""

    code = "login.no_access"


class LoginThrottledError(RateLimitedError):
    """Too many logins have failed, or have gone to the identity provider."""

    code = "login.throttled"


class LoginUnavailableError(ApiError, UnavailableError):
    """No voter with a quorum can be reached."""

    code = "login.unavailable"


class LoginBusyError(ApiError, UnavailableError):
    """Too many logins of the same kind are waiting."""

    code = "login.busy"


class AccountNotFoundError(ApiError, NotFoundError):
    """The user, login, grant, group, project or provider does not exist."""

    code = "login.not_found"


class AccountConflictError(ApiError, ConflictError):
    """The change does not fit the user or the records as they are."""

    code = "login.conflict"


class LastAdministratorError(ApiError, ConflictError):
    """The change would lock out every administrator, and was not forced."""

    code = "login.last_administrator"


class TemporaryPasswordError(ApiError, ConflictError):
    """The password is right, but opens a login only together with a new one."""

    code = "login.temporary_password"


class AccountInvalidError(ApiError, InvalidError):
    """The fields of a request do not fit together."""

    code = "login.invalid"


class ProviderUnavailableError(ApiError, UnavailableError):
    """The identity provider does not respond."""

    code = "login.provider_unavailable"


class DirectoryUnavailableError(ApiError, UnavailableError):
    """No server of the directory responds, is trusted and accepts the service account."""

    code = "login.directory_unavailable"


class ProviderResponseError(ApiError, RemoteProtocolError):
    """The identity provider's response is invalid, or rejects the cluster as its client."""

    code = "login.provider_response"
