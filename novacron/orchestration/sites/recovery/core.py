"""Which site may run a VM: every change of its record. Does no I/O.

Each site has its own record, and they share no quorum. A switch is safe because the giving site
never starts an offered VM without an answer, and the other site either takes an offer or withdraws
it, in one conditional write. A promotion asks nobody; the later generation wins when the sites meet.
"""

from __future__ import annotations

from typing import Final

from pydantic import Field

from novacron.files.stored import Stored
from novacron.orchestration.frame.records.primaries import Handover, Primary

MAX_GENERATION: Final = 2**52
SEED_SECONDS: Final = 600.0
"""How long the new primary's rounds wait for the old disks, whose node may be down for good."""


class Claim(Stored):
    """What a site tells another about a VM."""

    generation: int = Field(ge=0, le=MAX_GENERATION)
    token: str = Field(max_length=64)
    installed: int = Field(0, ge=0, le=MAX_GENERATION)
    is_yours: bool
    """Whether the site that is told runs the VM."""
    is_passed_on: bool = False
    """Whether neither of the two does."""
    round: str = Field("", max_length=64)


def unmoved(name: str) -> Primary:
    """Return what the lack of a record means for one of this site's VMs."""
    return Primary(generation=0, name=name, since=0.0)


def later_generation(now: float, *known: int) -> int:
    """Return at least the time in ms, so that of two promotions without contact the later wins."""
    return max(int(now * 1000), *(one + 1 for one in known))


def is_left_over(record: Primary, vm_generation: int) -> bool:
    """Return whether a local VM is an old copy: it runs elsewhere, or has come back since."""
    return not record.is_here or vm_generation < record.installed


def may_start(record: Primary, vm_generation: int) -> bool:
    return record.handover is None and not is_left_over(record, vm_generation)


def claim_for(record: Primary, pairing: str) -> Claim:
    return Claim(
        generation=record.generation,
        token=record.token,
        installed=record.installed,
        is_yours=record.pairing == pairing,
        is_passed_on=record.pairing not in ("", pairing),
        round=record.round if record.is_here else "",
    )


def _telling(record: Primary, pairing: str) -> tuple[str, ...]:
    return tuple(sorted({*record.sites, pairing}))


def begun(record: Primary, handover: Handover) -> Primary | None:
    """Begin a switch. None: the VM is not here, or another switch has it."""
    if not record.is_here or record.handover is not None:
        return None
    return record.model_copy(update={"handover": handover, "start_after": None, "start_on": ""})


def offered(record: Primary, token: str, generation: int) -> Primary | None:
    """Give up the right to start the stopped VM. None: the switch has ended meanwhile."""
    handover = record.handover
    if handover is None or handover.token != token or generation <= record.generation:
        return None
    offer = handover.model_copy(update={"offered": generation})
    return record.model_copy(update={"handover": offer, "sites": _telling(record, offer.pairing)})


def called_off(record: Primary, token: str, now: float) -> Primary:
    """End a switch that has offered nothing yet."""
    handover = record.handover
    if handover is None or handover.token != token or handover.offered:
        return record
    return _staying(record, now)


def kept(record: Primary, token: str) -> Primary:
    """End a migration whose source knows that it has not handed the VM over, and resumes it."""
    is_same = record.handover is not None and record.handover.token == token
    return record.model_copy(update={"handover": None}) if is_same else record


def answer(record: Primary, *, is_taken: bool) -> Claim:
    """Return what the other site claims once it has taken or refused the offer in *record*."""
    assert record.handover is not None
    generation, token = record.handover.offered, record.handover.token
    installed = generation if is_taken else record.installed
    return Claim(generation=generation, token=token, installed=installed, is_yours=not is_taken)


def _staying(record: Primary, now: float) -> Primary:
    handover = record.handover
    start = {"start_after": handover.after if handover and handover.was_running else None}
    return record.model_copy(update={**start, "start_error": "", "handover": None, "since": now})


def _arrived(record: Primary | None, new: Primary, pairing: str, generation: int) -> Primary:
    changes = {
        "generation": generation,
        "installed": generation,
        "sites": _telling(record or new, pairing),
        "former": record and record.former,
    }
    return new.model_copy(update=changes)


def taken(record: Primary | None, new: Primary, pairing: str, generation: int) -> Primary | None:
    """Take the VM that *pairing* offers, as *new*. None: it was withdrawn, or the VM is here."""
    if record is not None and record.is_here:
        is_repeated = (record.token, record.generation) == (new.token, generation)
        start = {"start_after": new.start_after, "start_on": new.start_on}
        return record.model_copy(update=start) if is_repeated else None
    if record is not None and generation <= record.generation:
        return None
    return _arrived(record, new, pairing, generation)


def promoted(record: Primary | None, new: Primary, pairing: str, sent: int, now: float) -> Primary:
    """Become the primary as *new*, whatever *pairing* does, whose rounds had generation *sent*."""
    generation = later_generation(now, sent, record.generation if record else 0)
    return _arrived(record, new, pairing, generation)


def reclaimed(record: Primary, token: str, now: float) -> Primary:
    """Keep an offered VM without an answer: a promotion of its own disks."""
    if record.handover is None or not record.handover.offered:
        return record
    generation = later_generation(now, record.handover.offered)
    changes = {"generation": generation, "token": token, "round": ""}
    return _staying(record, now).model_copy(update=changes)


def withdrawn(record: Primary | None, name: str, pairing: str, offer: Claim, now: float) -> Primary:
    """Make sure that this site never takes *offer*, unless it has."""
    record = record or Primary(pairing=pairing, generation=0, name=name, since=now)
    if record.is_here or offer.generation <= record.generation:
        return record
    changes = {
        "pairing": pairing,
        "generation": offer.generation,
        "token": offer.token,
        "installed": offer.installed,
        "is_passed_on": False,
        "sites": _telling(record, pairing),
    }
    return record.model_copy(update=changes)


def heard(record: Primary, pairing: str, claim: Claim, now: float) -> Primary:
    """Return *record* after the site *pairing*, which has a say about the VM, has made *claim*."""
    if (claim.generation, claim.token) <= (record.generation, record.token):
        return record
    changes = {
        "generation": claim.generation,
        "token": claim.token,
        "installed": claim.installed,
        "is_passed_on": claim.is_passed_on and not claim.is_yours,
        "sites": _telling(record, pairing),
    }
    if not claim.is_yours:
        away = {"pairing": pairing, "round": claim.round, "handover": None, "start_after": None}
        seed = {"seed_until": now + SEED_SECONDS} if record.is_here else {}
        return record.model_copy(update={**changes, **away, **seed, "since": now})
    handover = record.handover
    if handover and handover.pairing == pairing and 0 < handover.offered <= claim.generation:
        record = _staying(record, now)
    elif handover and handover.offered:
        return record  # Its offer stands, and a later generation would hide the answer.
    return record.model_copy(update={**changes, "pairing": ""})
