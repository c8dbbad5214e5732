"""Errors of the cluster state."""

from __future__ import annotations

from typing import ClassVar

from novacron.errors import (
    ConflictError,
    InvalidError,
    NovaCronError,
    TransientError,
    UnavailableError,
)


class StateError(NovaCronError):
    """An operation on the cluster state failed."""

    code: ClassVar[str] = "state"


class StateInvalidError(StateError, InvalidError):
    """A key, value or commit is invalid."""

    code: ClassVar[str] = "state.invalid"


class VoterRequiredError(StateInvalidError):
    """A non-voter tried to change a record that grants access."""

    code: ClassVar[str] = "state.voter_required"


def voter_required_error() -> VoterRequiredError:
    return VoterRequiredError(
        "only a voter can change the cluster's tokens, certificates and voters",
        remedy="run the command on a voter; `novacron cluster status` lists them",
    )


class StateUnavailableError(StateError, TransientError):
    """No voter is reachable, or there is no quorum. Nothing was changed."""

    code: ClassVar[str] = "state.away"


class StateUnknownError(StateError, UnavailableError):
    """A write got no response and may or may not have been applied. Read before retrying."""

    code: ClassVar[str] = "state.outcome_unknown"


class StateCompactedError(StateError, ConflictError):
    """The revision was compacted or is from an earlier epoch; list again and watch from there."""

    code: ClassVar[str] = "state.compacted"


class StateFullError(StateError, UnavailableError):
    """The cluster state is out of space. Reads and deletes still work."""

    code: ClassVar[str] = "state.full"


class SecretUnavailableError(StateError, UnavailableError):
    """A secret cannot be sealed or opened until another node is reachable or upgraded."""

    code: ClassVar[str] = "state.secret_unavailable"


class VoterError(StateError, UnavailableError):
    """etcd cannot run on this node, or rejected a request."""

    code: ClassVar[str] = "state.voter"


class VoterRefusedError(StateError, ConflictError):
    """A membership change was rejected as unsafe."""

    code: ClassVar[str] = "state.refused"


class BackupInvalidError(StateError, InvalidError):
    """A cluster backup is corrupt, too large or from another cluster."""

    code: ClassVar[str] = "state.backup_invalid"
