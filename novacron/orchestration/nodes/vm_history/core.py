"""What became of a VM. Does no I/O.

A VM keeps its id through a rename, a move to a project, a migration, a fail-over and a change of
site. A restore, an import and a recovery from the trash make a VM with a new id, which names the
original as its ancestor. A clone has no ancestors, and so inherits nothing.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, Literal

from novacron.parsing.project_names import project_of
from novacron.record import Record
from novacron.units import VmId

FOREVER: Final = float(2**36)
"""Stands for the time of a restore that an older release did not record."""


def ancestors_of(
    id: str, recorded: Mapping[str, float], instance_id: str | None
) -> dict[str, float]:
    """Return a VM's ancestors, from the fields ``ancestors`` and ``instance_id`` of its record."""
    # An older release records no ancestors, but a VM that it restored has the original's instance
    # id. A VM that has changed sites may have its own id there.
    found = recorded or ({instance_id: FOREVER} if instance_id else {})
    return {ancestor: until for ancestor, until in found.items() if ancestor != id}


class KnownVm(Record):
    """A VM of this cluster, under its present name and on its present node."""

    id: VmId
    name: str
    tags: Sequence[str]
    node: str
    node_name: str
    ancestors: Mapping[str, float]
    instance_id: str | None = None
    taken_from: str | None = None
    """The name of the node that it last failed over from, even if it has migrated since."""
    former_names: Sequence[str] = ()
    """In lower case."""
    created_at: float = 0.0
    state: str = ""
    """The run state that :attr:`node` lists. Empty if the caller of :func:`locate` has none."""
    copied_from: str = ""
    inherits_rules: bool = False

    def is_copy_of(self, ancestor: str) -> bool:
        """Return whether it was restored while *ancestor*, or a later one, still existed."""
        return self.ancestors[ancestor] <= self.ancestors.get(self.copied_from, -math.inf)

    def stands_in_for(self, ancestor: str) -> bool:
        """Return whether every restore since *ancestor* kept the guest's identity, as no drill does."""
        if self.instance_id is None or self.instance_id == self.id:
            return False
        # A site does not know the ancestors from before the VM came to it, which are the oldest.
        return self.ancestors[ancestor] >= self.ancestors.get(self.instance_id, -math.inf)


class AwayVm(Record):
    """A VM that another site has, under the name that it had here."""

    id: VmId
    name: str
    pairing: str
    site: str
    is_paired: bool
    """False once that site is revoked or removed; nothing is known of the VM then."""
    former: Mapping[str, Any]
    """Its settings when it left. Empty if it has never been here, or is only just leaving."""


class Fate(Record):
    state: Literal["here", "away", "restored", "deleted", "unknown"]
    """restored: it is gone, and :attr:`vm` took its place. unknown: this node's records may be old,
    or the VM is just arriving from another site."""
    name: str
    """The present name, or else the last known one."""
    vm: KnownVm | None = None
    site: str = ""


def locate(
    confirmed: Iterable[KnownVm], recorded: Mapping[VmId, KnownVm], remembered: Iterable[KnownVm]
) -> dict[VmId, KnownVm]:
    """Return each VM once, by id. Lists, searches and the census all decide by this function.

    The word of a node that responds (*confirmed*) beats the catalog (*recorded*), which beats a
    silent node's last report (*remembered*). Of two equal claims, the first wins.
    """
    found: dict[VmId, KnownVm] = {}
    disputed: dict[VmId, list[KnownVm]] = {}
    for vm in confirmed:
        if (first := found.setdefault(vm.id, vm)) is not vm:
            disputed.setdefault(vm.id, [first]).append(vm)
    for id, claims in disputed.items():
        found[id] = _strongest(claims, recorded.get(id))
    for vm in (*recorded.values(), *remembered):
        found.setdefault(vm.id, vm)
    return found


def _strongest(claims: Sequence[KnownVm], record: KnownVm | None) -> KnownVm:
    """Decide between nodes that respond and all have one VM.

    Their states count more than the catalog, which is old on a node that has only just returned.
    """

    def strength(vm: KnownVm) -> tuple[bool, bool, bool]:
        is_current = not any(_is_leftover(vm, other) for other in claims)
        return is_current, vm.state == "running", record is not None and record.node == vm.node

    return max(claims, key=strength)


def _is_leftover(vm: KnownVm, other: KnownVm) -> bool:
    """Return whether *other*, the same VM on another node, shows that *vm* has failed over."""
    if other.state == "unknown":
        return False
    was_taken = other.taken_from == vm.node_name and other.state in ("running", "paused")
    return vm.state == "unknown" or (vm.state == "stopped" and was_taken)


