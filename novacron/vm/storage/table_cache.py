"""The size of QEMU's cache for the tables of a qcow2 file. Pure."""

from __future__ import annotations

from typing import Any

from novacron.units import GIB, KIB

CLUSTER_BYTES = 64 * KIB  # of every qcow2 file that a node creates
DISK_BYTES_PER_TABLE_BYTE = CLUSTER_BYTES // 8
DEFAULT_CACHE_DISK_BYTES = 256 * GIB  # what QEMU's default table cache of 32 MiB covers
MAX_CACHED_DISK_BYTES = 16 * 1024 * GIB
"""Beyond it the table cache stops growing: QEMU searches all of it at every miss and flush."""


def table_cache_options(*, own_clusters: bool) -> dict[str, Any]:
    """Return the options with which a qcow2 node can cache all its tables.

    QEMU takes no more than the disk's size needs, also after a resize, fills the cache only with
    tables that are used, and frees those that were idle for ten minutes. Where the cache does not
    cover the disk, it would split it into half a million entries. Only a file that is known to have
    the node's *own_clusters* can be told not to.
    """
    options = {"l2-cache-size": MAX_CACHED_DISK_BYTES // DISK_BYTES_PER_TABLE_BYTE}
    return options | ({"l2-cache-entry-size": CLUSTER_BYTES} if own_clusters else {})
