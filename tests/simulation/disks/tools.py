"""qemu-img and qemu-nbd. Each run is a process of its host, which may outlive the node."""

from __future__ import annotations

import contextlib
import errno
import getopt
import os
import posix
import socket
from functools import partial

import trio

from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage import qemu_img
from novacron.vm.storage.replica_files import REPLICAS
from tests.simulation.disks import layers, nbd_server
from tests.simulation.disks.layers import Bitmap, BlockError, Layer
from tests.simulation.disks.nodes import Program, options_of

_SHORT_OPTIONS = "pqucdnWf:b:F:O:o:t:"
_LONG_OPTIONS = ["add", "remove", "enable", "disable", "merge=", "target-is-zero", "output="]


class Tool(Program):
    def __init__(self, storage, name):
        super().__init__(storage, storage.current_host(), name)
        self.scope = trio.CancelScope()
        self.ended = trio.Event()
        self.error = None

    def start(self, work, *arguments):
        async def run():
            with self.scope:
                try:
                    await work(*arguments)
                except BlockError as exc:
                    self.error = exc
                self.close(is_clean=True)

        self.storage.tools.append(self)
        self.storage.spawn(self.host, self.name, run)

    def close(self, *, is_clean=False):
        super().close(is_clean=is_clean)
        if not self.ended.is_set():
            self.storage.tools.remove(self)
            self.scope.cancel()
            self.ended.set()

    async def open_file(self, name, format, *, writes=False, **options):
        options = options_of(name, format) | options
        await self.mount_of(options).wait_reachable()
        node = self.open(options)
        node.set_writable(writes)
        return node

    async def work_on(self, node, action):
        """Return what *action* does with the file of *node*, after the time that this takes."""
        await trio.sleep(self.storage.duration())
        return await node.file.mount.request(action)


class QemuImg(Tool):
    async def perform(self, command, *arguments):
        found, operands = getopt.gnu_getopt(arguments, _SHORT_OPTIONS, _LONG_OPTIONS)
        await getattr(self, f"_{command}")(dict(found), *operands)

    async def _new_file(self, path, layer):
        def create():
            if mount.server.is_full:
                raise BlockError.of(errno.ENOSPC)
            try:
                descriptor = posix.open(path, os.O_RDWR | os.O_CREAT, 0o600)
            except OSError as exc:
                raise BlockError(f"Could not create '{path}': {exc.strerror}") from None
            layers.store(descriptor, "qcow2", layer)
            os.close(descriptor)

        mount = self.storage.mount_of(self.host, path)
        await trio.sleep(self.storage.duration() / 10)
        await mount.wait_reachable()
        create()

    async def _create(self, options, path, size):
        await self._new_file(path, Layer(int(size), options.get("-b", ""), options.get("-F", "")))

    async def _convert(self, options, source, target):
        node = await self.open_file(source, options["-f"])
        layer = Layer(node.size_bytes)
        # File by file, so that a merge by somebody else can tear the copy.
        for one in reversed(node.chain()):
            layer.blocks |= (await self.work_on(one, one.file.read)).blocks
        layer.blocks = {number: block for number, block in layer.blocks.items() if block}
        if "-n" in options:
            copy = await self.open_file(target, options["-O"], writes=True)
            await self.work_on(copy, partial(copy.write, layer.blocks))
        else:
            await self._new_file(target, layer)

    async def _change_header(self, name, **fields):
        def change():
            with node.file.changing() as layer:
                vars(layer).update(fields)

        node = await self.open_file(name, "qcow2", writes=True, backing=None)
        await self.work_on(node, change)

    async def _resize(self, options, name, size):
        await self._change_header(name, size_bytes=int(size))

    async def _rebase(self, options, name):
        await self._change_header(name, backing=options["-b"], backing_format=options.get("-F", ""))

    async def _commit(self, options, name):
        def finish():
            with lower.file.changing() as layer:
                layer.size_bytes = max(layer.size_bytes, overlay.size_bytes)
                layer.round = overlay.round or layer.round

        upper = await self.open_file(name, "qcow2", writes=True)
        lower, overlay = upper.backing, upper.file.read()
        lower.set_writable(True)
        blocks = [*overlay.blocks.items()]
        for half in (blocks[::2], blocks[1::2]):
            await self.work_on(lower, partial(lower.write, dict(half)))
        await lower.file.mount.request(finish)

    async def _bitmap(self, options, name, bitmap):
        node = await self.open_file(name, "qcow2", writes=True, backing=None)
        blocks = set()
        if "--merge" in options:
            source = await self.open_file(options["-b"], "qcow2", backing=None)
            blocks |= source.bitmap(options["--merge"]).blocks
        if "--remove" in options:
            await self.work_on(node, partial(node.remove_bitmap, bitmap))
        else:
            await self.work_on(node, partial(node.add_bitmap, bitmap, Bitmap(blocks)))


class QemuNbd(Tool):
    async def serve(self, connection, name, options, opened):
        format = next(one for one in options if one.startswith("--format=")).partition("=")[2]
        writes = "--read-only" not in options
        node = await self.open_file(name, format, writes=writes)
        for option in options:
            if option.startswith("--bitmap="):
                node.bitmap(option.partition("=")[2])
        if writes and f"/{REPLICAS}/" in node.file.path:
            with node.file.changing() as layer:
                layer.round = self.number
        opened.set()
        await nbd_server.serve(trio.SocketStream(connection), {"": nbd_server.Export(node, writes)})


async def run_qemu_img(storage, command, *_):
    """Takes the place of the process in :func:`novacron.vm.storage.qemu_img.run`."""
    start = next(at for at, word in enumerate(command) if word.endswith(f"/{qemu_img.PROGRAM}"))
    tool = QemuImg(storage, f"{qemu_img.PROGRAM} {command[start + 1]}")
    tool.start(tool.perform, *command[start + 1 :])
    try:
        await tool.ended.wait()
    finally:
        tool.close()
    return (1, "", f"{qemu_img.PROGRAM}: {tool.error}") if tool.error else (0, "", "")


@contextlib.asynccontextmanager
async def serve_file(storage, file, options, what, sandbox, nice=0, *, closes_file=False):
    """Takes the place of :func:`novacron.vm.storage.nbd.serve_file`."""
    tool, opened = QemuNbd(storage, qemu_img.NBD_SERVER), trio.Event()
    ours, theirs = socket.socketpair()
    tool.sockets.append(connection := trio.socket.from_stdlib_socket(theirs))

    async def serve():
        try:
            await tool.serve(connection, file, options, opened)
        finally:
            opened.set()

    tool.start(serve)
    try:
        await opened.wait()
        if tool.error:
            raise VmUnavailableError(f"cannot {what}", why=str(tool.error))
        yield ours
        if closes_file:
            ours.shutdown(socket.SHUT_RDWR)
            await tool.ended.wait()
    finally:
        tool.close()
        ours.close()
