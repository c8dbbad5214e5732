"""Leaves out of a cluster restore the records of sites that do harm once they are outdated. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from novacron.orchestration.frame.records.pairings import PAIRINGS
from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.sites.copies.records import COPIES, STORAGE_USE


def without_outdated(saved: Mapping[str, bytes]) -> dict[str, bytes]:
    """Return the *saved* records that may be restored, whatever has happened since."""
    return {
        key: kept for key, value in saved.items() if (kept := _screened(key, value)) is not None
    }


def _screened(key: str, value: bytes) -> bytes | None:
    # Each holder restores its own. An earlier record would have it delete a later copy.
    if key.startswith((COPIES.prefix, STORAGE_USE.prefix)):
        return None
    try:
        if key.startswith(PRIMARIES.prefix):
            return _primary(value)
        if key.startswith(PAIRINGS.prefix):
            return _pairing(value)
    except ValueError:
        return None
    return value


def _primary(value: bytes) -> bytes | None:
    """A VM that has come back since must not go to the trash. The other site says which it runs."""
    record = PRIMARIES.decode(value)
    if not record.is_here or record.handover is not None:
        return None
    return record.model_copy(update={"start_after": None}).model_dump_json().encode()


def _pairing(value: bytes) -> bytes | None:
    """A token may have been used or withdrawn since. Copies may name a site that was paired before."""
    record = PAIRINGS.decode(value)
    if record.state != "invited":
        return value
    if not record.paired_at:
        return None
    return record.model_copy(update={"state": "revoked"}).model_dump_json().encode()
