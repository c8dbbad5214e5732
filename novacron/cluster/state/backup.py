"""Backs up the cluster's records and restores those that are missing.

Each collection declares how it is saved and restored, and ``record_kinds.py`` applies those rules.
Heartbeats and VM ownership are in no collection, and are not backed up.

Files are transferred in chunks, to stay within the API's size limits.
"""

from __future__ import annotations

import base64
import json
import secrets
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from novacron.cluster.collections.collection import PREFIX, Access, prefix_of
from novacron.cluster.collections.service import Collections
from novacron.cluster.state import backup_file
from novacron.cluster.state.backup_file import MAX_FILE_BYTES, Backup, backup_restore_error
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.engine import StateEngine, next_epoch
from novacron.cluster.state.errors import (
    BackupInvalidError,
    StateError,
    StateUnavailableError,
    voter_required_error,
)
from novacron.cluster.state.etcd.engine import EtcdEngine, set_epoch
from novacron.cluster.state.hybrid import HybridStore
from novacron.cluster.state.store import (
    CLUSTER_PREFIX,
    DEFAULT_TIMEOUT_SECONDS,
    MAX_VALUE_BYTES,
    STARTED_OVER_KEY,
    Delete,
    Entry,
    Expect,
    Put,
)
from novacron.files import documents
from novacron.pacing import clock

if TYPE_CHECKING:
    from novacron import responses
    from novacron.cluster.state.record_kinds import RecordKinds

CHUNK_BYTES: Final = 512 * 1024
MAX_TRANSFERS: Final = 2
"""Files held in memory per direction; a new one evicts the oldest."""
MAX_BATCH_RECORDS: Final = 50
MAX_ATTEMPTS: Final = 10
_UNFINISHED_KEY: Final = f"{CLUSTER_PREFIX}unfinished-restore"
"""Names the backup whose tokens or people are partly restored, and which of the two may return."""


