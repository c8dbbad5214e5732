"""What a partner may do with a copy. Pure. The other site's operator reads the messages."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from novacron.orchestration.frame.records.pairings import Grants, Pairing
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies import succession
from novacron.orchestration.sites.copies.messages import MAX_TEXT_CHARACTERS, Proposal, Sender
from novacron.orchestration.sites.copies.records import Copy, StorageUse
from novacron.parsing.project_names import project_of
from novacron.parsing.text import format_size
from novacron.record import Record
from novacron.units import VmId
from novacron.vm.errors import VmCapacityError, VmConflictError, VmInvalidError
from novacron.vm.networks.drivers import USER_NETWORK
from novacron.vm.storage.pool import LOCAL

MAX_COPIES: Final = 2000
"""Of one partner. Each has a record on every node."""
LATE_GRACE_SECONDS: Final = 30
CLOCK_TOLERANCE_SECONDS: Final = 60
GENERATION_LEAD_SECONDS: Final = 10 * 365 * 86400
GENERATION_STEP: Final = 1000


def granted_pools(grants: Grants) -> tuple[str, ...]:
    return grants.pools or (LOCAL,)


def grant_hint(pairing: Pairing, option: str) -> str:
    return f"at the receiving site, run `novacron site edit {pairing.name} {option}`"


def check_storage(pairing: Pairing) -> None:
    """Raise VmError unless the partner may send copies.

    A round's pool map is only a wish, since nobody has chosen that of a reversed protection.
    """
    if not pairing.grants.storage_bytes:
        raise VmConflictError(
            "the receiving site takes no copies",
            why="it has granted no storage",
            remedy=grant_hint(pairing, "--storage SIZE"),
        )


def check_pool(pairing: Pairing, pool: str) -> None:
    if pool not in (granted := granted_pools(pairing.grants)):
        raise VmInvalidError(
            f"the receiving site has not granted pool {pool}",
            why=f"it grants {', '.join(granted)}",
            remedy=grant_hint(pairing, f"--pools {','.join((*granted, pool))}"),
        )


def review(pairing: Pairing, proposal: Proposal, networks: Collection[str], used: int) -> list[str]:
    """Return warnings about a protection, given this site's *networks*. Raises VmError."""
    grants, mapped = pairing.grants, proposal.policy.network_map
    check_storage(pairing)
    for pool in proposal.policy.pool_map.values():
        check_pool(pairing, pool)
    warnings = []
    for name in sorted({*mapped.values(), *(mapped.get(one, one) for one in proposal.networks)}):
        hint = grant_hint(pairing, f"--networks {','.join((*grants.networks, name))}")
        is_granted = name.lower() in map(str.lower, grants.networks)
        if not is_granted and name in mapped.values():
            raise VmInvalidError(
                f"the receiving site has not granted network {name}",
                why=f"it grants {', '.join(grants.networks) or 'none'}",
                remedy=hint,
            )
        if not is_granted:
            warnings.append(
                f"network {name} is not granted, so VMs with a NIC in it cannot start there; use --map-network, or {hint}"
            )
        elif name.lower() not in (*networks, USER_NETWORK):
            warnings.append(
                f"network {name} does not exist there yet; a private network is created when a VM needs it, but a lan needs `novacron network create` there"
            )
    for name in sorted(set(proposal.projects) - set(grants.projects)):
        hint = grant_hint(pairing, f"--projects {','.join((*grants.projects, name))}")
        warnings.append(f"project {name} is not granted, so its VMs cannot start there; {hint}")
    if proposal.new_bytes > (left := max(0, grants.storage_bytes - used)):
        warnings.append(
            f"the disks hold up to {format_size(proposal.new_bytes)}, and {format_size(left)} of the granted storage is left; only their data counts, compressed"
        )
    return warnings


class MissingGrant(Record):
    why: str = ""
    is_fault: bool = False
    """Whether the site grants projects, but not the VM's. One that grants none means only to store
    copies, and a promotion can map a network."""


def missing_grant(pairing: Pairing, copy: Copy, primary: Primary | None) -> MissingGrant:
    """Return which grant a promotion of *copy* lacks, and how to give it."""
    if primary is not None and primary.seed_until and not copy.rounds:
        return MissingGrant()  # The VM is only just leaving, and what it had is not recorded yet.
    former = primary.former if primary else None
    if not former or former.get("pairing") != pairing.id:
        former = {}
    # A VM that comes back needs no grant for what it had here.
    projects = {project_of(copy.name)} - ({project_of(former["name"])} if former else set())
    own_nics = {nic["id"] for nic in former.get("nics", ())}
    networks = {
        copy.policy.network_map.get(name, name).lower()
        for id, name in copy.networks.items()
        if id not in own_nics
    }
    lacking, options = [], []
    for kind, needed, granted in (
        ("project", projects, pairing.grants.projects),
        ("network", networks, pairing.grants.networks),
    ):
        if names := sorted(needed.difference(granted)):
            lacking += [f"{kind} {name}" for name in names]
            options.append(f"--{kind}s {','.join((*granted, *names))}")
    if not lacking:
        return MissingGrant()
    why = f"the copy cannot be promoted without a grant of {' and '.join(lacking)}"
    return MissingGrant(
        f"{why}; {grant_hint(pairing, ' '.join(options))}"[:MAX_TEXT_CHARACTERS],
        any(excludes_project(pairing.grants, project) for project in projects),
    )


