"""Erases unencrypted secrets from the files of the cluster state, once their records are sealed.

Each pass searches the files and acts on what it finds, so an interrupted one needs no journal.
"""

from __future__ import annotations

import contextlib
import logging
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.collections.local_copy import REPLICA_FILE
from novacron.cluster.state.embedded import EmbeddedState
from novacron.cluster.state.errors import StateCompactedError, VoterError
from novacron.cluster.state.etcd.engine import to_base64
from novacron.cluster.state.sealing.clear_text import clear_records, files_with_clear_text
from novacron.cluster.state.sealing.service import SEALING, ClusterSecrets
from novacron.errors import NovaCronError
from novacron.units import KIB, MIB

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

logger = logging.getLogger("novacron.state")

POLL_SECONDS = 5.0
MAX_RETRY_SECONDS = 60.0
SEARCH_AGAIN_SECONDS: Final = 3600.0
SETTLE_SECONDS = 300.0
"""After the node's start etcd is left alone, since the next host may be about to be upgraded."""
ETCD_SECONDS: Final = 600.0
MAX_ETCD_ATTEMPTS: Final = 3
MIN_FREE_BYTES: Final = 256 * MIB
SNAPSHOT_ENTRIES: Final = 8
FILLER_BYTES: Final = 512 * KIB
MAX_FILLERS: Final = 256
"""Twice what fills one of etcd's log files, which have 64 MB."""
_GAVE_UP: Final = "that has failed; see `novacron logs`, and restart the node to try again"
_KEPT: Final = (
    "except state.db and state.backup, which date from before it joined; "
    "delete those when you no longer need them"
)


