"""The record that limits the default CPU to what a host of the future, or of another site, has."""

from __future__ import annotations

from typing import Final

from novacron.cluster.collections.collection import (
    Collection,
    Decision,
    Note,
    Restore,
    Saved,
    SharedRecord,
)


class CpuCap(SharedRecord):
    name: str
    """An x86-64 level, or one of QEMU's CPU models."""
    flags: tuple[str, ...]
    """What that has, as one node has looked it up. The QEMU of another may not know the name."""


def _restore(restore: Restore, key: str, record: CpuCap) -> Decision:
    return Decision(record, Note(f"the cap of the default CPU at {record.name}"))


CPU_CAP: Final = Collection("cpu-cap", CpuCap, Saved(_restore))
KEY: Final = "cluster"
