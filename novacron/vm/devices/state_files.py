"""Copies of a VM's state files. *copies* maps a state file's name to a file in the VM's pool."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext

import trio

from novacron.vm.devices.device import StateFile
from novacron.vm.devices.firmware import VARIABLES_NAME, new_variables, variables_file
from novacron.vm.devices.registry import companion_devices, state_files
from novacron.vm.errors import VmError
from novacron.vm.spec import Hardware, Vm
from novacron.vm.storage import volumes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools
from novacron.vm.storage.working_copies import WorkingCopy

MAX_ATTEMPTS = 300
RETRY_SECONDS = 0.1
"""UEFI firmware writes its variables for seconds on end while it boots."""


def snapshot_copies(vm: Vm, snapshot_id: str) -> dict[str, str]:
    """Return the paths of a snapshot's copies of the VM's state files. Pure."""
    directory = volumes.directory_of(vm.id)
    return {file.name: f"{directory}/{snapshot_id}.{file.name}" for file in state_files(vm)}


def possible_copies(vm: Vm, snapshot_id: str) -> list[str]:
    """Return the paths of all copies that a snapshot may have, under whichever firmware. Pure."""
    with_uefi = vm.model_copy(update={"firmware": "uefi"})
    return [*snapshot_copies(with_uefi, snapshot_id).values()]


def as_saved(vm: Vm, copies: Mapping[str, str]) -> list[StateFile]:
    """Return the VM's state files, pointing at *copies* where one exists (not in old snapshots)."""
    return [
        file._replace(file=copies[file.name], working_copy=None) if file.name in copies else file
        for file in state_files(vm)
    ]


async def save(pools: Pools, vm: Vm, copies: Mapping[str, str]) -> None:
    """Copy the state files of *vm*, which may be running."""
    for current, copy in zip(state_files(vm), as_saved(vm, copies), strict=True):
        if copy != current:
            await write(pools, copy, await read(pools, current))


async def restore(pools: Pools, before: Vm, vm: Vm, copies: Mapping[str, str]) -> None:
    """Replace the state files of the stopped *vm*, each atomically. The copies stay."""
    for current, copy in zip(state_files(vm), as_saved(vm, copies), strict=True):
        if copy != current:
            if current.working_copy:
                await pools.working_copies.discard(current.working_copy)
            await write(pools, current, await read(pools, copy))
    # A VM that is restored across a change of firmware needs variables, even if *copies* has none.
    is_same = (before.firmware, before.secure_boot) == (vm.firmware, vm.secure_boot)
    if vm.firmware == "uefi" and not is_same and VARIABLES_NAME not in copies:
        old = await read(pools, variables_file(vm)) if before.firmware == "uefi" else None
        await write(pools, variables_file(vm), (await new_variables(vm, old))[0])


def left_by_firmware(before: Hardware, vm: Vm) -> list[str]:
    """Return the state files that *vm* no longer needs, since it had the firmware of *before*."""
    return [variables_file(vm).file] if (before.firmware, vm.firmware) == ("uefi", "bios") else []


async def restore_by_rename(pools: Pools, vm: Vm, copies: Mapping[str, str]) -> None:
    """Restore the VM's state files by renaming the copies. Needs no space; idempotent."""
    for current, copy in zip(state_files(vm), as_saved(vm, copies), strict=True):
        if current.working_copy and await driver_for(pools, vm.pool).exists(copy.file):
            await pools.working_copies.discard(current.working_copy)
        await driver_for(pools, vm.pool).rename_file(copy.file, current.file)


async def read_all(pools: Pools, vm: Vm, copies: Mapping[str, str]) -> dict[str, bytes]:
    """Return the content of each state file by name; see :func:`as_saved`."""
    return {file.name: await read(pools, file) for file in as_saved(vm, copies)}


async def write_all(pools: Pools, vm: Vm, contents: Mapping[str, bytes]) -> None:
    """Write the state files of the stopped *vm* from a :func:`read_all` result."""
    for file in state_files(vm):
        await write(pools, file, contents[file.name])


async def read(pools: Pools, file: StateFile) -> bytes:
    """Return the content of a VM state file. Raises VmNotFoundError, VmError."""
    # A write-back deletes the RBD image that it replaces.
    copy = file.working_copy
    async with pools.working_copies.lock(copy.vm_id) if copy else nullcontext():
        return await _read(pools, file)


async def _read(pools: Pools, file: StateFile) -> bytes:
    driver = driver_for(pools, file.pool)
    try:
        if file.working_copy and (newer := await pools.working_copies.unsaved(file.working_copy)):
            return newer
        for _ in range(MAX_ATTEMPTS):
            if (content := await driver.read_settled_file(file.file)) is not None:
                return content
            await trio.sleep(RETRY_SECONDS)
    except OSError as exc:
        why = f"{exc.filename}: {exc.strerror}"
        raise VmError(
            f"cannot read {file.name}", why=why, remedy="run `novacron pool check`"
        ) from exc
    raise VmError(
        f"cannot read {file.name}",
        why="the guest keeps modifying the file",
        remedy="try again once the guest has booted",
    )


async def write(pools: Pools, file: StateFile, content: bytes) -> None:
    """Atomically write a VM state file. Raises VmCapacityError, VmError."""
    await driver_for(pools, file.pool).write_file(file.file, content)


def working_copies(vm: Vm) -> list[WorkingCopy]:
    return [device.working_copy(vm) for device in companion_devices(vm)]


async def flush(pools: Pools, vm: Vm) -> None:
    """Bring the pool's files of *vm* up to date with its working copies. Raises VmError."""
    for copy in working_copies(vm):
        async with pools.working_copies.lock(vm.id):
            if content := await pools.working_copies.unsaved(copy):
                await write_back(pools, vm, copy, content)


async def write_back(
    pools: Pools,
    vm: Vm,
    copy: WorkingCopy,
    content: bytes,
    confirm: Callable[[], None] = lambda: None,
) -> None:
    """Write a working copy to the pool that *vm* has now. The caller holds the copy's lock.

    *confirm* raises VmError if the VM may be another node's by now.
    """
    for file in (one for one in state_files(vm) if one.working_copy == copy):
        await driver_for(pools, file.pool).save_state(vm.id, file.file, content, confirm)
        await pools.working_copies.mark_saved(copy, content)
