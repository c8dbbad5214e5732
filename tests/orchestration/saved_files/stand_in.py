"""Readers without a QEMU, which all find the same tree. All else about them is the product's."""

import contextlib
import os
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import patch

import trio

from novacron.orchestration.saved_files import disk_exports, reader, reader_vm
from novacron.vm.errors import VmInvalidError, VmNotFoundError
from novacron.vm.file_reader import guest_files
from novacron.vm.file_reader.entries import Entry, Hole, Kind, Member, Page, Volume

MODIFIED = 1_700_000_000


class Node:
    """An entry with its *children*, or its content as bytes and holes. A callable piece is awaited."""

    def __init__(self, kind, pieces=(), children=None, **fields):
        self.pieces, self.children = pieces, children
        size_bytes = sum(map(length, pieces))
        defaults = {"mode": 0o750, "uid": 1000, "gid": 100, "modified": MODIFIED}
        has_holes = any(isinstance(one, Hole) for one in pieces)
        self.entry = Entry(b"", kind, size_bytes, has_holes=has_holes, **defaults | fields)

    def named(self, name):
        return replace(self.entry, name=name)

    def below(self, path):
        if not path:
            return self
        if path[0] not in (self.children or {}):
            raise VmNotFoundError("there is no such file", missing="file")
        return self.children[path[0]].below(path[1:])

    def walk(self, path=()):
        yield from self.pieces
        for name, child in sorted((self.children or {}).items()):
            yield Member((*path, name), child.named(name))
            yield from child.walk((*path, name))


def length(piece):
    return 0 if callable(piece) else piece.size_bytes if isinstance(piece, Hole) else len(piece)


def file(*pieces, **fields):
    return Node(Kind.FILE, pieces, **fields)


def folder(children, **fields):
    return Node(Kind.FOLDER, children=children, **fields)


def link(target):
    return Node(Kind.LINK, target=target)


class Download:
    def __init__(self, node, name):
        self.entry, self._pieces = node.named(name), node.walk()

    def __aiter__(self):
        return self

    async def __anext__(self):
        for piece in self._pieces:
            if not callable(piece):
                return piece
            await piece()
        raise StopAsyncIteration


class _Client:
    def __init__(self, world):
        self._world, self.has_failed = world, False

    async def volumes(self):
        await self._world.boot()
        return (Volume("root", "ext4", "", 2**24),)

    async def page(self, volume, path, *, after, limit):
        if (children := self._world.tree.below(path).children) is None:
            raise VmInvalidError("it is not a folder")
        later = sorted(name for name in children if name > after)
        entries = tuple(children[name].named(name) for name in later[:limit])
        return Page(entries, len(children), entries[-1].name if later[limit:] else None)

    @contextlib.asynccontextmanager
    async def download(self, volume, path, *, keep_unreadable=False):
        yield Download(self._world.tree.below(path), path[-1] if path else b"")


@contextlib.contextmanager
def stand_in_readers():
    """Yield their ``tree``, the ``started`` and the ``running`` ones, and what they ``boot`` with."""
    world = SimpleNamespace(
        tree=folder({b"etc": folder({b"motd": file(b"hello\n")})}),
        started=[],
        running={},
        boot=trio.lowlevel.checkpoint,
    )

    async def find_guest():
        return trio.Path("/nowhere")

    async def start(hypervisor, id, disks):
        directory = hypervisor.directory(id)
        world.running[id] = await disk_exports.listen(directory / reader_vm.PORT)
        world.started.append(SimpleNamespace(directory=directory, disks=disks))
        with open("/proc/self/stat") as stat:
            return SimpleNamespace(
                pid=os.getpid(), started=int(stat.read().rpartition(")")[2].split()[19])
            )

    async def remove(hypervisor, id):
        if listener := world.running.pop(id, None):
            listener.socket.close()
        await hypervisor.remove_directory(id)

    with (
        patch.object(guest_files, "find_guest", find_guest),
        patch.object(reader_vm, "start", start),
        patch.object(reader_vm, "remove", remove),
        patch.object(reader, "FileReader", lambda port, names: _Client(world)),
    ):
        try:
            yield world
        finally:
            for listener in world.running.values():
                listener.socket.close()
