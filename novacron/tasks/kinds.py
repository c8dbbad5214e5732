"""Finds the traits of a task of which only the kind is known.

A stored task, or one of another node, may belong to a feature that this node has not imported. Its
traits then come from ``kinds_snapshot``, which ``make docs`` writes from the classes. A kind of a
later release is in neither place, and gets the strictest traits.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from novacron.tasks.kinds_snapshot import SNAPSHOT
from novacron.tasks.traits import Holding, Reading, Resource, Traits

_STRICTEST: Final = Holding(
    effect="none",
    pools="all",
    needs_whole_disks=True,
    displaces_view=True,
    failover="suspended",
    is_brief=False,
    despite_rollback=False,
)
_UNKNOWN: Final = Traits(
    title="",
    report="plain",
    resource=None,
    visible_to="project except default",
    takes_slot=True,
    delays_balancing="",
    cancelled_without=(),
    reads=None,
    holds=_STRICTEST,
)
# Only the first words of an unknown kind tell who may see the task.
_OF_PROJECTS: Final = ("vm.", "image.", "trash.", "replica.")
_OF_THE_CLUSTER: Final = ("node.", "cluster.", "ml.", "site.step.")

_traits: dict[str, Traits] = {}


def declare(kind: str, traits: Traits) -> None:
    """Note the traits of a task's class, which is being defined."""
    _traits[kind] = traits


def is_known(kind: str) -> bool:
    """Return whether this release has tasks of *kind*."""
    return kind in SNAPSHOT


def traits_of(kind: str) -> Traits:
    """Return the traits of any kind of task, without importing its feature."""
    if kind not in _traits:
        if kind not in SNAPSHOT:
            return _traits_of_unknown(kind)
        _traits[kind] = _from_snapshot(SNAPSHOT[kind])
    return _traits[kind]


def holding_of(kind: str) -> Holding:
    """Return how a task of *kind* holds a VM; the strictest way, if it has declared none."""
    return traits_of(kind).holds or _STRICTEST


def _traits_of_unknown(kind: str) -> Traits:
    if kind.startswith(_OF_THE_CLUSTER):
        return _UNKNOWN._replace(visible_to="no member")
    return _UNKNOWN._replace(visible_to="project") if kind.startswith(_OF_PROJECTS) else _UNKNOWN


def _from_snapshot(fields: Mapping[str, Any]) -> Traits:
    parts = {"resource": Resource, "reads": Reading, "holds": Holding}
    nested = {name: part(**fields[name]) for name, part in parts.items() if fields[name]}
    return Traits(**fields)._replace(**nested)
