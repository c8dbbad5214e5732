"""QEMU's block jobs. Each copies one block at a time, so that a fault can strike in between."""

from __future__ import annotations

import contextlib
from functools import partial

import trio

from novacron.vm.errors import VmError
from tests.simulation.disks.layers import BLOCK_BYTES, BlockError


class Remote:
    """A block node that is another QEMU's NBD export."""

    def __init__(self, name, export):
        self.name, self.export = name, export

    async def write(self, number, block):
        length = min(BLOCK_BYTES, self.export.size_bytes - number * BLOCK_BYTES)
        try:
            await self.export.write(number * BLOCK_BYTES, block.ljust(length, b"\0"))
        except (VmError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError):
            raise BlockError("Input/output error") from None


class Job:
    """*nodes* stay open and busy while it runs, and it writes to *target*."""

    TYPE = ""

    def __init__(self, qemu, options, source, target, numbers=()):
        self.qemu, self.id, self.options = qemu, options["job-id"], options
        self.source, self.target = source, target
        self.status, self.error = "running", ""
        self.dirty, self.copied = set(numbers), 0
        self._scope = trio.CancelScope()

    def start(self):
        async def run():
            with self._scope:
                try:
                    await self.work()
                except BlockError as exc:
                    self.conclude(str(exc))

        self.source.jobs.append(self)
        self.qemu.start_soon(run)

    async def work(self):
        """Do what this kind of job does, up to its end."""

    def switch(self):
        """Change the graph at the job's successful end."""

    def before_write(self, blocks):
        """The source is about to overwrite *blocks*."""

    def after_write(self, blocks):
        """The source has new *blocks*."""

    async def hold_guest(self):
        """Return once the guest may learn that its write has succeeded."""

    def describe(self):
        done, rest = self.copied * BLOCK_BYTES, len(self.dirty) * BLOCK_BYTES
        progress = {"current-progress": done, "total-progress": done + rest}
        found = {"id": self.id, "type": self.TYPE, "status": self.status, **progress}
        return found | ({"error": self.error} if self.error else {})

    def set_status(self, status):
        self.status = status
        self.qemu.on_event("JOB_STATUS_CHANGE", {"id": self.id, "status": status})

    def require(self, verb, *statuses):
        if self.status not in statuses:
            text = f"Job '{self.id}' in state '{self.status}' cannot accept command verb '{verb}'"
            raise BlockError(text)

    async def end_work(self):
        if self.options.get("auto-finalize", True):
            await self.finalize()
        else:
            self.set_status("pending")

    async def finalize(self):
        await self.source.file.mount.request(self.switch)
        self.conclude()

    def cancel(self, *, force=True):
        self.require("cancel", "running", "ready", "pending")
        self.conclude("Operation canceled")

    def conclude(self, error=""):
        if self.status == "concluded":
            return
        self.error = error
        self._scope.cancel()
        self.source.jobs.remove(self)
        event = {"device": self.id, "type": self.TYPE} | ({"error": error} if error else {})
        self.qemu.on_event("BLOCK_JOB_COMPLETED", event)
        self.set_status("concluded")
        if self.options.get("auto-dismiss", True):
            del self.qemu.jobs[self.id]
        with contextlib.suppress(BlockError):
            self.qemu.settle()


class Stream(Job):
    TYPE = "stream"

    def __init__(self, qemu, options, node, base):
        super().__init__(qemu, options, node, node, node.backing.blocks(base))
        self._base = base

    async def work(self):
        for number in sorted(self.dirty):
            await trio.sleep(self.qemu.storage.duration() / 4)
            await self.source.file.mount.request(partial(self.source.copy_up, [number]))
            self.dirty.remove(number)
            self.copied += 1
        await self.end_work()

    def switch(self):
        with self.source.file.changing() as layer:
            layer.backing = self.options.get("backing-file", "")
            layer.backing_format = self._base.file.format if self._base else ""
        self.source.backing = self._base


class Mirror(Job):
    TYPE = "mirror"

    def __init__(self, qemu, options, source, target, numbers):
        super().__init__(qemu, options, source, target, numbers)
        self._turn, self._wakeup = trio.Lock(), trio.Event()
        self._is_ending = self._switches = False

    def after_write(self, blocks):
        self.dirty |= blocks.keys()
        self._wakeup.set()

    async def hold_guest(self):
        if self.options.get("copy-mode") == "write-blocking" and self.status == "ready":
            await self._copy_dirty()

    async def work(self):
        while self.dirty:
            await trio.sleep(self.qemu.storage.duration() / 4)
            await self._copy_dirty(most=1)
        self.set_status("ready")
        self.qemu.on_event("BLOCK_JOB_READY", {"device": self.id, "type": self.TYPE})
        while not self._is_ending:
            await self._wakeup.wait()
            self._wakeup = trio.Event()
            await self._copy_dirty()
        await self._copy_dirty()
        await self.end_work()

    async def _copy_dirty(self, most=None):
        async with self._turn:
            try:
                while self.dirty and self.status != "concluded" and most != 0:
                    self.dirty.remove(number := min(self.dirty))
                    await self._copy(number)
                    self.copied, most = self.copied + 1, most and most - 1
            except BlockError as exc:
                self.conclude(str(exc))
        await trio.lowlevel.checkpoint_if_cancelled()

    async def _copy(self, number):
        block = (await self.source.file.mount.request(self.source.blocks)).get(number, b"")
        if isinstance(self.target, Remote):
            await self.target.write(number, block)
        else:
            await self.target.file.mount.request(partial(self._store, {number: block}))

    def _store(self, blocks):
        if self.status != "concluded":
            self.target.write(blocks)

    def complete(self, *, switches=True):
        self.require("complete", "ready")
        self._is_ending, self._switches = True, switches
        self._wakeup.set()

    def cancel(self, *, force=True):
        if force or self.status != "ready":
            super().cancel()
        else:
            self.complete(switches=False)

    def switch(self):
        if self._switches and self.status != "concluded":
            blocks = self.source.blocks()
            self.target.write({number: blocks[number] for number in sorted(self.dirty)})
            self.qemu.replace(self.source, self.target)


class Commit(Mirror):
    """The product has QEMU commit only by its mirror job."""

    TYPE = "commit"

    def switch(self):
        with self.target.file.changing() as layer:
            layer.size_bytes = max(layer.size_bytes, self.source.size_bytes)
        super().switch()


class CopyBeforeWrite(Job):
    """``blockdev-backup`` with ``sync: none``, into an overlay of its source."""

    TYPE = "backup"

    async def work(self):
        """It runs until it is cancelled."""

    def before_write(self, blocks):
        old, saved = self.source.blocks(), self.target.file.read().blocks
        self.target.fill({n: old.get(n, b"") for n in blocks if n not in saved})
