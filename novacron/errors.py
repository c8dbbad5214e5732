"""The error taxonomy: where something failed, and what the caller can do about it.

Every error NovaCron raises on purpose derives from :class:`NovaCronError` and combines two axes by
inheritance: *where* (``DatabaseError``, ``NetworkError``, …) and *what the caller can do*
(``TransientError`` retry, ``InvalidError`` fix the input, …). Boot retries on the second axis
alone; the API maps the second axis to status codes in one table. Foreign exceptions are mapped
once, in the file that imports the foreign library.
"""

from __future__ import annotations

from typing import ClassVar, Final, Literal, Self, get_args

Missing = Literal[
    "alert_receiver",
    "backup",
    "backup_schedule",
    "backup_target",
    "boot_report",
    "certificate",
    "component",
    "configuration_key",
    "device",
    "directory",
    "disk",
    "file",
    "firewall_rule",
    "grant",
    "group",
    "image",
    "lock",
    "login",
    "migration",
    "model",
    "network",
    "nic",
    "node",
    "pool",
    "process",
    "project",
    "provider",
    "replica",
    "repository",
    "route",
    "site",
    "site_copy",
    "site_protection",
    "site_round",
    "snapshot",
    "source",
    "task",
    "token",
    "transfer",
    "trash_entry",
    "user",
    "vm",
    "volume",
    "unknown",
]
"""What a not-found error misses; part of the public interface. unknown: an earlier release said it."""
MISSING_KINDS: Final[tuple[Missing, ...]] = get_args(Missing)


class NovaCronError(Exception):
    """The base of all NovaCron errors: what failed, why, and what to do.

    Args:
      what: What failed, one clause, no trailing full stop ("cannot listen on 127.0.0.1:7400").
      why: The cause as far as it is known ("the port is in use by pid 4711 (nginx)").
      remedy: What to do about it, imperative ("stop that process or set api.port").
      key: The configuration key concerned, dotted ("api.port").
      missing: For a :class:`NotFoundError` whose class does not say it, the kind of thing.

    No argument may hold a secret: all reach logs, reports and API responses.
    """

    code: ClassVar[str] = "novacron.error"  # stable dotted identifier; part of the public interface

    retryable: ClassVar[bool] = False  # whether the same call may succeed later

    node: str = ""  # name of the node on which it happened, once it has left that node

    missing: Missing = "unknown"  # read it with missing_of

    elsewhere: dict[str, str] | None = None  # where a missing VM is, unless it was deleted

    def __init__(
        self, what: str, *, why: str = "", remedy: str = "", key: str = "", missing: object = None
    ) -> None:
        super().__init__(what)
        if missing is not None:
            # A later release may report a kind that this one does not document.
            self.missing = next((one for one in MISSING_KINDS if one == missing), "unknown")
        self.what = what
        self.why = why
        self.remedy = remedy
        self.key = key

    def on_node(self, name: object) -> Self:
        """Record the node that reported this error, unless that only passed it on."""
        self.node = self.node or str(name or "")
        return self

    def __str__(self) -> str:
        text = self.what
        if self.why:
            text += f": {self.why}"
        if self.remedy:
            text += f". {self.remedy[0].upper()}{self.remedy[1:]}"
        if self.key:
            text += f" [{self.key}]"
        return text


# --- What the caller can do -----------------------------------------------------------------------


class TransientError(NovaCronError):
    """Retry: the same call may succeed later."""

    code = "novacron.transient"
    retryable = True


class UnansweredError(TransientError):
    """No response came, so the change may have been applied: check before retrying."""

    code = "novacron.unanswered"


class UnavailableError(NovaCronError):
    """The resource is unavailable on this host or at this time: degrade."""

    code = "novacron.unavailable"


class InvalidError(NovaCronError):
    """Fix the input: the same call will fail again."""

    code = "novacron.invalid"


class DeniedError(NovaCronError):
    """Not allowed for this caller."""

    code = "novacron.denied"


class NotFoundError(NovaCronError):
    """The named resource does not exist."""

    code = "novacron.not_found"


def missing_of(error: NovaCronError) -> dict[str, Missing]:
    """Return the member ``missing`` for *error*; nothing unless it is a not-found error.

    One that only rewords its cause misses the same.
    """
    if not isinstance(error, NotFoundError):
        return {}
    while error.missing == "unknown" and isinstance(error.__cause__, NotFoundError):
        error = error.__cause__
    return {"missing": error.missing}


class ConflictError(NovaCronError):
    """The state changed concurrently, or the resource is in use."""

    code = "novacron.conflict"


class LimitError(NovaCronError):
    """Slow down or send less; the message names the limit."""

    code = "novacron.limit"


class LocalProtocolError(NovaCronError):
    """A local bug: this side was about to violate the protocol."""

    code = "novacron.local_protocol"


class RemoteProtocolError(NovaCronError):
    """The peer violated the protocol: disconnect it."""

    code = "novacron.remote_protocol"


# --- Where it failed ------------------------------------------------------------------------------


class ConfigError(NovaCronError):
    """An error in the configuration."""

    code = "config"


class BootError(NovaCronError):
    """An error in the boot engine."""

    code = "boot"


class EnvironmentProbeError(NovaCronError):
    """An error while probing the host's environment."""

    code = "environment"


class SecurityError(NovaCronError):
    """An error in secrets, certificates, tokens or the audit log."""

    code = "security"


class DatabaseError(NovaCronError):
    """A database error."""

    code = "database"


class CacheError(NovaCronError):
    """A cache error."""

    code = "cache"


class NetworkError(NovaCronError):
    """An error in listeners or peer sessions."""

    code = "network"


class DwcpError(NovaCronError):
    """An error in a data transfer between nodes."""

    code = "dwcp"


class VmError(NovaCronError):
    """The base of errors about VMs, images and disks, and about tasks, which share their codes."""

    code = "vm"


class VmNotFoundError(VmError, NotFoundError):
    """A VM, or anything else of the orchestration, does not exist; *missing* says what."""

    code = "vm.not_found"


class VmConflictError(VmError, ConflictError):
    """The VM's state forbids the operation, or the name, port or image is in use."""

    code = "vm.conflict"


class VmInvalidError(VmError, InvalidError):
    """A name, size, image or option that cannot work."""

    code = "vm.invalid"


class ApiError(NovaCronError):
    """An error in the REST API."""

    code = "api"


class StaleETagError(ApiError, ConflictError):
    """The resource no longer has the ETag in the request's ``If-Match``."""

    code = "api.stale_etag"


class AlreadyExistsError(StaleETagError):
    """The resource exists, and the request has ``If-None-Match: *``."""

    code = "api.exists"


class RateLimitedError(ApiError, LimitError):
    """The caller sends more than ``api.rate_limit`` allows."""

    code = "api.rate_limited"

    def __init__(self, what: str, *, retry_after: float, **fields: str) -> None:
        super().__init__(what, **fields)
        self.retry_after = retry_after  # seconds until the same call would pass


class MonitoringError(NovaCronError):
    """An error in metrics or monitoring."""

    code = "monitoring"


class NativeError(NovaCronError):
    """An error in the C extension."""

    code = "native"
