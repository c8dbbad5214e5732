"""Which partner may send a VM of which another has left a copy here. Does no I/O.

Sites have their own names for each other, so one names another by the fingerprints of its CAs.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence

from novacron.orchestration.frame.records.pairings import Pairing
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies.records import Copy, live_copies
from novacron.orchestration.sites.pairing.trust import root_hashes
from novacron.units import VmId


def is_named(pairing: Pairing, authorities: Collection[str]) -> bool:
    """All of a partner's CAs must be named: it can list another site's beside its own."""
    own = set(root_hashes(pairing.trust)) if authorities else set()
    return bool(own) and own.issubset(authorities)


def may_send(pairing: Pairing, generation: int, copies: Sequence[Copy]) -> bool:
    """Return whether a partner may have a copy of its own, given all *copies* of the VM."""
    own = next((copy for copy in copies if copy.pairing == pairing.id), None)
    others = [copy for copy in copies if copy is not own]
    if not others:
        return True
    if own and (own.ended_at is None or all(copy.ended_at is not None for copy in others)):
        return True
    latest = max(others, key=lambda copy: copy.generation)
    if latest.end_reason == "moved" and is_named(pairing, latest.ending.authorities):
        return True
    # A site that is lost reports no move. Each holder of the VM may promote it anyway.
    return generation > latest.generation and is_named(pairing, latest.other_holders)


def contesting(
    pairing: Pairing,
    vm_id: VmId,
    primary: Primary | None,
    copies: Mapping[str, Copy],
    generation: int,
) -> Copy | None:
    """Return the copy from another partner that keeps *pairing* from sending a VM, if any."""
    if primary is not None and primary.pairing in ("", pairing.id):
        return None
    same = [copy for copy in live_copies(copies) if copy.vm_id == vm_id]
    if may_send(pairing, generation, same):
        return None
    return max(
        (copy for copy in same if copy.pairing != pairing.id), key=lambda copy: copy.generation
    )


def why_ended(copy: Copy, pairings: Iterable[Pairing]) -> str:
    """Return why an ended copy gets no rounds, with this site's names for the others."""
    known, ending = {pairing.id: pairing for pairing in pairings}, copy.ending
    sender = known[copy.pairing].name if copy.pairing in known else copy.pairing[:8]
    if copy.end_reason == "deleted":
        return f"site {sender} has deleted the VM"
    if copy.end_reason != "moved":
        return f"site {sender} no longer protects the VM"
    for pairing in known.values():
        if is_named(pairing, ending.authorities):
            return f"the VM has moved from site {sender} to site {pairing.name}"
    where = f"the site that it calls {ending.site_name}" if ending.site_name else "another site"
    return f"the VM has moved from site {sender} to {where}"
