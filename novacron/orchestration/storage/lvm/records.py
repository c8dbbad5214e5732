"""The cluster's records of its shared LVM pools."""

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
from novacron.vm.storage.lvm.saved_pools import LvmSettings


class LvmPool(SharedRecord):
    settings: LvmSettings | None
    """None once the pool is removed. A missing record means that the cluster state was lost."""


def _restore(restore: Restore, name: str, pool: LvmPool) -> Decision:
    return Decision(
        pool, Note(f"LVM pool {name}" if pool.settings else f"the removal of pool {name}")
    )


LVM_POOLS: Final = Collection("lvm-pools", LvmPool, Saved(_restore))
