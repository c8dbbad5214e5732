"""The host's records, with the disk reserve behind them."""

from __future__ import annotations

import trio

from novacron.data_directory import DataDirectory
from novacron.database.host_records import Change, HostRecords
from novacron.database.store import DatabaseFullError
from novacron.files.disk_reserve import WRITE_RETRIES, make_room


class RecordsWithReserve(HostRecords):
    """A task writes long after its audit record, when another program may have taken that room."""

    def __init__(self, data: DataDirectory) -> None:
        super().__init__(data.root / "vm" / "state.db", data)

    async def apply(self, *changes: Change) -> None:
        for _ in range(WRITE_RETRIES):
            try:
                return await super().apply(*changes)
            except DatabaseFullError:
                await trio.to_thread.run_sync(make_room, self._data)
        return await super().apply(*changes)
