"""Reads the blobs of a restic repository, version 1 or 2, as restic's "References" describe it.

It takes no lock. A prune may move a blob to another pack, and the index is then read again.
"""

from __future__ import annotations

import binascii
import contextlib
import hashlib
import io
import json
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeVar

import zstandard

from novacron.units import MIB
from novacron.vm.backups.serving.encryption import DamageError, decrypt, decrypt_json
from novacron.vm.backups.serving.locations import ID_BYTES, Blob, IndexFiles, Locations, find_few
from novacron.vm.backups.serving.storage import Storage

INDEX_ATTEMPTS: Final = 3
TREE_PIECE_BYTES: Final = 4 * MIB  # The tree of a file of one TiB has 45 MiB.
_CONTENT: Final = re.compile(rb'"content":\s*\[')

T = TypeVar("T")


class Blobs:
    """The content of *snapshots*: by file name, the id of the snapshot with only that file.

    Opening them calls *advance* after each step. Every method may raise DamageError or OSError.
    """

    def __init__(
        self,
        storage: Storage,
        key: bytes,
        snapshots: Mapping[str, str],
        advance: Callable[[], None] = lambda: None,
    ) -> None:
        self._storage = storage
        self._key = key
        self._reloading = threading.Lock()
        self._ids = bytearray()
        self.files: dict[str, range] = {}
        """The rows of each file's blobs, in order."""
        trees = {}
        for name, id in snapshots.items():
            trees[name] = self._tree_of(name, id)
            advance()
        self._locations = self._with_index(lambda index: self._open(index, trees, advance), advance)

    def blob(self, row: int) -> Blob:
        return self._locations.blob(row)

    def starts(self, name: str) -> memoryview:
        """Return the offset of each blob in a file, and then the file's size."""
        return self._locations.starts(self.files[name])

    def read(self, row: int) -> bytes:
        locations = self._locations
        try:
            return self._read_blob(locations.blob(row))
        except FileNotFoundError:
            with self._reloading:
                if self._locations is locations:
                    self._locations = self._with_index(self._locate, lambda: None)
            return self._read_blob(self.blob(row))

    def _with_index(self, use: Callable[[IndexFiles], T], advance: Callable[[], None]) -> T:
        for _ in range(INDEX_ATTEMPTS - 1):
            with contextlib.suppress(FileNotFoundError):  # A prune has replaced a file.
                return use(IndexFiles(self._storage, self._key, advance))
        return use(IndexFiles(self._storage, self._key, advance))

    def _open(
        self, index: IndexFiles, trees: Mapping[str, str], advance: Callable[[], None]
    ) -> Locations:
        found, self._ids = find_few(index, set(trees.values())), bytearray()
        for name, tree in trees.items():
            first = len(self._ids) // ID_BYTES
            for ids in _content_of(self._read_tree(found[tree], advance)):
                self._ids += ids
            self.files[name] = range(first, len(self._ids) // ID_BYTES)
        return self._locate(index)

    def _locate(self, index: IndexFiles) -> Locations:
        return Locations(self._ids, index.texts())

    def _tree_of(self, name: str, snapshot: str) -> str:
        try:
            stored = self._storage.read(f"snapshots/{snapshot}")
        except FileNotFoundError:
            raise DamageError(f"{name} is missing") from None
        return str(json.loads(decrypt_json(self._key, stored, f"snapshot {snapshot[:8]}"))["tree"])

    def _read_tree(self, blob: Blob, advance: Callable[[], None]) -> Iterator[bytes]:
        """Yield a tree's text in pieces, and check its hash after the last."""
        name, stored, end = _pack_file(blob), bytearray(), blob.offset + blob.stored_bytes
        for offset in range(blob.offset, end, TREE_PIECE_BYTES):
            stored += self._storage.read(name, offset, min(TREE_PIECE_BYTES, end - offset))
            advance()
        plain, digest = io.BytesIO(decrypt(self._key, stored, name)), hashlib.sha256()
        del stored
        text = zstandard.ZstdDecompressor().stream_reader(plain) if blob.is_compressed else plain
        while piece := text.read(TREE_PIECE_BYTES):
            digest.update(piece)
            yield piece
        _check_hash(blob, digest.hexdigest())

    def _read_blob(self, blob: Blob) -> bytes:
        name = _pack_file(blob)
        data = decrypt(self._key, self._storage.read(name, blob.offset, blob.stored_bytes), name)
        if blob.is_compressed:
            data = zstandard.ZstdDecompressor().decompress(data, blob.size_bytes)
        _check_hash(blob, hashlib.sha256(data).hexdigest())
        return data


def _pack_file(blob: Blob) -> str:
    return f"data/{blob.pack[:2]}/{blob.pack}"


def _check_hash(blob: Blob, digest: str) -> None:
    if digest != blob.id:
        raise DamageError(f"{_pack_file(blob)} has the wrong content for blob {blob.id[:8]}")


def _content_of(tree: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the joined ids of the blobs of a tree's only file, a part at a time."""
    text = b""
    while not (start := _CONTENT.search(text)):
        text += _next_piece(tree)
    text = text[start.end() :]
    while (end := text.find(b"]")) < 0:
        whole, _, text = text.rpartition(b",")
        yield _decode_ids(whole)
        text += _next_piece(tree)
    yield _decode_ids(text[:end])
    for _ in tree:  # to its hash
        pass


def _next_piece(tree: Iterator[bytes]) -> bytes:
    if (piece := next(tree, None)) is None:
        raise DamageError("a snapshot does not hold a file")
    return piece


def _decode_ids(listed: bytes) -> bytes:
    return binascii.unhexlify(listed.translate(None, b'", \t\r\n'))
