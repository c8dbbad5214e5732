"""The block nodes of QEMU, qemu-img or qemu-nbd: open files in backing chains, with their bitmaps."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import posix

from tests.simulation.disks.layers import BLOCK_BYTES, BlockError, trimmed
from tests.simulation.disks.mounts import OpenFile

_SIZE_AT = 24  # in a qcow2 header


class Program:
    """A process that opens disks."""

    def __init__(self, storage, host, name, directory="/"):
        self.storage, self.host, self.name, self.directory = storage, host, name, directory
        self.number = next(storage.numbers)
        self.nodes = {}
        self.sockets = []
        self._names = itertools.count()

    def __str__(self):
        return f"{self.name} on {self.host}"

    def note_change(self, file):
        self.storage.ledger.note_change(self, file)

    def new_name(self):
        return f"#block{next(self._names):03}"

    def path_of(self, options):
        return os.path.normpath(os.path.join(self.directory, options["file"]["filename"]))

    def mount_of(self, options):
        return self.storage.mount_of(self.host, self.path_of(options))

    def open(self, options, *, is_active=True):
        """Open a chain for reading. The caller has waited for its mount."""
        path, format = self.path_of(options), options["driver"]
        has_locking = options["file"].get("locking") != "off"
        is_shared = bool(options.get("force-share"))
        mount = self.mount_of(options)
        file = OpenFile(self, mount, path, format, has_locking=has_locking, is_shared=is_shared)
        node = Node(options.get("node-name") or self.new_name(), file, self.new_name())
        node.is_read_only = bool(options.get("read-only"))
        node.is_direct = bool(options.get("cache", {}).get("direct"))
        try:
            node.backing = self._open_backing(node, options, is_active)
            if is_active:
                node.activate()
        except BlockError:
            file.close()
            raise
        self.nodes[node.name] = node
        return node

    def _open_backing(self, node, options, is_active):
        if isinstance(backing := options.get("backing", {}), str):
            return self.node(backing)
        if backing is None or node.file.format != "qcow2":
            return None
        if "file" not in backing:
            if not (layer := node.file.read()).backing:
                return None
            path = os.path.join(os.path.dirname(node.file.path), layer.backing)
            backing = options_of(path, layer.backing_format or "qcow2")
        inherited = {name: options[name] for name in ("force-share", "cache") if name in options}
        return self.open(inherited | backing, is_active=is_active)

    def node(self, name):
        if name not in self.nodes:
            raise BlockError(f"Cannot find device='{name}' nor node-name='{name}'")
        return self.nodes[name]

    def close(self, *, is_clean=False):
        """Only a clean exit stores the bitmaps."""
        for node in self.nodes.values():
            node.close(is_clean=is_clean)
        self.nodes.clear()
        for one in self.sockets:
            one.close()
        self.sockets.clear()


def options_of(name, format):
    """Return the options of ``-blockdev`` for a file's name as the tools take it."""
    if str(name).startswith("json:"):
        return {"driver": format} | json.loads(name.removeprefix("json:"))
    return {"driver": format, "file": {"driver": "file", "filename": str(name)}}