class ClearTextEraser:
    """*recovering* is held by whatever else replaces the state's files or restarts etcd."""

    def __init__(
        self, service: ClusterStateService, secrets: ClusterSecrets, recovering: trio.Lock
    ) -> None:
        self._service = service
        self._voter = service.voter
        self._secrets = secrets
        self._recovering = recovering
        self._started_at = 0.0
        self._search_at = 0.0
        self._etcd_attempts = 0
        self.obstacle = ""
        """Why the last pass left clear text, or failed."""

    def search_soon(self) -> None:
        self._search_at = 0.0

    async def run(self) -> None:
        """Search after each start, when etcd's data is new, and hourly."""
        self._started_at = trio.current_time()
        searched: object = None
        pause = POLL_SECONDS
        while True:
            await trio.sleep(POLL_SECONDS)
            store = self._voter.has_data, self._service.active_file
            if not self._secrets.is_enabled or (
                store == searched and trio.current_time() < self._search_at
            ):
                continue
            try:
                is_done = await self._erase_once()
            except (NovaCronError, OSError) as exc:
                is_done, self.obstacle = False, str(exc)
                logger.debug("cannot erase unencrypted secrets, will retry: %s", exc)
            searched = store
            self._search_at = trio.current_time() + (SEARCH_AGAIN_SECONDS if is_done else pause)
            pause = POLL_SECONDS if is_done else min(2 * pause, MAX_RETRY_SECONDS)

    async def _erase_once(self) -> bool:
        """Erase what can be erased now; return whether nothing is left to do."""
        service = self._service
        if clear_records(service.collections.records()):
            return False
        if self._voter.running:
            # A new member has yet to receive the log, which may hold clear text.
            latest = (await service.store.list(SEALING.prefix)).revision.number
            with trio.move_on_after(MAX_RETRY_SECONDS):
                latest -= (await self._voter.member.get_etcd_status()).revision
            if latest > 0:
                return False
        files = await files_with_clear_text([service.directory.state])
        in_etcd = [one for one in files if one.is_relative_to(self._voter.directory)]
        names = {one.name for one in files if one.parent == service.directory.state}
        may_try = self._etcd_attempts < MAX_ETCD_ATTEMPTS
        self._secrets.is_erasing = bool(in_etcd) and may_try
        is_done, is_kept = True, False
        if any(name.startswith(REPLICA_FILE) for name in names):
            service.collections.erase_history_soon()
            is_done = False
        if any(name.startswith(f"{service.state_file.stem}.") for name in names):
            async with self._recovering:
                is_kept = not await self._erase_state_file()
            is_done &= is_kept
        if in_etcd and may_try:
            self.obstacle = await self._why_etcd_must_wait() or await self._erase_etcd(in_etcd)
            return False
        self.obstacle = _GAVE_UP if in_etcd else _KEPT if is_kept else ""
        return is_done

    async def _erase_state_file(self) -> bool:
        """Return False for the state of this node's time alone, which may hold the only copy."""
        if (active := self._service.embedded) is not None:
            await active.erase_history()
            return True
        if not await trio.Path(self._service.state_file).exists():
            return False
        unused = EmbeddedState(self._service.state_file, self._service.directory)
        try:
            await unused.open()
            if has_moved := bool((await unused.head()).moved):
                await unused.erase_history()
            return has_moved
        finally:
            await unused.close()

    async def _why_etcd_must_wait(self) -> str:
        """Let one member act at a time, in the order of the voter list, and only if all are up."""
        service, own = self._service, self._service.node_id
        voter_set = service.voter_list.current
        if voter_set is None or own not in (*voter_set.nodes, *voter_set.copies):
            return "this node is not on the list of etcd's members"
        if trio.current_time() < self._started_at + SETTLE_SECONDS:
            return f"erasing begins {SETTLE_SECONDS / 60:g} minutes after the node's start"
        others = [row["node_id"] for row in service.network.nodes()[1:]]
        reports = await service.voter_list.collect_reports(others)
        reports[own] = service.status_report()
        for node in (*voter_set.nodes, own):
            if node not in reports or reports[node].state != "serves":
                return f"etcd is not serving on {service.display_name(node)}"
        votes = own in voter_set.nodes
        earlier = voter_set.nodes[: voter_set.nodes.index(own)] if votes else voter_set.nodes
        progress = await self._secrets.collect_reports(earlier)
        for node in earlier:
            if node not in progress or progress[node].is_erasing:
                return f"{service.display_name(node)} erases its files first"
        if votes:
            free = (await trio.to_thread.run_sync(shutil.disk_usage, self._voter.directory)).free
            return (
                "" if free >= MIN_FREE_BYTES else f"erasing needs {MIN_FREE_BYTES // MIB} MiB free"
            )
        for node in set(others) - set(voter_set.nodes):
            # Discarding its data just as it is promoted could cost the quorum.
            if node not in reports or not reports[node].why_not:
                return f"this node may become a voter together with {service.display_name(node)}"
        return ""

    async def _erase_etcd(self, files: Sequence[Path]) -> str:
        """Return why that failed, or ""."""
        self._etcd_attempts += 1
        logger.info("erasing unencrypted secrets from etcd's files")
        try:
            with trio.move_on_after(ETCD_SECONDS):
                if (await self._voter.member.get_etcd_status()).learner:
                    # A learner refuses to defragment. The leader adds it again, with a clean copy.
                    async with self._recovering:
                        await self._voter.remove_member()
                else:
                    await self._erase_voter(files)
                return ""
            raise VoterError("etcd did not respond")
        except (NovaCronError, OSError) as exc:
            logger.warning("cannot erase unencrypted secrets from etcd's files: %s", exc)
            return str(exc)

    async def _erase_voter(self, files: Sequence[Path]) -> None:
        member = self._voter.member
        with contextlib.suppress(StateCompactedError):
            await member.compact((await member.get_etcd_status()).revision)
        await member.defragment()
        # etcd deletes a log file only when a snapshot in a later file has made it obsolete.
        if logs := [one for one in files if one.suffix == ".wal"]:
            try:
                self._voter.snapshot_entries = SNAPSHOT_ENTRIES
                await self._restart_etcd()
                await self._fill_log(max(logs))
            finally:
                self._voter.snapshot_entries = None
                # This start deletes the files, and drops the entries in memory, which a new member
                # would be sent.
                await self._restart_etcd()

    async def _fill_log(self, file: Path) -> None:
        """Write until etcd has begun the log file after *file*, and taken a snapshot in it."""
        for _ in range(MAX_FILLERS):
            if max(one.name for one in await trio.Path(file.parent).glob("*.wal")) != file.name:
                break
            began = trio.current_time()
            await self._append_to_log(FILLER_BYTES)
            # On slow hosts, the renewals of leases must get their turn.
            await trio.sleep(trio.current_time() - began)
        for _ in range(2 * SNAPSHOT_ENTRIES):
            await self._append_to_log(1)

    async def _append_to_log(self, size_bytes: int) -> None:
        """Commit a transaction whose only write is in the branch that does not run."""
        put = {"key": to_base64("filler"), "value": to_base64(bytes(size_bytes))}
        await self._voter.member.ask("kv/txn", {"failure": [{"request_put": put}]})

    async def _restart_etcd(self) -> None:
        async with self._recovering:
            self._voter.is_withheld = True
            try:
                await self._service.restart_voter(alone=False)
            finally:
                self._voter.is_withheld = False
        while not (await self._voter.member.get_etcd_status()).leader:  # noqa: ASYNC110 - no event
            await trio.sleep(0.1)
