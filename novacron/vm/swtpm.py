"""Runs swtpm beside a VM's QEMU: as the launcher's child, confined to the VM's run directory."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import AsyncIterator

import trio

from novacron.system.system_calls import memfd_create
from novacron.units import MIB
from novacron.vm.devices import state_files
from novacron.vm.devices.tpm import tpm_state_file
from novacron.vm.errors import VmError, VmNotFoundError
from novacron.vm.qemu.installation import find_swtpm
from novacron.vm.qemu.launcher import Launch, Launcher
from novacron.vm.spec import Vm
from novacron.vm.storage import tpm_state
from novacron.vm.storage.pools import Pools

MEMORY_LIMIT_BYTES = 128 * MIB
EXIT_TIMEOUT_SECONDS = 5.0
_OPTIONS = "socket --tpm2 --tpmstate dir=. --ctrl type=unixio,clientfd=4 --terminate"
# swtpm changes the mode of its file, so its own user must create that, and not the node's.
_COPY_STATE = ("/bin/sh", "-c", f'cat <&5 >{tpm_state.WORKING_FILE} && exec "$@" 5<&-', "swtpm")


@contextlib.asynccontextmanager
async def attached(launcher: Launcher, pools: Pools, vm: Vm, qemu: Launch) -> AsyncIterator[Launch]:
    """Start swtpm, and yield *qemu* with the only connection to it as its last descriptor."""
    await stop(launcher, vm.id)
    state = await _state_to_load(pools, vm)
    ours, theirs = socket.socketpair()
    with ours, theirs, os.fdopen(memfd_create("tpm"), "wb") as file:
        os.pwrite(file.fileno(), state, 0)
        launch = Launch(
            id=_launcher_id(vm.id),
            argv=(*(_COPY_STATE if state else ()), find_swtpm(), *_OPTIONS.split()),
            directory=qemu.directory,
            log=qemu.log,
            descriptors=(theirs.fileno(), file.fileno()),
            memory_max=MEMORY_LIMIT_BYTES,
        )
        try:
            await launcher.start(launch)
            yield qemu._replace(descriptors=(*qemu.descriptors, ours.fileno()))
        except BaseException:
            with trio.CancelScope(shield=True), contextlib.suppress(VmError):
                await stop(launcher, vm.id)
            raise


async def stop(launcher: Launcher, vm_id: str) -> None:
    """Kill the VM's swtpm, if any. It exits with QEMU, unless that failed before it connected."""
    with trio.move_on_after(EXIT_TIMEOUT_SECONDS), contextlib.suppress(VmNotFoundError):
        while True:
            await launcher.kill(_launcher_id(vm_id), signal.SIGKILL)
            await trio.sleep(0.01)


async def _state_to_load(pools: Pools, vm: Vm) -> bytes:
    """Return swtpm's file; empty if the TPM is new, or its working copy is ahead of the pool."""
    if await pools.tpm_copies.unsaved(vm.id):
        return b""
    content = await state_files.read(pools, tpm_state_file(vm))
    state = tpm_state.unpadded(content, vm.name)
    await pools.tpm_copies.discard(vm.id)
    await pools.tpm_copies.mark_saved(vm.id, content)
    return state


def _launcher_id(vm_id: str) -> str:
    return f"output-tpm-{vm_id}"  # The launcher forgets such an id when the process exits.
