"""Runs a device's companion process: as the launcher's child, confined to the VM's run directory."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
from collections.abc import AsyncIterator

import trio

from novacron.pacing import stalls
from novacron.system.system_calls import memfd_create
from novacron.vm.devices import state_files
from novacron.vm.devices.device import CompanionDevice
from novacron.vm.errors import VmError, VmNotFoundError
from novacron.vm.qemu.launcher import Launch, Launcher
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

EXIT_TIMEOUT_SECONDS = 5.0
# swtpm changes the mode of its file, so the companion's user must create that, and not the node's.
_COPY_STATE = ("/bin/sh", "-c", 'cat <&5 >"$0" && exec "$@" 5<&-')


@contextlib.asynccontextmanager
async def attached(
    launcher: Launcher, pools: Pools, vm: Vm, device: CompanionDevice, qemu: Launch
) -> AsyncIterator[Launch]:
    """Start the companion, and yield *qemu* with the only connection to it as its last descriptor."""
    await stop(launcher, vm.id, device)
    state = await _state_to_load(pools, vm, device)
    copy_state = (*_COPY_STATE, device.working_copy(vm).file) if state else ()
    ours, theirs = socket.socketpair()
    with ours, theirs, os.fdopen(memfd_create(device.setting), "wb") as file:
        os.pwrite(file.fileno(), state, 0)
        launch = Launch(
            id=_launcher_id(vm.id, device),
            argv=(*copy_state, *device.companion_command()),
            directory=qemu.directory,
            log=qemu.log,
            descriptors=(theirs.fileno(), file.fileno()),
            memory_max=device.companion_memory_bytes,
        )
        try:
            await launcher.start(launch)
            yield qemu._replace(descriptors=(*qemu.descriptors, ours.fileno()))
        except BaseException:
            with trio.CancelScope(shield=True), contextlib.suppress(VmError):
                await stop(launcher, vm.id, device)
            raise


async def stop(launcher: Launcher, vm_id: str, device: CompanionDevice) -> None:
    """Kill the companion, if any. It exits with QEMU, unless that failed before it connected."""
    with stalls.move_on_after(EXIT_TIMEOUT_SECONDS), contextlib.suppress(VmNotFoundError):
        while True:
            await launcher.kill(_launcher_id(vm_id, device), signal.SIGKILL)
            await trio.sleep(0.01)


async def _state_to_load(pools: Pools, vm: Vm, device: CompanionDevice) -> bytes:
    """Return the companion's file; empty if it is new, or its working copy is ahead of the pool."""
    if await pools.working_copies.unsaved(copy := device.working_copy(vm)):
        return b""
    content = await state_files.read(pools, device.state_file(vm))
    device.check_state(vm, content)
    await pools.working_copies.discard(copy)
    await pools.working_copies.mark_saved(copy, content)
    return copy.unpadded(content)


def _launcher_id(vm_id: str, device: CompanionDevice) -> str:
    # The launcher forgets such an id when the process exits.
    return f"output-{device.setting.replace('_', '-')}-{vm_id}"
