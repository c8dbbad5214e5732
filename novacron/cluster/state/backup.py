"""Backs up the cluster's records, and puts back those that are missing.

A restore replaces no record: each describes a VM, node or token as it is now, and an older one could start a
VM twice or undo a revocation. Heartbeats and the owners of VMs are not in a backup at all.

Files travel in parts, so that the API's size limits do not apply to them.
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
"""Files that are held in memory for each direction; a further one displaces the oldest."""
BATCH_RECORDS: Final = 50
ATTEMPTS: Final = 10
_API_TOKENS: Final = f"{VOTERS_ONLY_PREFIX}api-tokens/"
_VMS: Final = f"{PREFIX}vms/"
_GRANT_NOTHING: Final = (f"{VOTERS_ONLY_PREFIX}certificates/", f"{VOTERS_ONLY_PREFIX}revocations/")
"""The other collections of the voters hold tokens, of which a missing one may have been revoked or used."""


class Backups:
    def __init__(self, service: Service, clusters: Sequence[str]) -> None:
        self._service = service
        self._clusters = clusters
        self._downloads: dict[str, tuple[bytes, int]] = {}
        self._uploads: dict[str, bytearray] = {}
        self._restoring = trio.Lock()

    async def download(self, id: str, offset: int) -> tuple[JsonObject, bytes]:
        """The description and a part of the backup *id*; without one, of a new backup.

        Raises StateError: there is no quorum, or no such backup.
        """
        if not id:
            # In this order: a start-over in between must not pass for one before the backup.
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
        """Append *data* to the upload *id*, or to a new one; its id. Raises BackupInvalidError."""
        id = id or _hold(self._uploads, bytearray())
        received = self._uploads.get(id)
        if received is None or len(received) != offset:
            raise _unknown_transfer()
        if offset + len(data) > MOST_FILE_BYTES:
            del self._uploads[id]
            raise refused("the file exceeds 64 MiB, which no backup does")
        received += data
        return id

    async def restore(self, id: str, *, dry_run: bool, with_tokens: bool) -> JsonObject:
        """Put back the missing records of the upload *id*, and begin a new epoch.

        Raises StateError. A restore that was cut short can be repeated.
        """
        service = self._service
        if id not in self._uploads:
            raise _unknown_transfer()
        backup = await trio.to_thread.run_sync(backup_file.decode, bytes(self._uploads[id]))
        if backup.cluster not in self._clusters or not 0 <= backup.created < 2**35:
            raise refused("the backup is of another cluster")
        if not service.collections.is_voter():
            raise voter_required()
        async with self._restoring:
            # In the same state, a token that is missing has been revoked or has expired.
            replaced = await self._started_over() != backup.started_over
            # A single node that has lost state/ begins anew without a start-over.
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
                    why="nodes keep changing the records",
                    remedy="repeat it",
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
        """False: a node has written one of the records meanwhile."""
        for batch in _batches(puts):
            expected = [
                Expect(key, live[key].revision if key in live else None) for key, _ in batch
            ]
            if not dry_run and await self._service.store.commit(expected, batch) is None:
                return False
            restored.update(prefix_of(put.key).split("/")[-2] for put in batch)
        return True

    async def _begin_epoch(self) -> None:
        """So that every node lists the records again, and corrects those that are its own."""
        failure: StateError = StateAwayError("this node does not hold the shared state")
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
    """The records to write, and the number of usable API tokens that are not among them."""
    puts, tokens_left_out = [], 0
    for key, value in records.items():
        if not key.startswith(PREFIX):
            raise refused(f"the backup holds {key[:64]!r}, which is no record")
        check_commit((), [Put(key, value)])
        if key.startswith(_API_TOKENS):
            token = _fields(value)
            if key in live:
                # The state may have started over from a copy that missed the revocation.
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
            # That its node lacks it spares `vm recover` the question whether it runs. It may by now.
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
        "the transfer of the backup was interrupted",
        why="a part is missing, the node has restarted, or other transfers have displaced this one",
        remedy="run the command again",
    )
