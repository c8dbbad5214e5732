"""Backs up the cluster's records and restores those that are missing.

A restore never overwrites a record, since an older one could start a VM twice or undo a revocation.
Heartbeats and VM ownership are not backed up.

Files are transferred in chunks, to stay within the API's size limits.
"""

from __future__ import annotations

import json
import math
import secrets
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from time import time
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron import documents
from novacron.cluster.collections.collection import PREFIX, VOTERS_ONLY_PREFIX, prefix_of
from novacron.cluster.state import backup_file
from novacron.cluster.state.backup_file import MOST_FILE_BYTES, Backup, refused
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import next_epoch
from novacron.cluster.state.errors import (
    BackupInvalidError,
    StateAwayError,
    StateError,
    voter_required,
)
from novacron.cluster.state.etcd.engine import EtcdEngine, raise_epoch
from novacron.cluster.state.store import (
    LARGEST_VALUE,
    STARTED_OVER,
    WITHIN,
    Entry,
    Expect,
    Put,
    check_commit,
)
from novacron.component import JsonObject

if TYPE_CHECKING:
    from novacron.cluster.state.service import Service

PART_BYTES: Final = 512 * 1024
MOST_TRANSFERS: Final = 2
"""Files held in memory per direction; a new one evicts the oldest."""
BATCH_RECORDS: Final = 50
ATTEMPTS: Final = 10
_API_TOKENS: Final = f"{VOTERS_ONLY_PREFIX}api-tokens/"
_VMS: Final = f"{PREFIX}vms/"
_GRANT_NOTHING: Final = (f"{VOTERS_ONLY_PREFIX}certificates/", f"{VOTERS_ONLY_PREFIX}revocations/")
"""The other voter-only collections hold tokens, and a missing token may have been revoked or used.
"""


class Backups:
    def __init__(self, service: Service, clusters: Sequence[str]) -> None:
        self._service = service
        self._clusters = clusters
        self._downloads: dict[str, tuple[bytes, int]] = {}
        self._uploads: dict[str, bytearray] = {}
        self._restoring = trio.Lock()

    async def download(self, id: str, offset: int) -> tuple[JsonObject, bytes]:
        """Return the metadata and one chunk of backup *id*, creating a backup if *id* is empty.

        Raises StateError without a quorum, or if the backup is unknown.
        """
        if not id:
            # Read first, so that a state reset in between is not taken to predate the backup.
            started_over = await self._started_over()
            listing = await self._service.store.list(PREFIX)
            records = {entry.key: entry.value for entry in listing.entries}
            backup = Backup(self._clusters[0], time(), started_over, records)
            made = await trio.to_thread.run_sync(backup_file.encode, backup)
            id = _hold(self._downloads, (made, len(records)))
        if id not in self._downloads:
            raise _unknown_transfer()
        data, count = self._downloads[id]
        if offset + PART_BYTES >= len(data):
            del self._downloads[id]
        return {"id": id, "size_bytes": len(data), "records": count}, data[
            offset : offset + PART_BYTES
        ]

    def upload(self, id: str, offset: int, data: bytes) -> str:
        """Append a chunk to upload *id*, or start one; return its id. Raises BackupInvalidError."""
        id = id or _hold(self._uploads, bytearray())
        received = self._uploads.get(id)
        if received is None or len(received) != offset:
            raise _unknown_transfer()
        if offset + len(data) > MOST_FILE_BYTES:
            del self._uploads[id]
            raise refused("the file exceeds the maximum backup size of 64 MiB")
        received += data
        return id

    async def restore(self, id: str, *, dry_run: bool, with_tokens: bool) -> JsonObject:
        """Restore the missing records from upload *id* and start a new epoch.

        Raises StateError. An interrupted restore can be repeated.
        """
        service = self._service
        if id not in self._uploads:
            raise _unknown_transfer()
        backup = await trio.to_thread.run_sync(backup_file.decode, bytes(self._uploads[id]))
        if backup.cluster not in self._clusters or not 0 <= backup.created < 2**35:
            raise refused("the backup belongs to another cluster")
        if not service.collections.is_voter():
            raise voter_required()
        async with self._restoring:
            # Unless the state was replaced, a missing token was revoked or has expired.
            replaced = await self._started_over() != backup.started_over
            # A single node that lost state/ starts afresh without a reset marker.
            replaced = replaced or not (await service.store.list(_API_TOKENS)).entries
            restored: Counter[str] = Counter()
            for _ in range(ATTEMPTS):
                live = {entry.key: entry for entry in (await service.store.list(PREFIX)).entries}
                puts, tokens_left_out = await trio.to_thread.run_sync(
                    _plan, backup.records, live, with_tokens and replaced
                )
                if await self._apply(puts, live, restored, dry_run=dry_run):
                    break
            else:
                raise StateAwayError(
                    "the restore is incomplete",
                    why="other nodes keep changing the records",
                    remedy="repeat the restore",
                )
            if not dry_run:
                await self._begin_epoch()
                self._uploads.pop(id, None)
        return {
            "created": documents.to_text(backup.created),
            "records": len(backup.records),
            "restored": dict(restored),
            "tokens_left_out": tokens_left_out if replaced else 0,
            "dry_run": dry_run,
        }

    async def _apply(
        self, puts: list[Put], live: Mapping[str, Entry], restored: Counter[str], *, dry_run: bool
    ) -> bool:
        """Write the restored records in batches; return False on a concurrent change."""
        for batch in _batches(puts):
            expected = [
                Expect(key, live[key].revision if key in live else None) for key, _ in batch
            ]
            if not dry_run and await self._service.store.commit(expected, batch) is None:
                return False
            restored.update(prefix_of(put.key).split("/")[-2] for put in batch)
        return True

    async def _begin_epoch(self) -> None:
        """Start a new epoch, so that every node lists the records again and corrects its own."""
        failure: StateError = StateAwayError("this node does not store the cluster state")
        for engine in self._service.engines():
            try:
                with trio.move_on_after(WITHIN):
                    if isinstance(engine, EmbeddedState):
                        return await engine.begin_epoch()
                    if isinstance(engine, EtcdEngine):
                        _, revision = await engine.get(STARTED_OVER, eventual=False)
                        return await raise_epoch(engine.member, next_epoch(revision.epoch))
            except StateError as exc:
                failure = exc
        raise failure

    async def _started_over(self) -> str:
        entry = await self._service.store.get(STARTED_OVER)
        return "" if entry is None else entry.value.decode()


