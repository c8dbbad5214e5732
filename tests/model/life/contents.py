"""The bytes of VMs and copies, from their files."""

from __future__ import annotations

import json
import sqlite3
import zlib
from contextlib import closing
from pathlib import Path

import zstandard

from tests.model.disk_bytes import Content, content_of
from tests.model.life.world import LifeHost
from tests.waiting import DEADLINE

_CLUSTER_BYTES, _BLOCK_BYTES = 65536, 4096


def disk_files(host: LifeHost) -> dict[str, dict[str, Path]]:
    """By the VM's id and the disk's name, the file that is written to."""
    return {
        id: {
            disk["name"]: host.pool(disk["pool"]) / disk["file"]
            for disk in record["disks"]
            if disk["kind"] == "disk"
        }
        for id, record in host.records("machine").items()
    }


def latest_round(directory: Path) -> dict[str, Content]:
    """Read a copy's disks, by the format that novacron/vm/site_copies/history.py describes."""
    uri = f"file:{directory}/history.db?mode=ro"
    with closing(sqlite3.connect(uri, uri=True, timeout=DEADLINE)) as database:
        database.execute("BEGIN")
        seq, text = database.execute("SELECT max(seq), manifest FROM rounds").fetchone()
        if seq is None:
            return {}
        parts = dict(database.execute("SELECT key, part FROM members WHERE seq = ?", [seq]))
        disks = {}
        for part in json.loads(zlib.decompress(text))["parts"]:
            raw = _read_part(database, directory, parts[part["key"]], seq, part["size_bytes"])
            disks[Path(part["member"]).stem] = content_of(raw)
        return disks


def _read_part(database: sqlite3.Connection, folder: Path, part: int, seq: int, size: int) -> bytes:
    raw, rows = bytearray(size), "WHERE part = ? AND seq <= ? ORDER BY seq"
    for (place,) in database.execute(f"SELECT place FROM sums {rows}", [part, seq]):
        with (folder / f"{part}.base").open("rb") as base:
            base.seek((place + 1) * _CLUSTER_BYTES)
            base.readinto(memoryview(raw)[place * _CLUSTER_BYTES :][:_CLUSTER_BYTES])
    for place, data in database.execute(f"SELECT place, data FROM blocks {rows}", [part, seq]):
        block = zstandard.decompress(data) if 0 < len(data) < _BLOCK_BYTES else data
        raw[place * _BLOCK_BYTES : (place + 1) * _BLOCK_BYTES] = block or bytes(_BLOCK_BYTES)
    return bytes(raw)