class ClusterBackups:
    def __init__(
        self,
        store: HybridStore,
        collections: Collections,
        engines: Callable[[], Sequence[StateEngine]],
        clusters: Sequence[str],
    ) -> None:
        self._store = store
        self._engines = engines
        self._collections = collections
        self._clusters = clusters
        self._downloads: dict[str, tuple[bytes, int, list[responses.RecordNote]]] = {}
        self._uploads: dict[str, bytearray] = {}
        self._restoring = trio.Lock()

    async def download(
        self, id: str, offset: int, kinds: RecordKinds
    ) -> responses.ClusterBackupPart:
        """Return the metadata and a chunk of backup *id*, or of a new one. Raises StateError."""
        if not id:
            # Read first, so that a state reset in between is not taken to predate the backup.
            started_over = await self._read_state_reset_marker()
            listing = await self._store.list(PREFIX)
            records, omitted = kinds.split({entry.key: entry.value for entry in listing.entries})
            backup = Backup(self._clusters[0], clock.wall(), started_over, records, omitted)
            encoded = await trio.to_thread.run_sync(backup_file.encode, backup)
            content = encoded, len(records), kinds.lacking(backup, {})
            id = _register_backup_transfer(self._downloads, content)
        if id not in self._downloads:
            raise _backup_transfer_lost_error()
        data, count, lacking = self._downloads[id]
        if offset + CHUNK_BYTES >= len(data):
            del self._downloads[id]
        part = base64.b64encode(data[offset : offset + CHUNK_BYTES]).decode()
        return {
            "id": id,
            "size_bytes": len(data),
            "records": count,
            "data": part,
            "lacking": lacking,
        }

    def upload(self, id: str, offset: int, data: bytes) -> str:
        """Append a chunk to upload *id*, or start one; return its id. Raises BackupInvalidError."""
        id = id or _register_backup_transfer(self._uploads, bytearray())
        received = self._uploads.get(id)
        if received is None or len(received) != offset:
            raise _backup_transfer_lost_error()
        if offset + len(data) > MAX_FILE_BYTES:
            del self._uploads[id]
            raise backup_restore_error("the file exceeds the maximum backup size of 64 MiB")
        received += data
        return id

    async def restore(
        self, id: str, kinds: RecordKinds, *, dry_run: bool, with_tokens: bool
    ) -> responses.ClusterRestore:
        """Restore missing records from upload *id* and start a new epoch; safe to repeat."""
        if id not in self._uploads:
            raise _backup_transfer_lost_error()
        backup = await trio.to_thread.run_sync(backup_file.decode, bytes(self._uploads[id]))
        if backup.cluster not in self._clusters or not 0 <= backup.created < 2**35:
            raise backup_restore_error("the backup belongs to another cluster")
        if not self._collections.is_voter():
            raise voter_required_error()
        async with self._restoring:
            # Unless the state was replaced, a missing token was revoked or has expired.
            was_reset = await self._read_state_reset_marker() != backup.started_over
            tokens_begun, people_begun = await self._read_unfinished_restore(backup)
            # A single node that lost state/ starts afresh without a reset marker.
            replaced = was_reset or tokens_begun or await self._has_none(kinds.prefixes("tokens"))
            with_people = with_tokens and (
                was_reset or people_begun or await self._has_none(kinds.prefixes("people"))
            )
            marker = None
            if with_tokens and (replaced or with_people):
                begun = {"backup": backup.created, "tokens": replaced, "people": with_people}
                marker = Put(_UNFINISHED_KEY, json.dumps(begun).encode())
            allowed: dict[Access, bool] = {
                "tokens": with_tokens and replaced,
                "people": with_people,
            }
            written: list[str] = []
            notes: dict[str, responses.RecordNote] = {}
            for _ in range(MAX_ATTEMPTS):
                live = {entry.key: entry for entry in (await self._store.list(PREFIX)).entries}
                values = {key: entry.value for key, entry in live.items()}
                plan = await trio.to_thread.run_sync(
                    kinds.plan, backup.records, values, allowed, clock.wall()
                )
                notes |= plan.notes
                if await self._write_records(plan.puts, live, written, marker, dry_run=dry_run):
                    break
            else:
                raise StateUnavailableError(
                    "the restore is incomplete",
                    why="other nodes keep changing the records",
                    remedy="repeat the restore",
                )
            if not dry_run:
                await self._begin_epoch()
                self._uploads.pop(id, None)
        return {
            "created": documents.format_time(backup.created),
            "records": len(backup.records),
            "restored": dict(Counter(prefix_of(key).split("/")[-2] for key in written)),
            "tokens_left_out": plan.left_out["tokens"] if replaced else 0,
            "conflicts": plan.skipped,
            "dry_run": dry_run,
            "people_left_out": plan.left_out["people"],
            "revived": [notes[key] for key in written if key in notes],
            "lacking": kinds.lacking(backup, values),
            "names_what_it_lacks": backup.omitted is not None,
        }

    async def _read_unfinished_restore(self, backup: Backup) -> tuple[bool, bool]:
        """Return whether an interrupted restore of *backup* was returning tokens, and people."""
        entry = await self._store.get(_UNFINISHED_KEY)
        begun = {} if entry is None else _parse_json_object(entry.value)
        if begun.get("backup") != backup.created:
            return False, False
        return bool(begun.get("tokens")), bool(begun.get("people"))

    async def _has_none(self, prefixes: Sequence[str]) -> bool:
        return not any([(await self._store.list(prefix)).entries for prefix in prefixes])

    async def _write_records(
        self,
        puts: list[Put],
        live: Mapping[str, Entry],
        written: list[str],
        marker: Put | None,
        *,
        dry_run: bool,
    ) -> bool:
        """Write *puts* in batches, and add their keys to *written*; False on a concurrent change.

        The *marker* exists from the first batch until the last.
        """
        batches = list(_split_into_batches(puts))
        if marker is not None and not batches:
            batches = [[]]  # An interrupted restore may have left the marker.
        for batch in batches:
            changes: list[Put | Delete] = [*batch]
            if marker is not None:
                changes.append(Delete(marker.key) if batch is batches[-1] else marker)
            expected = [
                Expect(key, live[key].revision if key in live else None) for key, _ in batch
            ]
            if not dry_run and await self._store.commit(expected, changes) is None:
                return False
            written += (put.key for put in batch)
        return True

    async def _begin_epoch(self) -> None:
        """Start a new epoch, so that every node lists the records again and corrects its own."""
        failure: StateError = StateUnavailableError("this node does not store the cluster state")
        for engine in self._engines():
            try:
                with trio.move_on_after(DEFAULT_TIMEOUT_SECONDS):
                    if isinstance(engine, EmbeddedState):
                        return await engine.begin_epoch()
                    if isinstance(engine, EtcdEngine):
                        _, revision = await engine.get(STARTED_OVER_KEY, eventual=False)
                        return await set_epoch(engine.member, next_epoch(revision.epoch))
            except StateError as exc:
                failure = exc
        raise failure

    async def _read_state_reset_marker(self) -> str:
        entry = await self._store.get(STARTED_OVER_KEY)
        return "" if entry is None else entry.value.decode()


def _parse_json_object(value: bytes) -> dict[str, Any]:
    try:
        found = json.loads(value)
    except (ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}


def _split_into_batches(puts: Sequence[Put]) -> Iterator[list[Put]]:
    """Split the writes of a restore into batches that each fit in one commit."""
    batch: list[Put] = []
    size = 0
    for put in puts:
        if batch and (len(batch) == MAX_BATCH_RECORDS or size + len(put.value) > MAX_VALUE_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(put)
        size += len(put.value)
    if batch:
        yield batch


def _register_backup_transfer(transfers: dict[str, Any], content: object) -> str:
    """Hold a cluster state backup's *content* under a new transfer id, evicting the oldest."""
    while len(transfers) >= MAX_TRANSFERS:
        del transfers[next(iter(transfers))]
    id = secrets.token_hex(8)
    transfers[id] = content
    return id


def _backup_transfer_lost_error() -> BackupInvalidError:
    return BackupInvalidError(
        "the backup transfer was interrupted",
        why="a chunk is missing, the node restarted, or newer transfers evicted it",
        remedy="run the command again",
    )