def _plan(
    records: Mapping[str, bytes], live: Mapping[str, Entry], with_tokens: bool
) -> tuple[list[Put], int]:
    """Return the records to restore and the number of valid API tokens that were skipped."""
    puts, tokens_left_out = [], 0
    for key, value in records.items():
        if not key.startswith(PREFIX):
            raise refused(f"the backup contains the invalid key {key[:64]!r}")
        check_commit((), [Put(key, value)])
        if key.startswith(_API_TOKENS):
            token = _fields(value)
            if key in live:
                # The state may have been reset from a replica that missed the revocation.
                if token.get("revoked") and not _fields(live[key].value).get("revoked"):
                    puts.append(Put(key, value))
            elif not token.get("revoked") and _expiry(token) > time():
                if with_tokens:
                    puts.append(Put(key, value))
                else:
                    tokens_left_out += 1
        elif key in live:
            continue
        elif key.startswith(_VMS):
            # "missing" lets `vm recover` assume that the VM is not running, which may be stale.
            vm = _fields(value)
            cleared = json.dumps(vm | {"missing": False}).encode()
            puts.append(Put(key, cleared if vm.get("missing") else value))
        elif key.startswith(_GRANT_NOTHING) or not key.startswith(VOTERS_ONLY_PREFIX):
            puts.append(Put(key, value))
    return puts, tokens_left_out


def _fields(value: bytes) -> dict[str, Any]:
    try:
        found = json.loads(value)
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}


def _expiry(token: Mapping[str, Any]) -> float:
    expires = token.get("expires")
    return expires if isinstance(expires, int | float) else math.inf


def _batches(puts: Sequence[Put]) -> Iterator[list[Put]]:
    batch: list[Put] = []
    size = 0
    for put in puts:
        if batch and (len(batch) == BATCH_RECORDS or size + len(put.value) > LARGEST_VALUE):
            yield batch
            batch, size = [], 0
        batch.append(put)
        size += len(put.value)
    if batch:
        yield batch


def _hold(transfers: dict[str, Any], content: object) -> str:
    while len(transfers) >= MOST_TRANSFERS:
        del transfers[next(iter(transfers))]
    id = secrets.token_hex(8)
    transfers[id] = content
    return id


def _unknown_transfer() -> BackupInvalidError:
    return BackupInvalidError(
        "the backup transfer was interrupted",
        why="a chunk is missing, the node restarted, or newer transfers evicted it",
        remedy="run the command again",
    )
