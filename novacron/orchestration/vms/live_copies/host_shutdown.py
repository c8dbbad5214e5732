"""Serves an import's disks while the host shuts down, after the node has stopped.

A guest reads programs to shut down that it has not read before, and even a write may need the rest
of its block. Without the source it would be powered off with its caches unwritten.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from novacron.orchestration.vms.live_copies.kept_secrets import KeptSecrets
from novacron.vm.errors import VmConflictError
from novacron.vm.sources.link import Link, Orders
from novacron.vm.sources.model import Address
from novacron.vm.spec import Vm

kept_addresses: Final = KeptSecrets("import-", Address, "an import's source")


async def serve_source(
    saved_address: Callable[[str], Address], vm: Vm, run_directory: Path
) -> None:
    """Serve the disks that *vm* has not copied yet, until cancelled. Raises NovaCronError."""
    if (origin := vm.importing) is None or origin.halted or origin.mark is None:
        return
    if (address := kept_addresses.find(vm.id)) is None:
        address = await trio.to_thread.run_sync(saved_address, origin.source)
    link = Link(address, lambda status: None)
    link.order(Orders.for_vm(vm, run_directory))
    await link.run()
    # The node finds the same at its next start, and records it.
    raise VmConflictError(f"cannot read source {origin.source}", why=link.status.why)
