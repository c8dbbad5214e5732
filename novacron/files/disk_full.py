"""What lets a node boot on a full disk: it postpones the writes that it can do without.

Halting would free no space, and would leave the node's running VMs without anyone to manage them.
"""

from __future__ import annotations

import errno
import os
from typing import Final

from novacron.data_directory import DataDirectory

RETRY_SECONDS: Final = 2.0
"""Between attempts at a postponed write."""


def is_disk_full(error: BaseException | None) -> bool:
    """Return whether *error*, or an error that caused it, reports a full disk or quota."""
    while error is not None:
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            return True
        error = error.__cause__
    return False


def has_been_ready(data: DataDirectory) -> bool:
    """Return whether a boot on *data* has reached READY; a first boot needs space. Blocks."""
    return os.path.exists(data.boot / "last-known-good.json")
