"""Reads the blobs of a restic repository, version 1 or 2, as restic's "References" describe it.

It takes no lock. A prune may move a blob to another pack, and the index is then read again.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
import threading
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import zstandard
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from novacron.record import Record
from novacron.vm.backups.serving.storage import Storage

NONCE_BYTES = TAG_BYTES = 16
MAX_SCRYPT_BYTES: Final = 2**31 - 1
PARALLEL_READS: Final = 8
INDEX_ATTEMPTS: Final = 3
_COMPRESSED: Final = 2  # the first byte of such a file, in place of JSON's


class DamageError(Exception):
    """The repository does not hold what it should."""


class WrongPasswordError(Exception):
    pass


class Blob(Record):
    id: str
    pack: str
    offset: int
    stored_bytes: int
    size_bytes: int
    is_compressed: bool


class Blobs:
    """The content of *snapshots*: by file name, the id of the snapshot with only that file.

    Every method may raise DamageError or OSError.
    """

    def __init__(self, storage: Storage, key: bytes, snapshots: Mapping[str, str]) -> None:
        self._storage = storage
        self._key = key
        self._reloading = threading.Lock()
        trees = {name: self._tree_of(name, id) for name, id in snapshots.items()}
        index = self._read_index()
        located = self._locate(index, set(trees.values()))
        contents = {
            name: json.loads(self._read_blob(located[tree]))["nodes"][0]["content"]
            for name, tree in trees.items()
        }
        self._located = self._locate(index, {id for ids in contents.values() for id in ids})
        self.files = {name: [self._located[id] for id in ids] for name, ids in contents.items()}
        """The blobs of each file, in order."""

    def read(self, id: str) -> bytes:
        located = self._located
        try:
            return self._read_blob(located[id])
        except FileNotFoundError:
            with self._reloading:
                if self._located is located:
                    self._located = self._locate(self._read_index(), set(located))
            return self._read_blob(self._located[id])

    def _tree_of(self, name: str, snapshot: str) -> str:
        try:
            stored = self._storage.read(f"snapshots/{snapshot}")
        except FileNotFoundError:
            raise DamageError(f"{name} is missing") from None
        return str(self._parse(stored, f"snapshot {snapshot[:8]}")["tree"])

    def _parse(self, stored: bytes, name: str) -> Any:
        text = _decrypt(self._key, stored, name)
        if text[0] == _COMPRESSED:
            text = zstandard.ZstdDecompressor().decompressobj().decompress(text[1:])
        return json.loads(text)

    def _read_index(self) -> list[bytes]:
        """Return the index files as they are stored, which takes far less memory than parsed."""
        attempts = 0
        with ThreadPoolExecutor(PARALLEL_READS) as pool:
            while True:
                names = [f"index/{id}" for id in _ids(self._storage, "index")]
                try:
                    return list(pool.map(self._storage.read, names))
                except FileNotFoundError:  # A prune has replaced it.
                    if (attempts := attempts + 1) == INDEX_ATTEMPTS:
                        raise

    def _locate(self, index: list[bytes], wanted: set[str]) -> dict[str, Blob]:
        found = {blob.id: blob for stored in index for blob in self._entries(stored, wanted)}
        for id in wanted - found.keys():
            raise DamageError(f"blob {id[:8]} is not in the index")
        return found

    def _entries(self, stored: bytes, wanted: set[str]) -> Iterator[Blob]:
        for pack in self._parse(stored, "an index file")["packs"] or ():
            for blob in pack["blobs"]:
                if blob["id"] in wanted:
                    expanded = blob.get("uncompressed_length", 0)
                    size = expanded or blob["length"] - NONCE_BYTES - TAG_BYTES
                    place = pack["id"], blob["offset"], blob["length"]
                    yield Blob(blob["id"], *place, size, bool(expanded))

    def _read_blob(self, blob: Blob) -> bytes:
        name = f"data/{blob.pack[:2]}/{blob.pack}"
        data = _decrypt(self._key, self._storage.read(name, blob.offset, blob.stored_bytes), name)
        if blob.is_compressed:
            data = zstandard.ZstdDecompressor().decompress(data, blob.size_bytes)
        if hashlib.sha256(data).hexdigest() != blob.id:
            raise DamageError(f"{name} has the wrong content for blob {blob.id[:8]}")
        return data


def _ids(storage: Storage, directory: str) -> list[str]:
    return [one for one in storage.names(directory) if re.fullmatch("[0-9a-f]{64}", one)]


def open_master_key(storage: Storage, password: str) -> bytes:
    """Slow by design: restic chooses a cost of about half a second."""
    if not (ids := _ids(storage, "keys")):
        raise OSError("the location holds no restic repository")
    for id in ids:
        key = json.loads(storage.read(f"keys/{id}"))
        cost = {"n": key["N"], "r": key["r"], "p": key["p"], "maxmem": MAX_SCRYPT_BYTES}
        derived = hashlib.scrypt(password.encode(), salt=base64.b64decode(key["salt"]), **cost)
        try:
            master = json.loads(_decrypt(derived, base64.b64decode(key["data"]), id))
        except DamageError:
            continue
        parts = master["encrypt"], master["mac"]["k"], master["mac"]["r"]
        return b"".join(map(base64.b64decode, parts))
    raise WrongPasswordError("wrong password")


def _decrypt(key: bytes, stored: bytes, name: str) -> bytes:
    """Check Poly1305-AES, and decrypt with AES-256 in counter mode."""
    nonce, content = stored[:NONCE_BYTES], memoryview(stored)[NONCE_BYTES:-TAG_BYTES]
    if not content:
        raise DamageError(f"{name} is truncated")
    pad = Cipher(algorithms.AES(key[32:48]), modes.ECB()).encryptor().update(nonce)
    try:
        Poly1305.verify_tag(key[48:] + pad, content, stored[-TAG_BYTES:])
    except InvalidSignature:
        raise DamageError(f"the verification of {name} failed") from None
    return Cipher(algorithms.AES(key[:32]), modes.CTR(nonce)).decryptor().update(content)
