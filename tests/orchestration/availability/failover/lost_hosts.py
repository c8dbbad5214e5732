"""Two nodes with real QEMUs and one shared pool, which lose the VM db to each other in a task.

The tests stand in for the voters, so that a takeover needs no twelve seconds. It uses only the spec
that the task has waited for, which is the oldest one that real voters could have.
"""

from __future__ import annotations

import contextlib
import os
import signal
from unittest.mock import patch

import trio

from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.vms.disk_guard import current_task
from novacron.pacing import clock
from novacron.tasks.queue import TaskContext
from novacron.vm.errors import VmUnavailableError
from novacron.vm.live import overlays, saved_memory
from novacron.vm.storage import block_jobs
from novacron.vm.storage.directory.driver import DirectoryDriver
from novacron.vm.storage.directory.merging import OverlayMerger
from novacron.vm.storage.lvm.driver import LvmDriver
from novacron.vm.storage.lvm.merging import LvMerger
from novacron.vm.storage.rbd.driver import RbdDriver
from novacron.vm.storage.rbd.index import Index
from tests.orchestration.replicas import write
from tests.vm_names import vm_named


class Voters:
    """The fail-over engine of one node, as its tasks see it."""

    is_stopping = False

    def __init__(self, parts):
        self._parts = parts
        self.publisher = self.detector = self
        self.specs = {}
        self.is_lost = False
        parts.stop_work("renew the lease")
        parts.fence.engine = self
        parts.fence._connected.set()

    async def claim(self, vm):
        await self._parts.fence.mark_for_failover(vm.id)
        self.specs[vm.id] = self._parts.hosted.encode_spec(vm.id)

    def deadline(self, id, name):
        """It is far off, so nothing cancels a task of a lost node before its next step."""
        if id not in self._parts.fence.marked:
            return None
        if self.is_lost:
            raise VmUnavailableError(f"{name} may be running on another node")
        return clock.boot() + 3600

    async def publish_now(self, id, name):
        if (spec := self._parts.hosted.encode_spec(id)) != self.specs.get(id):
            await self.commit(id, spec)
        return True

    wait_published = publish_now

    async def commit(self, id, spec):
        self.deadline(id, id)
        self.specs[id] = spec

    async def release_vm(self, id, name):
        self.deadline(id, name)
        self.specs.pop(id, None)
        await self._parts.fence.unmark_for_failover(id)

    async def wait_settled(self, id):
        await trio.lowlevel.checkpoint()

    def has_lease(self):
        return not self.is_lost

    def failed_nodes(self):
        return set()

    def why_unavailable(self):
        return ""

    def why_unprotected(self, id):
        return ""

    def other_owners(self):
        return set()

    async def leave(self):
        pass


STEPS = [
    (Voters, "commit"),
    (Inventory, "modify"),
    (TaskContext, "commit"),
    (saved_memory, "save"),
    (overlays, "switch_overlays"),
    (overlays, "recover_guest"),
    (block_jobs, "start"),
    (block_jobs, "complete"),
    (block_jobs, "finalize"),
    (OverlayMerger, "_record_commit"),
    (OverlayMerger, "_delete_unneeded_overlays"),
    (OverlayMerger, "_remove"),
    (LvMerger, "_remove"),
    (Index, "commit"),
    *(
        (driver, name)
        for driver in (DirectoryDriver, RbdDriver, LvmDriver)
        for name in ("create_overlay", "copy_disk_from", "as_qcow2", "delete")
    ),
]


class Stall:
    """Stops a node's tasks before their step with a certain *number* or name, as a frozen node would.

    Before each step, a running guest fills its first MiB with a new ``value``.
    """

    def __init__(self, parts, number, value):
        self._parts, self._stop_at = parts, number
        self.value, self.step, self.done = value, "", []
        self.reached, self.wake = trio.Event(), trio.Event()

    async def _before(self, name):
        own = {task.id for task in self._parts.tasks.unfinished()}
        if current_task.get() not in own or self.wake.is_set():
            return
        if not self.reached.is_set():
            guest = self._parts.power.state(vm_named(self._parts.inventory, "db").id).guest
            if (await guest.execute("query-status"))["running"]:
                await write(self._parts, f"write -P {self.value % 255 + 1} 0 1M")
                self.value = self.value % 255 + 1
            if self._stop_at not in (len(self.done), name):
                self.done.append((name, self.value))
                return
            self.step = name
            self.reached.set()
        await self.wake.wait()

    def _wrapped(self, owner, name):
        untouched, label = getattr(owner, name), f"{owner.__name__.rpartition('.')[2]}.{name}"

        async def step(*arguments, **options):
            await self._before(label)
            return await untouched(*arguments, **options)

        @contextlib.asynccontextmanager
        async def block(*arguments, **options):
            await self._before(label)
            async with untouched(*arguments, **options) as found:
                yield found

        return block if name == "as_qcow2" else step

    @contextlib.contextmanager
    def installed(self):
        with contextlib.ExitStack() as stack:
            for owner, name in STEPS:
                stack.enter_context(patch.object(owner, name, self._wrapped(owner, name)))
            try:
                yield
            finally:
                self.wake.set()


async def take_over(old, new, vm, *, keeps_locks=False):
    """End or only freeze the QEMU on *old*, as its launcher would, and start the VM on *new*."""
    old.fence.engine.is_lost = True
    spec = old.fence.engine.specs[vm.id]
    guest = old.power.state(vm.id).guest
    if keeps_locks:
        os.kill(guest.process.pid, signal.SIGSTOP)
    elif guest:
        await guest.kill()
        await guest.settled.wait()
    assert await new.hosted.check_vms({vm.id: spec}) == {}
    await new.takeovers.adopt(vm.id, spec, old.context.own.id)
    new.fence.engine.specs[vm.id] = spec
    await new.hosted.start_if_desired(vm.id)
    return spec
