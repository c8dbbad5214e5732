"""Remembers the VMs whose files a qemu-img was changing when the node had to kill it.

An NFS client keeps the write of a killed process queued, and neither locks nor a watchdog end that.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Sequence
from typing import Final

_IN_PLACE_COMMANDS: Final = frozenset({"amend", "bitmap", "check", "commit", "rebase", "resize"})
_VM_DIRECTORY: Final = re.compile(r"/machines/([0-9a-f-]+)/")

vm_ids: set[str] = set()
"""Whoever has seen those writes end removes the id."""


@contextlib.contextmanager
def noting(arguments: Sequence[object]) -> Iterator[None]:
    """Enclose a run of qemu-img with these *arguments*, which any exception kills."""
    try:
        yield
    except BaseException:
        if arguments[0] in _IN_PLACE_COMMANDS:
            vm_ids.update(_VM_DIRECTORY.findall(" ".join(map(str, arguments))))
        raise
