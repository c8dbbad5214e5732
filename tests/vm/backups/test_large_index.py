"""The reader of a restic repository, on an index of many files and a file of many blobs."""

import hashlib
import json
import os
import random
import tracemalloc

import pytest
import zstandard
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from novacron.vm.backups.serving import blobs as blobs_module
from novacron.vm.backups.serving import locations
from novacron.vm.backups.serving.blobs import Blobs
from novacron.vm.backups.serving.encryption import DamageError
from novacron.vm.backups.serving.files import Files

KEY = bytes(range(64))
FILES, PACKS, BLOBS = 40, 50, 10


def seal(content):
    nonce = os.urandom(16)
    sealed = Cipher(algorithms.AES(KEY[:32]), modes.CTR(nonce)).encryptor().update(content)
    pad = Cipher(algorithms.AES(KEY[32:48]), modes.ECB()).encryptor().update(nonce)
    return nonce + sealed + Poly1305.generate_tag(KEY[48:] + pad, sealed)


class Target:
    """A repository in memory. The blobs of its index have no data."""

    def __init__(self):
        self.random, self.stored, self.reads, self.entries = random.Random(1), {}, [], {}
        for _ in range(FILES):
            self.add_index([self._pack() for _ in range(PACKS)])

    def _pack(self):
        pack = {"id": self.random.randbytes(32).hex(), "blobs": []}
        for number in range(BLOBS):
            id, size = self.random.randbytes(32).hex(), self.random.randrange(2**19, 2**23)
            blob = {"id": id, "type": "data", "offset": number * 2**23, "length": size + 32}
            if number % 2:
                blob |= {"length": size // 2, "uncompressed_length": size}
            pack["blobs"].append(blob)
            self.entries[id] = (id, pack["id"], blob["offset"], blob["length"], size, number % 2)
        return pack

    def add_index(self, packs):
        text = json.dumps({"packs": packs}).encode()
        self.stored[f"index/{os.urandom(32).hex()}"] = seal(b"\2" + zstandard.compress(text))

    def add_blob(self, content):
        id, pack = hashlib.sha256(content).hexdigest(), os.urandom(32).hex()
        stored = self.stored[f"data/{pack[:2]}/{pack}"] = seal(zstandard.compress(content))
        blob = {"id": id, "offset": 0, "length": len(stored), "uncompressed_length": len(content)}
        self.add_index([self._pack(), {"id": pack, "blobs": [blob]}, self._pack()])
        return id

    def add_file(self, name, ids):
        tree = self.add_blob(json.dumps({"nodes": [{"name": name, "content": ids}]}).encode())
        self.stored[f"snapshots/{name}"] = seal(json.dumps({"tree": tree}).encode())
        return {name: name}

    def names(self, directory):
        return [name.partition("/")[2] for name in self.stored if name.startswith(directory)]

    def read(self, name, offset=0, length=None):
        self.reads.append(name)
        if name not in self.stored:
            raise FileNotFoundError(name)
        return self.stored[name][offset : length and offset + length]


def test_the_index_is_parsed_once_and_a_blob_takes_few_bytes(monkeypatch):
    target, parsed, steps, loads = Target(), [], [], json.loads
    ids = target.random.choices([*target.entries], k=30_000)
    snapshots = target.add_file("base", ids) | target.add_file("next", ids[:7])
    monkeypatch.setattr(blobs_module, "TREE_PIECE_BYTES", 10_000)
    monkeypatch.setattr(json, "loads", lambda text: parsed.append(len(text)) or loads(text))
    tracemalloc.start()
    try:
        blobs = Blobs(target, KEY, snapshots, lambda: steps.append(1))
        files = Files(blobs, print)
        held_bytes, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < 80 * len(ids)
    assert peak_bytes < 180 * len(ids)
    assert sum(size > 10_000 for size in parsed) == FILES
    index_reads = [name for name in target.reads if name.startswith("index/")]
    assert len(index_reads) == len(set(index_reads)) < len(steps)
    for name, content in (("base", ids), ("next", ids[:7])):
        assert [*map(blobs.blob, blobs.files[name])] == [target.entries[id] for id in content]
        assert files.sizes[name] == sum(target.entries[id][4] for id in content)


def test_an_index_that_is_too_large_to_keep_is_read_again(monkeypatch):
    monkeypatch.setattr(locations, "KEPT_INDEX_BYTES", 0)
    target = Target()
    first, second = target.add_blob(b"abc"), target.add_blob(b"de")
    files = Files(Blobs(target, KEY, target.add_file("disk", [first, second, first])), print)
    assert files.read("disk", 1, 6) == b"bcdeab"


def test_a_blob_is_not_taken_for_one_whose_id_begins_alike():
    target = Target()
    known = next(iter(target.entries))
    with pytest.raises(DamageError, match=f"blob {known[:8]} is not in the index"):
        Blobs(target, KEY, target.add_file("disk", [known, known[:-2] + "00"]))


def test_a_blob_in_two_packs_does_not_stand_in_for_a_later_one():
    target = Target()
    twice = target.add_blob(b"twice")
    target.add_blob(b"twice")
    snapshots = target.add_file("disk", [twice, target.add_blob(b"!")])
    assert Files(Blobs(target, KEY, snapshots), print).read("disk", 0, 6) == b"twice!"