class Node:
    """A format node and its file. Its methods need a mount that answers."""

    def __init__(self, name, file, file_name):
        self.name, self.file, self.file_name = name, file, file_name
        self.backing = None
        self.is_active = self.is_read_only = self.is_direct = False
        self.bitmaps = {}
        self.jobs = []
        """Those that copy from this node, or save what it overwrites."""

    def chain(self, base=None):
        node, found = self, []
        while node is not None and node is not base:
            found.append(node)
            node = node.backing
        return found

    @property
    def size_bytes(self):
        if self.file.format == "raw":
            return posix.fstat(self.file.descriptor).st_size
        return int.from_bytes(os.pread(self.file.descriptor, 8, _SIZE_AT))

    def blocks(self, base=None):
        """Return what the chain holds above *base*."""
        found = {}
        for node in reversed(self.chain(base)):
            found |= node.file.read().blocks
        return found

    def depths(self):
        chain = reversed([*enumerate(self.chain(), 1)])
        return {number: depth for depth, node in chain for number in node.file.read().blocks}

    def write(self, blocks):
        for job in self.jobs:
            job.before_write(blocks)
        self.fill(blocks)
        for bitmap in self.bitmaps.values():
            if bitmap.is_recording:
                bitmap.blocks |= blocks.keys()
        for job in self.jobs:
            job.after_write(blocks)

    def fill(self, blocks):
        """Store blocks that the chain has already, which is no change of the disk."""
        assert self.file.is_writable, f"{self.file.program} has {self.file.path} open read-only"
        with self.file.changing() as layer:
            layer.blocks |= blocks

    def copy_up(self, numbers):
        own = self.file.read().blocks
        self.fill({n: one for n, one in self.blocks().items() if n in numbers and n not in own})

    def read_range(self, offset, length):
        data, blocks = bytearray(length), self.blocks()
        for number, block in blocks.items():
            at = number * BLOCK_BYTES - offset
            piece = block[max(0, -at) : max(0, length - at)]
            data[max(0, at) : max(0, at) + len(piece)] = piece
        return data

    def write_range(self, offset, length, data=None):
        """Without *data*, write zeros."""
        old, new = self.blocks(), {}
        for number in numbers_of(offset, length):
            if data is not None or old.get(number):
                start = max(offset, number * BLOCK_BYTES)
                end = min(offset + length, (number + 1) * BLOCK_BYTES)
                block = bytearray(old.get(number, b"").ljust(BLOCK_BYTES, b"\0"))
                piece = data[start - offset : end - offset] if data else bytes(end - start)
                block[start % BLOCK_BYTES : start % BLOCK_BYTES + len(piece)] = piece
                new[number] = trimmed(block)
        self.write(new)

    def activate(self):
        if not self.is_active:
            self.file.lock(writes=False)
            self.is_active = True
            if self.file.format == "qcow2":
                self.bitmaps |= self.file.read().bitmaps

    def inactivate(self):
        self.set_writable(False)
        self.file.keep_only_read_lock()
        self.bitmaps = {name: one for name, one in self.bitmaps.items() if not one.is_persistent}
        self.is_active = False

    def set_writable(self, is_writable):
        if is_writable != self.file.is_writable:
            self.file.lock(writes=is_writable)
            with contextlib.suppress(BlockError):  # They stay marked as in use.
                self._store_bitmaps(in_use=is_writable)

    def _store_bitmaps(self, *, in_use):
        if stored := {name: one for name, one in self.bitmaps.items() if one.is_persistent}:
            with self.file.changing() as layer:
                for name, one in stored.items():
                    layer.bitmaps[name] = one.copy(is_inconsistent=in_use or one.is_inconsistent)

    def bitmap(self, name, *, even_inconsistent=False):
        if name not in self.bitmaps:
            raise BlockError(f"Dirty bitmap '{name}' not found")
        if self.bitmaps[name].is_inconsistent and not even_inconsistent:
            raise BlockError(f"Bitmap '{name}' is inconsistent and cannot be used")
        return self.bitmaps[name]

    def add_bitmap(self, name, bitmap):
        if name in self.bitmaps:
            raise BlockError(f"Bitmap already exists: {name}")
        self.bitmaps[name] = bitmap

    def remove_bitmap(self, name):
        if self.bitmap(name, even_inconsistent=True).is_persistent:
            if not self.file.is_writable:
                raise BlockError(f"Bitmap '{name}' is readonly and cannot be modified")
            with self.file.changing() as layer:
                layer.bitmaps.pop(name, None)
        del self.bitmaps[name]

    def close(self, *, is_clean):
        if is_clean and self.file.mount.is_reachable and not self.file.is_closed:
            with contextlib.suppress(BlockError):
                self.set_writable(False)
        self.file.close()


def numbers_of(offset, length):
    """Return the numbers of the blocks that a range of bytes touches."""
    return range(offset // BLOCK_BYTES, -(-(offset + length) // BLOCK_BYTES))
