"""The errors of pairings, and of the way to another site."""

from __future__ import annotations

from typing import Final

from novacron.dwcp.errors import TransferRefusedError
from novacron.errors import NetworkError, NovaCronError, TransientError, missing_of
from novacron.orchestration.frame.peers import (
    ERRORS_BY_CODE,
    PeerStartingError,
    PeerStillStartingError,
    UnknownRequestError,
)
from novacron.orchestration.sites.pairing.messages import Failure
from novacron.vm.errors import VmConflictError, VmError


class SiteUnreachableError(NetworkError, TransientError):
    """No connection leads to the site or to its node. A request may have been carried out."""

    code = "site.unreachable"


class SiteRefusedError(VmConflictError):
    """One site does not accept the other: the pairing, a certificate or the token is not valid."""


class SiteRevokedError(SiteRefusedError):
    """One of the sites has revoked the pairing."""


_KINDS: Final[dict[str, type[NovaCronError]]] = {
    "revoked": SiteRevokedError,
    "refused": SiteRefusedError,
    "unknown": UnknownRequestError,
    "still-starting": PeerStillStartingError,
    "starting": PeerStartingError,
    "unreachable": SiteUnreachableError,
    "stream": TransferRefusedError,
}
"""Subclasses come before their bases."""


def failure_of(error: NovaCronError, node: str = "") -> Failure:
    """Encode an error of the node named *node* for another."""
    kind = next((name for name, one in _KINDS.items() if isinstance(error, one)), "")
    missing = missing_of(error).get("missing", "")
    return Failure(
        # "unknown" would be read as a request that the node lacks.
        kind=kind or ("" if missing in _KINDS else missing),
        code=error.code,
        what=error.what,
        why=error.why,
        remedy=error.remedy,
        node=error.node or node,
    )


def error_of(failure: Failure) -> NovaCronError:
    kind = _KINDS.get(failure.kind) or ERRORS_BY_CODE.get(failure.code, VmError)
    error = kind(failure.what, why=failure.why, remedy=failure.remedy, missing=failure.kind)
    return error.on_node(failure.node)


def cause_of(error: NovaCronError) -> str:
    """Return the error's text without its remedy, as the reason of another."""
    return f"{error.what}: {error.why}" if error.why else error.what


def unreachable_error(site: str, why: str) -> SiteUnreachableError:
    return SiteUnreachableError(
        f"site {site} is unreachable", why=why, remedy="see the runbook site-unreachable"
    )


def revoked_error(site: str) -> SiteRevokedError:
    return SiteRevokedError(
        f"the pairing with site {site} is revoked",
        remedy=f"to pair again, run `novacron site add {site} --again`",
    )
