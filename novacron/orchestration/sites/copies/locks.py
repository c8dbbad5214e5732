"""Why a copy is locked, and when that ends. Pure. The texts are stored, and the status shows them."""

from __future__ import annotations

from typing import Final

from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies.messages import Sender
from novacron.orchestration.sites.copies.records import Copy

ARRIVED: Final = "the VM was brought to this site"
"""The copy is the history from before. Release b6d326f0 writes this before it has decided."""
ARRIVING: Final = "the VM is being brought to this site"
ARRIVING_AGAIN: Final = "the VM is being brought to this site again"


def during_arrival(copy: Copy) -> str:
    """Return the lock of a promotion or a switch. It tells which one to restore after a failure."""
    return ARRIVING_AGAIN if copy.locked in (ARRIVED, ARRIVING_AGAIN) else ARRIVING


def after_arrival(copy: Copy, primary: Primary | None) -> Copy:
    """Return *copy* once a promotion or a switch has ended, whether or not its VM has come."""
    if primary is None or not copy.locked:
        is_history = False
    else:
        is_history = primary.is_here or (copy.locked != ARRIVING and _has_gone_on(copy, primary))
    return copy.model_copy(update={"locked": ARRIVED if is_history else ""})


def after_departure(copy: Copy, pairing: str) -> Copy:
    """Return *copy* once its VM has left for the site *pairing*, whose rounds are welcome now.

    The VM was here, so its arrival is over, even if the node was lost before it recorded that.
    """
    if copy.pairing == pairing:
        return copy.model_copy(update={"locked": ""})
    is_arriving = copy.locked in (ARRIVING, ARRIVING_AGAIN)
    return copy.model_copy(update={"locked": ARRIVED}) if is_arriving else copy


def after_offer(copy: Copy, sender: Sender, primary: Primary | None) -> Copy:
    """Unlock the copy that brought a VM here, if that has since gone home by way of a third site.

    The sender's word is not enough: the third site must have reported giving the VM away.
    """
    if copy.locked != ARRIVED or primary is None or not _has_gone_on(copy, primary):
        return copy
    is_home = primary.is_passed_on and primary.generation <= sender.generation
    return copy.model_copy(update={"locked": ""}) if is_home else copy


def _has_gone_on(copy: Copy, primary: Primary) -> bool:
    """Return whether the VM has left for a third site since the copy's last offer."""
    return primary.pairing not in ("", copy.pairing) and copy.generation < primary.generation
