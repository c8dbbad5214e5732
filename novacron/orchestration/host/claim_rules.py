"""The table that says who may use a VM's disks while somebody else does.

``docs/reference/disk-claims.md`` prints it, and ``claims`` carries it out.
"""

from __future__ import annotations

import enum
from typing import TYPE_CHECKING, Final

from novacron.tasks.kinds import holding_of

if TYPE_CHECKING:
    from novacron.tasks.record import Task
    from novacron.vm.spec import Vm


class Use(enum.Enum):
    """A purpose for which a VM's disks are claimed. The value is its name in the manual."""

    # Readers, which hold the VM in no task.
    REPLICA = "replica"
    ROUND = "round"
    BACKUP = "backup"
    EXPORT = "export"
    VIEW = "view"  # a backup that reads the active volumes, because overlays are not thin
    # Each task that holds the VM is one of these.
    BRIEF_TASK = "brief task"  # creates or deletes the snapshot of a round or a backup, unasked
    OVERLAY_TASK = "overlay task"
    LAUNCH = "launch"
    CHANGE = "change"
    # These run as a change, but need more of the readers.
    MERGE = "merge"
    MOVE = "move"
    DRAIN = "drain"
    # These hold nothing.
    EDIT = "edit"
    SHUTDOWN = "shutdown"
    FAIL_OVER = "fail-over"


class Verdict(enum.Enum):
    """What a newcomer does about a use that is under way."""

    SHARES = "shares"
    WAITS = "waits"
    DISPLACES = "displaces"
    REFUSED = "refused"


READERS: Final = (Use.REPLICA, Use.ROUND, Use.BACKUP, Use.EXPORT, Use.VIEW)
TASKS: Final = (Use.BRIEF_TASK, Use.OVERLAY_TASK, Use.LAUNCH, Use.CHANGE)
HOLDERS: Final = (*READERS, *TASKS)

_S, _W, _D, _R = Verdict.SHARES, Verdict.WAITS, Verdict.DISPLACES, Verdict.REFUSED
# fmt: off
_TABLE: Final = {
    #                 readers                                tasks
    # newcomer        replica  round  backup  export  view   brief    overlay   launch  change
    Use.REPLICA:     (_W,      _S,    _S,     _S,     _W,    _W,      _W,       _W,     _W),
    Use.ROUND:       (_W,      _S,    _S,     _S,     _W,    _W,      _W,       _W,     _W),
    Use.BACKUP:      (_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.EXPORT:      (_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.VIEW:        (_D,      _D,    _S,     _S,     _W,    _W,      _W,       _W,     _W),
    Use.BRIEF_TASK:  (_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.OVERLAY_TASK:(_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.LAUNCH:      (_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.CHANGE:      (_D,      _S,    _S,     _S,     _D,    _W,      _W,       _W,     _W),
    # A round holds up nothing: it can last for days, and the other site decides how long.
    Use.MERGE:       (_D,      _S,    _W,     _W,     _W,    _W,      _W,       _W,     _W),
    Use.MOVE:        (_D,      _D,    _R,     _R,     _R,    _W,      _W,       _W,     _W),
    Use.DRAIN:       (_D,      _D,    _D,     _R,     _D,    _W,      _W,       _W,     _W),
    Use.EDIT:        (_S,      _S,    _S,     _S,     _S,    _W,      _R,       _R,     _R),
    Use.SHUTDOWN:    (_S,      _S,    _D,     _S,     _D,    _W,      _W,       _W,     _W),
    Use.FAIL_OVER:   (_D,      _S,    _S,     _S,     _S,    _D,      _D,       _S,     _R),
}
# fmt: on

_PREFIXES: Final = {Use.ROUND: "site-", Use.BACKUP: "backup-", Use.EXPORT: "export-"}


def verdict(newcomer: Use, holder: Use) -> Verdict:
    return _TABLE[newcomer][HOLDERS.index(holder)]


def use_of_task(kind: str) -> Use:
    """Return the row and column of a task that holds a VM, which follow from its traits."""
    holding = holding_of(kind)
    if holding.failover == "stays":
        return Use.LAUNCH
    if holding.failover == "yields":
        return Use.BRIEF_TASK if holding.is_brief else Use.OVERLAY_TASK
    return Use.CHANGE


def snapshot_name(reader: Use, id: str) -> str:
    """Name a temporary snapshot. The name is the only stored trace of its reader's claim."""
    return _PREFIXES[reader] + id[:8]


def reader_of(name: str) -> Use:
    """Return what reads the temporary snapshot *name*."""
    return next((use for use, prefix in _PREFIXES.items() if name.startswith(prefix)), Use.EXPORT)


def snapshots_met(newcomer: Use, vm: Vm, result: Verdict) -> list[str]:
    """Return the temporary snapshots of *vm* whose readers *newcomer* meets with this *result*."""
    names = (snapshot.name for snapshot in vm.snapshots if snapshot.temporary)
    return [name for name in names if verdict(newcomer, reader_of(name)) is result]


def keeps_failover(kind: str, vm: Vm | None) -> bool:
    """Return whether another node may take *vm* over while a task of this kind holds it."""
    result = verdict(Use.FAIL_OVER, use_of_task(kind))
    if result is not Verdict.DISPLACES or vm is None:
        return result is Verdict.SHARES
    # A takeover from a replica uses none of the files that such a task changes. Shared
    # ones are merged by QEMU, which the watchdog stops; it would not stop a stopped VM's qemu-img.
    return bool(vm.replicate_seconds) or vm.wanted == "running"


def creates(task: Task, id: str) -> bool:
    """Return whether *task* creates the VM *id*, as opposed to holding it as a clone's original."""
    return task.holding.effect == "create" and task.holds[0] == id


def yields_to_failover(kind: str) -> bool:
    """Return whether a task of this kind changes volumes that another node may take meanwhile."""
    return verdict(Use.FAIL_OVER, use_of_task(kind)) is Verdict.DISPLACES
