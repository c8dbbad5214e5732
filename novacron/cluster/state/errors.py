"""Errors of the shared state."""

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
    """In the state that the nodes of the cluster share."""

    code: ClassVar[str] = "state"


class StateInvalidError(StateError, InvalidError):
    """A key, a value or a change that no implementation takes."""

    code: ClassVar[str] = "state.invalid"


class VoterRequiredError(StateInvalidError):
    """A node that does not vote tried to change a record that grants access."""

    code: ClassVar[str] = "state.voter_required"


def voter_required() -> VoterRequiredError:
    return VoterRequiredError(
        "only a voter can change the cluster's tokens, certificates and voters",
        remedy="run the command on a voter; `novacron cluster status` lists them",
    )


class StateAwayError(StateError, TransientError):
    """Nobody who could answer did: no voter is reached, or the voters have no majority. Nothing was
    changed."""

    code: ClassVar[str] = "state.away"


class StateUnknownError(StateError, UnavailableError):
    """A change was sent and no answer came: it may be there or not. Read before repeating it."""

    code: ClassVar[str] = "state.outcome_unknown"


class StateCompactedError(StateError, ConflictError):
    """The changes since that revision are not kept any more, or belong to an earlier epoch: list anew and
    watch from there."""

    code: ClassVar[str] = "state.compacted"


class StateFullError(StateError, UnavailableError):
    """There is no room for changes. Reading and deleting go on."""

    code: ClassVar[str] = "state.full"


class VoterError(StateError, UnavailableError):
    """etcd cannot be run here, or did not do what it was asked for."""

    code: ClassVar[str] = "state.voter"


class VoterRefusedError(StateError, ConflictError):
    """A change of who votes that would put the state at risk."""

    code: ClassVar[str] = "state.refused"


class BackupInvalidError(StateError, InvalidError):
    """A backup of the cluster's records is damaged, too large, or of another cluster."""

    code: ClassVar[str] = "state.backup_invalid"