class Census:
    """The VMs at one moment, by id. One that has just left is in both *vms* and *away*."""

    def __init__(
        self,
        vms: Mapping[VmId, KnownVm],
        away: Mapping[VmId, AwayVm],
        *,
        is_complete: bool = True,
        arriving: Container[str] = (),
    ) -> None:
        self.vms, self.away, self.is_complete = vms, away, is_complete
        self._arriving = arriving

    def fate(self, id: VmId, name: str, *, by_copies: bool = True) -> Fate:
        """Return what became of the VM *id*, which the caller last knew as *name*.

        *by_copies*: a copy that was made beside it may take its place under another name.
        """
        away = self.away.get(id)
        if away and away.is_paired:
            return Fate("away", away.name, site=away.site)
        if vm := self.vms.get(id):
            return Fate("here", vm.name, vm)
        if not self.is_complete or self.is_arriving(id):
            return Fate("unknown", name)
        if successor := self._successor(id, name, by_copies):
            return Fate("restored", successor.name, successor)
        return Fate("away", away.name, site=away.site) if away else Fate("deleted", name)

    def heir(self, id: str, name: str) -> KnownVm | None:
        """Return the VM that gets the access and the backups of the deleted VM *id*, once *name*.

        A copy that was made beside the original must take its name for that.
        """
        if id in self.vms or id in self._paired or not self.is_complete or self.is_arriving(id):
            return None
        return self._successor(id, name, by_copies=False)

    def heir_at_site(self, id: str, name: str) -> AwayVm | None:
        """Return the VM that took the place of the deleted VM *id* here, and then left this site."""
        left = {
            vm.id: KnownVm(
                vm.id,
                vm.name,
                (),
                "",
                "",
                vm.former["ancestors"],
                vm.former.get("instance_id"),
                copied_from=vm.former.get("copied_from", ""),
            )
            for vm in self.away.values()
            if id in vm.former.get("ancestors", ())
        }
        heir = Census(left, {}).heir(id, name)
        return self.away[heir.id] if heir else None

    def is_arriving(self, id: str) -> bool:
        """Return whether this site has taken the VM *id* from another, and has yet to create it."""
        return id in self._arriving and id not in self.vms

    def former_names(self) -> list[tuple[str, str, str, float]]:
        """Return each name that a VM here or away once had, with its id, name and creation time."""
        vms = {
            id: (vm.name, vm.former.get("former_names", ()), vm.former.get("created_at", 0.0))
            for id, vm in self.away.items()
            if vm.is_paired
        }
        vms |= {id: (vm.name, vm.former_names, vm.created_at) for id, vm in self.vms.items()}
        return sorted(
            (old, id, name, at) for id, (name, former, at) in vms.items() for old in former
        )

    def follow(self, names: Mapping[VmId, str], node: str = "") -> dict[str, str]:
        """Return the VMs to protect, names by id, after the renames and restores of *names*.

        With the id of a *node*, it follows only that node's VMs, which no other knows as well.
        """
        followed: dict[str, str] = {}
        for id, name in names.items():
            fate = self.fate(id, name)
            # A backup from before an earlier restore gives no descendant of *id*, but a sibling.
            # No record proves that, so it is reason enough to protect a VM, and for nothing else.
            vm = self._stand_ins.get(name.lower()) if fate.state == "deleted" else fate.vm
            if vm and node in ("", vm.node):
                followed[vm.id] = vm.name
            else:
                followed.setdefault(id, name)
            # The original may be on a lost node that had to release the name, and may yet return.
            for copy in self._descendants.get(id, ()) if fate.state == "here" else ():
                if copy.name.lower() == fate.name.lower() and node in ("", copy.node):
                    followed[copy.id] = copy.name
        return followed

    @cached_property
    def _paired(self) -> Container[str]:
        return {id for id, vm in self.away.items() if vm.is_paired}

    @cached_property
    def _stand_ins(self) -> Mapping[str, KnownVm]:
        # A restore without a time may have happened at another site, to any VM of that name.
        return {
            vm.name.lower(): vm
            for vm in self.vms.values()
            if any(until != FOREVER and vm.stands_in_for(id) for id, until in vm.ancestors.items())
        }

    @cached_property
    def _descendants(self) -> Mapping[str, Sequence[KnownVm]]:
        found = defaultdict(list)
        for vm in self.vms.values():
            for ancestor in vm.ancestors:
                found[ancestor].append(vm)
        return found

    def _successor(self, id: str, name: str, by_copies: bool) -> KnownVm | None:
        # Only within the project, because an imported archive may claim any ancestors.
        descendants = self._descendants.get(id, ())
        heirs = [vm for vm in descendants if project_of(vm.name) == project_of(name)]
        named = [vm for vm in heirs if vm.name.lower() == name.lower()]
        stand_ins = [vm for vm in heirs if vm.stands_in_for(id)]
        returned = [vm for vm in stand_ins if not vm.is_copy_of(id)]
        found = named or returned or (stand_ins if by_copies else [])
        return found[0] if len(found) == 1 else None
