"""Takes the place of restic: one repository in memory, which all hosts reach. It only takes backups."""

from __future__ import annotations

import hashlib
import json
import struct

import trio

from novacron.vm.errors import VmNotFoundError
from tests.simulation.disks.layers import BLOCK_BYTES, trimmed

_OFFSET_MASK, _ZERO = 0x00FF_FFFF_FFFF_FE00, 1


class BackupTarget:
    def __init__(self, storage):
        self._storage = storage
        self._exists = False
        self._listing = []
        self._files = {}

    async def run(self, *arguments, action, stdin=b"", **options):
        """Has the signature of ``Restic.run``."""
        await trio.sleep(self._storage.duration())
        return await getattr(self, f"_{arguments[0]}")(arguments[1:], stdin)

    async def _cat(self, arguments, stdin):
        if not self._exists:
            raise VmNotFoundError("the backup target has no repository", missing="backup_target")
        return b'{"id": "simulated"}'

    async def _init(self, arguments, stdin):
        self._exists = True
        return b""

    async def _snapshots(self, arguments, stdin):
        tags = {*arguments[-1].split(",")}
        return json.dumps([one for one in self._listing if tags <= {*one["tags"]}]).encode()

    async def _backup(self, arguments, stdin):
        async def receive(data):
            content.extend(data)
            await trio.sleep(self._storage.duration() / 10)

        content = bytearray()
        await (receive(stdin) if isinstance(stdin, bytes) else stdin(receive))
        [name] = _values(arguments, "--stdin-filename=")
        id = hashlib.sha256(name.encode()).hexdigest()
        self._files[name] = json.loads(content) if name.endswith(".json") else _blocks_of(content)
        tags = _values(arguments, "--tag=")
        self._listing.append({"id": id, "paths": [f"/{name}"], "tags": tags})
        if name.endswith(".json"):
            self.check(name.removesuffix(".json"), 0)
        sizes = dict.fromkeys(("total_bytes_processed", "data_added"), len(content))
        return json.dumps({"message_type": "summary", **sizes}).encode()

    async def _forget(self, arguments, stdin):
        self._listing = [one for one in self._listing if one["id"] not in arguments]
        return b""

    async def _list(self, arguments, stdin):
        """Of what restic can list, this target has only snapshots."""
        ids = [one["id"] for one in self._listing] if arguments[0] == "snapshots" else []
        return "\n".join(ids).encode()

    async def _prune(self, arguments, stdin):
        return b""

    def check(self, backup_id, at_least):
        manifest = self._files[f"{backup_id}.json"]
        for disk, names in manifest["disks"].items():
            blocks = {n: block for name in names for n, block in self._files[name].items()}
            what = f"a backup of disk {disk} of {manifest['vm']['name']}"
            self._storage.ledger.check_copy(what, blocks, at_least)


def _values(arguments, prefix):
    return [one.removeprefix(prefix) for one in arguments if one.startswith(prefix)]


def _blocks_of(file):
    """Return the clusters of a real qcow2 file, as the product writes it for restic."""

    def table(offset, entries):
        return struct.unpack_from(f">{entries}Q", file, offset & _OFFSET_MASK)

    found, per_table = {}, BLOCK_BYTES // 8
    entries, offset = struct.unpack_from(">IQ", file, 36)
    for index, place in enumerate(table(offset, entries)):
        for number, entry in enumerate(table(place, per_table) if place else (), index * per_table):
            if entry:
                at = entry & _OFFSET_MASK
                found[number] = b"" if entry & _ZERO else trimmed(file[at : at + BLOCK_BYTES])
    return found
