"""The changes of volumes. Each begins with the image base, and the stopped VM web with two snapshots."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

import trio

from novacron.orchestration.frame.requests import CreateVm, DeleteVm, OfVm
from novacron.orchestration.storage import requests
from novacron.units import GIB, MIB
from novacron.vm.storage.drivers import driver_for
from tests.model.disk_bytes import BLOCK_BYTES, Content, content_of, write_command
from tests.orchestration.qemu_host import bring, create, do, submit, until
from tests.orchestration.storage.lvm.nodes import POOL
from tests.vm_names import vm_named

State = dict[str, Any]
"""The content of each disk and state file by its place, and the size of the pool."""
Step = Callable[[Any], Awaitable[Any]]

DISK_BYTES, LUN_BYTES = 8 * MIB, 8 * GIB
IMAGE = b"\0" * BLOCK_BYTES + b"\x11" * 3 * BLOCK_BYTES
EMPTY = Content(DISK_BYTES)
VARIABLES = "uefi-variables.fd"
_WRITES = {"s1": (0, 0x21, 64), "s2": (3, 0x22, 2), "": (4, 0x23, 24)}
"""So s2's layer is merged down into s1's, and the top takes in s2's."""


class Change(NamedTuple):
    run: Step
    """Returns a task, or None once it is done."""
    result: Callable[[State], State]
    prepare: Step | None = None
    """Its result is saved, and is the start of every attempt."""
    is_live: bool = False
    """Whether web runs."""
    is_full: bool = False
    """Whether only the pool's reserve is free during the change."""


def driver_of(parts):
    return driver_for(parts.pools, POOL)


async def idle(parts) -> None:
    await until(lambda: not parts.tasks.list("active"), "the end of all tasks")


async def populate(parts, image_file) -> None:
    image_file.write_bytes(IMAGE)
    await bring(parts, "base", image_file, "disk", POOL)
    await create(parts, "web", pool=POOL, disk_bytes=DISK_BYTES, start=False, display="none")
    for snapshot, write in _WRITES.items():
        [disk], driver = vm_named(parts.inventory, "web").disks, driver_of(parts)
        async with driver.mapped(disk.file):
            name = "json:" + json.dumps(driver.blockdev(disk.file))
            await trio.run_process(["qemu-io", "-c", write_command(*write), name])
        if snapshot:
            await do(parts, parts.snapshots.create, requests.TakeSnapshot(vm="web", name=snapshot))


def populated() -> State:
    state, content = {"image base": content_of(IMAGE)}, EMPTY
    for snapshot, (first, value, count) in _WRITES.items():
        for index in range(first, first + count):
            content = content.written(index, value)
        state[f"web@{snapshot}".rstrip("@") + " root"] = content
    return state


async def start(parts) -> None:
    await do(parts, parts.commands.start, OfVm(vm="web"))


def _create(**more) -> Step:
    request = CreateVm(
        name="new", pool=POOL, memory_bytes=64 * MIB, disk_bytes=DISK_BYTES, start=False, **more
    )
    return lambda parts: submit(parts, request)


def _snapshot(parts):
    return parts.snapshots.create(requests.TakeSnapshot(vm="web", name="s3"), "test")


def _with_snapshot(state: State) -> State:
    own = {place: one for place, one in state.items() if place.startswith("web ")}
    return state | {place.replace("web", "web@s3"): one for place, one in own.items()}


def _delete_snapshot(name: str, is_live: bool = False) -> Change:
    request = requests.DeleteSnapshot(vm="web", snapshot=name)
    return Change(
        lambda parts: parts.snapshots.delete(request, "test"),
        lambda state: _without(state, f"web@{name} "),
        is_live=is_live,
    )


def _without(state: State, prefix: str) -> State:
    return {place: one for place, one in state.items() if not place.startswith(prefix)}


