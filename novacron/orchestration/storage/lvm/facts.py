"""What alerts and ``novacron doctor`` say about a host's paths and reservations."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from novacron.orchestration.storage.lvm import fence_core as core
from novacron.orchestration.storage.lvm.fence_state import unlock_hint
from novacron.orchestration.storage.lvm.shared_group import SharedGroup
from novacron.record import Record
from novacron.vm.storage.findings import Caveat
from novacron.vm.storage.lvm.service.reservation_messages import REGISTRANTS_ONLY, ArrayView


class SanFacts(Record):
    paths: int
    failed_paths: Sequence[str]
    locked_out: bool
    """Whether the array can be reached, but this host may not write to it."""
    problems: Sequence[Caveat]
    why_unprotected: str = ""
    """Why the array cannot lock a host out now although it has passed the proof, and the remedy."""


def facts_of(name: str, view: ArrayView, most_paths: int, shared: SharedGroup | None) -> SanFacts:
    """*most_paths* is the most that this node has seen: a path whose session has ended is gone."""
    failed = [path.name for path in view.paths if path.fault]
    problems = []
    if len(view.paths) < most_paths:
        problems.append(
            Caveat(
                "lvm.paths_missing",
                f"this host has {len(view.paths)} of its earlier {most_paths} paths to pool {name}",
                "log in to the array again; if the path was removed on purpose, restart the node",
                ("multipath -ll",),
            )
        )
    if shared is None:
        return SanFacts(len(view.paths), failed, False, problems)
    own = shared.own
    lost = "" if own.host.no_lock_out else own.why_unprotected
    if not view.working_paths:
        return SanFacts(len(view.paths), failed, False, problems, lost)
    problems += _reservation_problems(name, view, shared)
    return SanFacts(len(view.paths), failed, bool(own.why_not_writable), problems, lost)


def _reservation_problems(name: str, view: ArrayView, shared: SharedGroup) -> Iterator[Caveat]:
    own = shared.own
    if (holder := shared.turns.blocked_by) and own.no_lock_out:
        summary = f"{own.host.name_of(holder)} was lost while it changed pool {name}, which blocks all changes"
        yield Caveat("lvm.turn_blocked", summary, unlock_hint(own.host, holder))
    if why := own.why_not_writable:
        summary = f"this host cannot write to pool {name}: {why}"
        yield Caveat("lvm.not_registered", summary, "it registers by itself once that has ended")
    if view.no_reservations or why:
        return
    key = core.held_key(view)
    if paths := [path.name for path in view.working_paths if not key or path.key != key]:
        summary = f"{', '.join(paths)} to pool {name} is not registered with the array"
        yield Caveat("lvm.path_not_registered", summary, own.obstacle or "wait a few seconds")
    # Otherwise the pool's refusal of fail-over says the same.
    if view.reservation_type != REGISTRANTS_ONLY and (own.host.no_lock_out or not own.no_lock_out):
        yield Caveat(
            "lvm.not_reserved",
            f"pool {name} has a SCSI reservation of another program"
            if view.reservation_type
            else f"pool {name} has no SCSI reservation, so every host can write to it",
            "stop whatever else manages the LUN's reservations, and release its reservation",
        )
    if foreign := sorted({f"{key:#x}" for key in view.keys if core.is_foreign(key)}):
        yield Caveat(
            "lvm.foreign_keys",
            f"another program has registered {', '.join(foreign[:4])} with pool {name}",
            "remove reservation_key from multipath.conf, and unregister those keys with sg_persist",
        )
    if key and not view.is_persistent:
        yield Caveat(
            "lvm.not_persistent",
            f"the array of pool {name} forgets its reservations when it restarts",
            "switch a host that is locked out off before the array restarts",
        )
