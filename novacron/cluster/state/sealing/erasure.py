"""Erases unencrypted secrets from the SQLite files of the cluster state, once their records are sealed.

Each pass searches the files and acts on what it finds, so an interrupted one needs no journal. etcd's
files are left to :mod:`.scrub`, which runs only on request.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.cluster.collections.local_copy import REPLICA_FILE
from novacron.cluster.state.sealing.clear_text import clear_records, files_with_clear_text
from novacron.cluster.state.sealing.service import ClusterSecrets
from novacron.errors import NovaCronError
from novacron.pacing.retry import backoff_delay
from novacron.system import presence

if TYPE_CHECKING:
    from novacron.cluster.state.service import ClusterStateService

logger = logging.getLogger("novacron.state")

POLL_SECONDS = 5.0
MAX_RETRY_SECONDS = 60.0
_KEPT: Final = (
    "except state.db and state.backup, which date from before it joined; "
    "delete those when you no longer need them"
)


class ClearTextEraser:
    """*recovering* is held by whatever else replaces the state's files."""

    def __init__(
        self, service: ClusterStateService, secrets: ClusterSecrets, recovering: trio.Lock
    ) -> None:
        self._service = service
        self._secrets = secrets
        self._recovering = recovering
        self._search_at = 0.0
        self.obstacle = ""
        """Why the last pass left clear text, or failed."""

    def search_soon(self) -> None:
        self._search_at = 0.0

    async def run(self) -> None:
        """Search after the node's start until nothing is left, and when the doctor asks."""
        failures = 0
        while True:
            await trio.sleep(POLL_SECONDS)
            if not self._secrets.is_enabled or trio.current_time() < self._search_at:
                continue
            try:
                is_done = await self._erase_once()
            except (NovaCronError, OSError) as exc:
                is_done, self.obstacle = False, str(exc)
                logger.debug("cannot erase unencrypted secrets, will retry: %s", exc)
            if is_done:
                failures, self._search_at = 0, float("inf")
            else:
                failures += 1
                pause = backoff_delay(failures, POLL_SECONDS, MAX_RETRY_SECONDS)
                self._search_at = trio.current_time() + pause

    async def _erase_once(self) -> bool:
        """Erase what can be erased now; return whether nothing is left to do."""
        service = self._service
        if clear_records(service.collections.records()):
            return False
        found = await trio.Path(service.directory.state).iterdir()
        beside_etcd = {Path(one) for one in found} - {service.voter.directory}
        names = {one.name for one in await files_with_clear_text(beside_etcd)}
        is_done, is_kept = True, False
        if any(name.startswith(REPLICA_FILE) for name in names):
            service.collections.erase_history_soon()
            is_done = False
        if any(name.startswith(f"{service.state_file.stem}.") for name in names):
            async with self._recovering:
                is_kept = not await self._erase_state_file()
            is_done &= is_kept
        self.obstacle = _KEPT if is_kept else ""
        return is_done

    async def _erase_state_file(self) -> bool:
        """Return False for the state of this node's time alone, which may hold the only copy."""
        if (active := self._service.embedded) is not None:
            await active.erase_history()
            return True
        if not await trio.to_thread.run_sync(presence.exists, self._service.state_file):
            return False
        async with self._service.opened_state_file() as unused:
            if has_moved := bool((await unused.head()).moved):
                await unused.erase_history()
            return has_moved
