"""Remembers the deleted VMs that had themselves come back in place of another.

A VM leaves the trash, is deleted again, and then its first backup is restored. Schedules and other
VMs name the second id by then, which that backup cannot know. Its line says so.
"""

from __future__ import annotations

import math
import re
from typing import Final

from novacron.cluster.collections.collection import BOOKKEEPING, Collection, SharedRecord
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.vm.settings import UUID_PATTERN
from novacron.vm.spec import Vm

MAX_IDS: Final = 4
"""Those who name a VM follow each return, so only a node that was down needs more than the last."""
MAX_LINES: Final = 1000


class Line(SharedRecord):
    """The key is a project's name and the cloud-init instance id that the VMs shared."""

    ids: tuple[str, ...]
    """Oldest first."""
    changed_at: float


LINES: Final = Collection("vm-lines", Line, BOOKKEEPING)


def line_of(cluster: ClusterRecords, vm: Vm) -> tuple[str, ...]:
    """Return the ids of the other VMs that were the same guest as *vm*, and have left their node."""
    line = cluster.view(LINES).get(_key(vm))
    return tuple(id for id in line.ids if id != vm.id) if line else ()


def note_removal(cluster: ClusterRecords, vm: Vm) -> None:
    """Add *vm*, which has left this node, to its line if it stood in for another VM."""
    # An archive may bring any text as its instance id.
    stood_in = vm.ancestors and re.fullmatch(UUID_PATTERN, vm.instance_id or "")
    # A copy with an instance id of its own begins a line, and hands `copied_from` on to it.
    is_copy = vm.ancestors.get(vm.copied_from, -math.inf) >= vm.ancestors.get(
        vm.instance_id or "", 0
    )
    if not stood_in or is_copy or vm.is_migrating:
        return

    def extended(old: Line | None) -> Line:
        earlier = (id for id in (old.ids if old else ()) if id != vm.id)
        return Line(ids=(*earlier, vm.id)[-MAX_IDS:], changed_at=clock.wall())

    lines = cluster.view(LINES)
    if (excess := len(lines) + 1 - MAX_LINES) > 0:
        for key in sorted(lines, key=lambda key: lines[key].changed_at)[:excess]:
            cluster.publish(LINES, key, lambda _: None)
    cluster.publish(LINES, _key(vm), extended)


def _key(vm: Vm) -> str:
    return f"{project_of(vm.name)}/{vm.instance_id or vm.id}"
