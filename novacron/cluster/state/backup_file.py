"""The ``novacron cluster backup`` file format: version line, gzipped JSON, SHA-256 of both."""

from __future__ import annotations

import base64
import gzip
import hashlib
import json
import zlib
from collections.abc import Mapping
from typing import Final

from novacron.cluster.collections.collection import Note
from novacron.cluster.state.errors import BackupInvalidError
from novacron.record import Record

MAGIC: Final = b"NOVACRON CLUSTER BACKUP "
VERSION: Final = 1
MAX_FILE_BYTES: Final = 64 * 1024**2
MAX_CONTENT_BYTES: Final = 256 * 1024**2
_DIGEST_BYTES: Final = 32


class Backup(Record):
    cluster: str
    """Hash of the key of the cluster's first CA."""
    created: float
    """Seconds since the epoch."""
    started_over: str
    """The reset marker, which distinguishes this state from one that replaced it."""
    records: Mapping[str, bytes]
    omitted: Mapping[str, Note] | None = None
    """What the file lacks, by the key of a record or the prefix of a whole collection. None in the
    files of release 290191266 and earlier, which ignore it in later files."""


def encode(backup: Backup) -> bytes:
    """Serialise a backup; raise BackupInvalidError if it is too large to restore. Blocks."""
    records = {key: base64.b64encode(value).decode() for key, value in backup.records.items()}
    content = json.dumps(backup._asdict() | {"records": records}).encode()
    body = MAGIC + f"{VERSION}\n".encode() + gzip.compress(content, 6, mtime=0)
    if len(content) > MAX_CONTENT_BYTES or len(body) + _DIGEST_BYTES > MAX_FILE_BYTES:
        raise BackupInvalidError(
            "cannot back up the cluster",
            why="its records exceed 256 MiB, or 64 MiB compressed",
            remedy="copy state/ of a stopped voter instead",
        )
    return body + hashlib.sha256(body).digest()


def decode(data: bytes) -> Backup:
    """Parse and verify a backup file; raise BackupInvalidError if it is invalid. Blocks."""
    if not data.startswith(MAGIC):
        raise backup_restore_error("the file was not created by `novacron cluster backup`")
    body, digest = data[:-_DIGEST_BYTES], data[-_DIGEST_BYTES:]
    version, _, compressed = body.removeprefix(MAGIC).partition(b"\n")
    if version.isdigit() and len(version) < 4 and int(version) > VERSION:
        raise backup_restore_error(
            f"the file has the newer format {int(version)}", "upgrade this node"
        )
    if hashlib.sha256(body).digest() != digest:
        raise backup_restore_error(
            "checksum mismatch: the file is corrupt, truncated or was copied in text mode"
        )
    try:
        inflater = zlib.decompressobj(wbits=31)
        content = inflater.decompress(compressed, MAX_CONTENT_BYTES + 1)
        if not inflater.eof:
            raise backup_restore_error("the content is incomplete, or exceeds 256 MiB")
        found = json.loads(content)
        records = {key: base64.b64decode(value) for key, value in found["records"].items()}
        omitted = found.get("omitted")
        if omitted is not None:
            omitted = {key: Note(*map(str, note[:2])) for key, note in omitted.items()}
        cluster, created = str(found["cluster"]), float(found["created"])
        return Backup(cluster, created, str(found["started_over"]), records, omitted)
    except (zlib.error, ValueError, KeyError, TypeError, AttributeError, RecursionError) as exc:
        raise backup_restore_error(f"the content is unreadable ({type(exc).__name__})") from exc


def backup_restore_error(why: str, remedy: str = "use another backup") -> BackupInvalidError:
    return BackupInvalidError("cannot restore the cluster's records", why=why, remedy=remedy)
