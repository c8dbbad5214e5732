"""What the cluster state holds about a shared group's hosts, and what follows from it. Pure.

docs/internals/lvm-fencing.md explains why these rules give no volume two writers.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping
from typing import Final, Literal

from novacron.files.stored import Stored
from novacron.units import VmId
from novacron.vm.storage.lvm.service.reservation_messages import (
    HOST_SHIFT,
    NO_RESERVATIONS,
    NONE_ON_PATH,
    REGISTRANTS_ONLY,
    ArrayView,
)

KEY_MARK: Final = 0x4E
"""The first byte of every key of NovaCron."""
HASH_BITS: Final = 40
PROBE_BIT: Final = 1
"""Marks a key that exists only to be preempted, by any host."""
SERIALS: Final = range(1, 2 ** (HOST_SHIFT - 1))
MAX_WAITING: Final = 256
MAX_ACCOUNTED: Final = 8


def tag_of(node: str) -> int:
    """Return what all keys of a node begin with, so that no record is needed to find them."""
    return KEY_MARK << HASH_BITS | int.from_bytes(hashlib.sha256(node.encode()).digest()[:5])


def make_key(tag: int, serial: int, *, is_probe: bool = False) -> int:
    return tag << HOST_SHIFT | serial << 1 | is_probe


def notice_of(tag: int) -> int:
    """Return the key that one path has while its host registers others; see :mod:`.new_paths`."""
    return make_key(tag, 0)


def is_foreign(key: int) -> bool:
    return key >> (HOST_SHIFT + HASH_BITS) != KEY_MARK


def is_probe(key: int) -> bool:
    return not is_foreign(key) and bool(key & PROBE_BIT)


def is_lasting(key: int) -> bool:
    """Return whether a host may register its paths with *key*: it is no test key and no notice."""
    return bool(key) and not is_probe(key) and key != notice_of(key >> HOST_SHIFT)


def registered_tags(view: ArrayView) -> set[int]:
    return {key >> HOST_SHIFT for key in view.keys if not is_foreign(key)}


def held_key(view: ArrayView) -> int:
    """Return a key with which this host can write, or 0."""
    return next((path.key for path in view.paths if is_lasting(path.key)), 0)


def is_fully_registered(view: ArrayView) -> bool:
    key = held_key(view)
    return bool(key) and all(path.key == key for path in view.working_paths)


def why_unprotected(view: ArrayView, proved_wwid: str, refusal: str) -> str:
    """Return why an array that once passed the proof locks nobody out now, and the remedy.

    *refusal* is the array's response to this host's last attempt to register or to reserve.
    """
    enable = "enable reservations for this LUN and host on the array"
    if proved_wwid and view.wwids - {proved_wwid}:
        return (
            "its LUN is not the one whose reservations were tested; "
            "if all hosts use this one now, repeat `novacron pool add`"
        )
    if view.no_reservations:
        return f"{view.no_reservations}; {enable}"
    if lacking := [path.name for path in view.paths if path.fault == NONE_ON_PATH]:
        return f"{NO_RESERVATIONS} on path {', '.join(lacking)}; {enable}"
    if view.reservation_type not in (0, REGISTRANTS_ONLY):
        return (
            "another program has reserved its LUN; stop that program, and release its reservation"
        )
    if refusal and not view.reservation_type:
        return f"its LUN is not reserved ({refusal}); {enable}"
    return ""


class Standing(Stored):
    """One host's right to write to a group."""

    node: str = ""
    """Empty for a host that only the array's keys have shown."""
    phase: Literal["in", "locking", "out"] = "in"
    """``locking`` forbids it to register; ``out`` adds that its keys were seen to be gone."""
    is_registering: bool = False
    """Whether a registration may be on its way. No lock-out can be trusted meanwhile."""
    epoch: int = 0
    """The last epoch of the cluster state in which it was idle or locked out."""
    taken: tuple[VmId, ...] = ()
    """The ids of the VMs whose copies must end before it registers."""
    is_off: bool = False
    """Whether an operator has said that the host is off."""
    heeds_notices: bool = False
    """Whether its lock-outs wait for the end of a notice. Those of release 290191266 preempt it."""

    def locking(self, taken: Collection[VmId], epoch: int) -> Standing:
        is_out = self.phase == "out" and self.epoch == epoch
        update = {"phase": "out" if is_out else "locking", "is_registering": False}
        return self.model_copy(update=update | {"taken": tuple(sorted({*self.taken, *taken}))})


Step = Literal["none", "confirm", "add paths", "join"]


def next_step(standing: Standing | None, view: ArrayView, epoch: int, *, registers: bool) -> Step:
    """Return what a host does about its own *standing*; *registers* is False without reservations.

    A host with no key left cannot tell a new session from a lock-out that the cluster state has
    forgotten. So it joins as if it had been locked out.
    """
    if standing is None or standing.phase != "in":
        return "join"
    if standing.is_registering:
        return "confirm"
    if registers and not is_fully_registered(view):
        return "add paths" if held_key(view) else "join"
    return "none" if standing.epoch == epoch and standing.heeds_notices else "confirm"


def unconfirmed_hosts(standings: Mapping[int, Standing], view: ArrayView, epoch: int) -> set[int]:
    """Return the tags of the hosts that may still use a turn of an earlier cluster state."""
    confirmed = {tag for tag, standing in standings.items() if standing.epoch == epoch}
    return (standings.keys() | registered_tags(view)) - confirmed


class Turn(Stored):
    """Who may change a group's metadata, and who is next."""

    epoch: int = 0
    """The epoch of the cluster state in which all hosts have confirmed this record."""
    holder: str = ""
    number: int = 0
    """Rises with each holder."""
    waiting: tuple[str, ...] = ()

    def is_due(self, node: str) -> bool:
        return not self.holder and self.waiting[:1] in ((), (node,))

    def taken_by(self, node: str) -> Turn:
        update = {"holder": node, "number": self.number + 1}
        return self.without(node).model_copy(update=update)

    def joined_by(self, node: str) -> Turn:
        return self.model_copy(update={"waiting": (*self.waiting, node)[:MAX_WAITING]})

    def without(self, node: str) -> Turn:
        """For a holder, that needs its confirmation or its lock-out. A waiter has written nothing."""
        holder = "" if self.holder == node else self.holder
        waiting = tuple(one for one in self.waiting if one != node)
        return self.model_copy(update={"holder": holder, "waiting": waiting})


class VmWriters(Stored):
    """The hosts that may write the volumes of a VM which was taken over."""

    hosts: tuple[str, ...] = ()
    accounted: tuple[str, ...] = ()
    """The stays of the VM whose node was added once, and may have been removed since."""

    def noting(self, stay: str, node: str, others: Collection[str] = ()) -> VmWriters:
        """Add the *node* of a *stay*, unless that was done before, and the *others* in any case."""
        hosts = {*self.hosts, *others, *(() if stay in self.accounted else [node])} - {""}
        accounted = (*(one for one in self.accounted if one != stay), stay)[-MAX_ACCOUNTED:]
        return self.model_copy(update={"hosts": tuple(sorted(hosts)), "accounted": accounted})

    def without(self, nodes: Collection[str]) -> VmWriters:
        hosts = tuple(one for one in self.hosts if one not in nodes)
        return self.model_copy(update={"hosts": hosts})