def _resize(is_live: bool) -> Change:
    request = requests.ResizeDisk(vm="web", disk="root", size_bytes=GIB)
    return Change(
        lambda parts: parts.disks.resize(request, "test"),
        lambda state: state | {"web root": state["web root"]._replace(size_bytes=GIB)},
        is_live=is_live,
    )


def _trash(parts):
    return parts.vms.delete(DeleteVm(vm="web", trash=True), "test")


def _only_entry(parts) -> str:
    [entry] = parts.trash_store.entries()
    return entry.id


async def _purge_and_wipe(parts):
    task = await parts.trash.purge(requests.OfTrashEntry(entry=_only_entry(parts)), "test")
    await parts.tasks.wait_ended(task.id)
    await idle(parts)
    await driver_of(parts).clean_up()
    return task


def _use_uefi(parts):
    return parts.firmware.change(requests.ChangeFirmware(vm="web", firmware="uefi"), "test")


def _replace_state_file(size_bytes: int) -> Change:
    """As a TPM's state is saved. A much larger one needs another LV."""
    content = b"\x31" * size_bytes

    def write(parts):
        name = f"machines/{vm_named(parts.inventory, 'web').id}/{VARIABLES}"
        return driver_of(parts).write_file(name, content)

    return Change(write, lambda state: state | {"web variables": content_of(content)}, _use_uefi)


def _revert(*, is_full: bool, is_live: bool = False) -> Change:
    async def revert(parts):
        request = requests.RestoreSnapshot(vm="web", snapshot="s1")
        return await parts.snapshots.restore(request, "test", discard=True)

    return Change(
        revert,
        lambda state: state | {"web root": state["web@s1 root"]},
        is_live=is_live,
        is_full=is_full,
    )


async def _grow_group(parts) -> None:
    await parts.lvm.pools.grow(POOL)


CHANGES = {
    "create": Change(_create(), lambda state: state | {"new root": EMPTY}),
    "create_from_image": Change(
        _create(image="base"),
        lambda state: state | {"new root": state["image base"]._replace(size_bytes=DISK_BYTES)},
    ),
    "snapshot": Change(_snapshot, _with_snapshot),
    "merge_down": _delete_snapshot("s1"),
    "merge_up": _delete_snapshot("s2"),
    "restore": Change(
        lambda parts: parts.snapshots.restore(
            requests.RestoreSnapshot(vm="web", snapshot="s1"), "test"
        ),
        lambda state: state | {"web root": state["web@s1 root"], "displaced": state["web root"]},
    ),
    "revert": _revert(is_full=False),
    "revert_in_full_pool": _revert(is_full=True),
    "resize": _resize(is_live=False),
    "clone": Change(
        lambda parts: parts.clones.clone(requests.CloneVm(vm="web", name="new"), "test"),
        lambda state: state | {"new root": state["web root"]},
    ),
    # The check restores what is in the trash.
    "delete_into_trash": Change(_trash, lambda state: state),
    "restore_from_trash": Change(
        lambda parts: parts.trash.restore(
            requests.RestoreTrashEntry(entry=_only_entry(parts), name="web"), "test"
        ),
        lambda state: state,
        _trash,
    ),
    "purge_and_wipe": Change(_purge_and_wipe, lambda state: _without(state, "web"), _trash),
    "rewrite_state_file": _replace_state_file(4 * BLOCK_BYTES),
    "enlarge_state_file": _replace_state_file(4 * MIB),
    "snapshot_with_state_file": Change(_snapshot, _with_snapshot, _use_uefi),
    "grow_group": Change(_grow_group, lambda state: state | {"pool": state["pool"] + LUN_BYTES}),
    "live_snapshot_with_memory": Change(_snapshot, _with_snapshot, is_live=True),
    "live_merge_down": _delete_snapshot("s1", is_live=True),
    "live_merge_up": _delete_snapshot("s2", is_live=True),
    "live_revert_in_full_pool": _revert(is_full=True, is_live=True),
    "live_resize": _resize(is_live=True),
}