def excludes_project(grants: Grants, project: str) -> bool:
    """See :attr:`MissingGrant.is_fault`."""
    return bool(grants.projects) and project not in grants.projects


def check_not_own(pairing: Pairing, name: str, primary: Primary | None, *, is_own: bool) -> None:
    """Refuse a copy under the id of a VM that this site has, unless it was handed to the partner."""
    if primary.is_here or (is_own and primary.pairing != pairing.id) if primary else is_own:
        raise VmConflictError(
            f"the receiving site takes no copy of {name}",
            why="it runs a VM with the same id",
            remedy="compare `novacron site status` at both sites",
        )


def check_uncontested(
    pairing: Pairing,
    vm_id: VmId,
    primary: Primary | None,
    copies: Mapping[str, Copy],
    generation: int = 0,
) -> None:
    """Refuse a VM of which another partner has a copy here: knowing its id gives no rights."""
    if succession.contesting(pairing, vm_id, primary, copies, generation):
        raise VmConflictError(
            f"the receiving site does not accept VM {vm_id[:8]} from this site",
            why="it holds a copy with the same id from a third site, which has not reported giving the VM to this one",
            remedy="if the VM has changed sites, restore the link between those two, or remove that copy with `novacron site discard` at the receiving site",
        )


def check_not_elsewhere(
    pairing: Pairing, primary: Primary | None, pairings: Iterable[Pairing]
) -> None:
    """Refuse to take or withdraw a VM that a third site has: it would hear of that, and stop it."""
    if primary is None or primary.pairing in ("", pairing.id) or primary.is_passed_on:
        return
    if any(one.id == primary.pairing and one.state == "paired" for one in pairings):
        raise VmConflictError(
            f"the receiving site does not accept {primary.name} from this site",
            why="a third site runs the VM, and has not reported that it has given it away",
            remedy="restore the link between those two sites; if the third is lost, run `novacron site revoke` for it at the receiving site",
        )


def check_generation(generation: int, primary: Primary | None, now: float) -> None:
    """Generations follow the clocks in ms. One near the limit would leave the VM no later one."""
    own = primary.generation if primary else 0
    if generation > max(own + GENERATION_STEP, (now + GENERATION_LEAD_SECONDS) * 1000):
        raise VmInvalidError(
            f"generation {generation} of a VM is refused",
            why="it lies more than ten years in the future",
            remedy="check the clocks of both sites",
        )


def check_sender(copy: Copy, sender: Sender, primary: Primary | None) -> None:
    """Raise VmConflictError unless *sender* is the VM's latest owner, and the copy takes rounds."""
    what = f"the copy of {copy.name} takes no round"
    if copy.locked or copy.discarded:
        raise VmConflictError(
            what,
            why=f"it is locked: {copy.locked}" if copy.locked else "it was discarded",
            remedy="see `novacron site status` at the receiving site",
        )
    # What a third site has claimed must not end this partner's copy.
    known = primary.generation if primary and primary.pairing in ("", copy.pairing) else 0
    moved = copy.ending.generation if copy.end_reason == "moved" else 0
    if sender.generation < max(copy.generation, known, moved):
        raise VmConflictError(
            what,
            why="the VM has changed sites since the sender's records were saved",
            remedy="compare `novacron site status` at both sites",
        )
    if (sender.generation, sender.owner_generation) < (copy.generation, copy.owner_generation):
        raise VmConflictError(
            what,
            why="a later owner of the VM has sent a round",
            remedy="find the VM with `novacron vm list`; if this node does own it, as after a "
            "restore of its data directory, migrate it, or run `novacron site discard` at the receiving site",
        )


def allowance(
    pairing: Pairing, use: StorageUse, place: str, places: Collection[str], size_bytes: int = 0
) -> int:
    """Return the bytes that *place* may grow to, beside the other *places* of the partner's copies.

    Each takes only its share of what is left, so that one long round does not stop the others.
    If half of that is ample for copies of *size_bytes*, the rest stays for places that get their
    first copy meanwhile.
    """
    others = set(places) - {place}
    taken = sum(max(use.used.get(one, 0), use.claimed.get(one, 0)) for one in others)
    own, limit = use.used.get(place, 0), pairing.grants.storage_bytes
    if (left := limit - taken - own) <= 0:
        used = own + sum(use.used.get(one, 0) for one in others)
        raise VmCapacityError(
            "the storage limit at the receiving site is reached",
            why=f"{format_size(used)} of {format_size(limit)} is used"
            + ("" if used >= limit else ", and rounds on other nodes have reserved the rest"),
            remedy=f"shorten --keep, or {grant_hint(pairing, '--storage SIZE')}",
        )
    share = left // (1 + len(others - use.claimed.keys()))
    if 0 < size_bytes <= share // 4:
        share //= 2
    return max(own + share, min(use.claimed.get(place, 0), own + left))


def is_late(age_seconds: float, every_seconds: float) -> bool:
    """A copy is normally up to one interval and one round old."""
    return age_seconds > 2 * every_seconds + LATE_GRACE_SECONDS


def clock_problem(site: str, offset_seconds: float) -> str:
    if abs(offset_seconds) <= CLOCK_TOLERANCE_SECONDS:
        return ""
    side = "ahead" if offset_seconds > 0 else "behind"
    return f"the clock of {site} is {abs(offset_seconds):.0f} s {side}; each site counts ages and history by its own, but check NTP at both"
