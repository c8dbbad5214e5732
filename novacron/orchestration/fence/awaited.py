"""Works out what a takeover must wait for in the VM's shared directories. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from novacron.vm.spec import Vm, WriteFence

UNKNOWN_NODE: Final = ""
"""Among those whose writes a copy shuts out: release 290191266 did not record them."""


def still_awaited(vm: Vm, directories: Collection[str]) -> WriteFence | None:
    """Return what an earlier takeover of *vm* has not seen to its end."""
    if vm.taken is None or not vm.taken.late_writes:
        return None
    unknown = WriteFence(copies=tuple(sorted(directories)), copied_from=(UNKNOWN_NODE,))
    return vm.taken.awaited or unknown


def awaited_from(
    node: str, promise: WriteFence | None, directories: Collection[str], *, is_cut_off: bool
) -> WriteFence | None:
    """Return what ends the writes of *node*, which has published this *promise* for the VM.

    Without a fence, only a node that *is_cut_off* and has said so gets the copy, which takes hours.
    """
    promise = promise or WriteFence()
    locks = tuple(sorted({*promise.locks} & {*directories}))
    rest = tuple(sorted({*directories} - {*locks}))
    if promise.reset_seconds:
        return WriteFence(locks=locks, reset_seconds=promise.reset_seconds)
    if rest and is_cut_off:
        return WriteFence(locks=locks, copies=rest, copied_from=(node,))
    return WriteFence(locks=locks) if locks else None


def both(first: WriteFence | None, second: WriteFence | None) -> WriteFence | None:
    if first is None or second is None:
        return first or second
    return WriteFence(
        locks=tuple(sorted({*first.locks, *second.locks})),
        reset_seconds=max(first.reset_seconds, second.reset_seconds),
        copies=tuple(sorted({*first.copies, *second.copies})),
        copied_from=tuple(sorted({*first.copied_from, *second.copied_from})),
    )
