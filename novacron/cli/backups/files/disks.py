"""The calls that read the volumes and folders of a backup, a snapshot or a site's copy."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import urlencode

from novacron.cli.backups.commands import with_whole_listing
from novacron.cli.backups.files.names import api_path
from novacron.cli.client import WRITE_TIMEOUT_SECONDS, NodeClient
from novacron.cli.client_errors import NodeBusyError, NodeRefusedError, ResourceMissingError
from novacron.cli.follower import POLL_INTERVAL_SECONDS
from novacron.cli.output.progress_bar import ProgressDisplay

if TYPE_CHECKING:
    from novacron import responses

_POLL_SECONDS = 3
_RESTART_SECONDS = 120  # Any call starts a reader again that has ended.
_PAGE_ENTRIES = 1000


class SavedDisks:
    """Starts the reader of the disks that *origin* names, and waits for it. Raises ApiError."""

    def __init__(
        self, client: NodeClient, origin: Mapping[str, object], progress: ProgressDisplay
    ) -> None:
        self.client, self._origin = client, origin
        self.listing = self._list_volumes(0)
        while self.listing["state"] != "ready":
            progress.show(f"opening the disks of {self.listing['vm_name']}: {self.listing['step']}")
            self.listing = self._list_volumes(_POLL_SECONDS)
        progress.close()

    def _list_volumes(self, wait_seconds: int) -> responses.SavedVolumeList:
        request = self._fields(wait=wait_seconds)
        send = partial(self.client.post, "saved-files/volumes", request)
        try:
            listing: responses.SavedVolumeList = with_whole_listing(send)
        except ResourceMissingError as error:
            if not error.what.startswith("there is nothing at"):
                raise
            raise NodeRefusedError(
                "the node cannot read single files",
                why="its release has no reader",
                remedy="upgrade the node, or use `novacron backup attach`",
            ) from error
        # A backup that is made meanwhile must not become "the latest".
        self._origin = listing["disks"]
        return listing

    def _fields(self, **more: object) -> dict[str, Any]:
        return {key: value for key, value in {**self._origin, **more}.items() if value is not None}

    def page(
        self, volume: str, names: Sequence[str], limit: int, cursor: str | None = None
    ) -> responses.SavedFolder:
        request = self._fields(
            volume=volume, path=api_path(names), cursor=cursor, limit=limit, wait=_RESTART_SECONDS
        )
        timeout_seconds = _RESTART_SECONDS + WRITE_TIMEOUT_SECONDS
        while True:
            try:
                page: responses.SavedFolder = self.client.post(
                    "saved-files/folder", request, timeout_seconds=timeout_seconds
                )
            except NodeBusyError as error:
                if error.key != "api.rate_limit":
                    raise
                time.sleep(POLL_INTERVAL_SECONDS)  # A large folder takes hundreds of requests.
            else:
                return page

    def entries(self, volume: str, names: Sequence[str]) -> Iterator[responses.SavedFile]:
        """Yield all entries of a folder, fetching one page at a time."""
        cursor = None
        while True:
            page = self.page(volume, names, _PAGE_ENTRIES, cursor)
            yield from page["entries"]
            if (cursor := page["next_cursor"]) is None:
                return

    def download_path(self, volume: str, names: Sequence[str], format: str) -> str:
        query = self._fields(volume=volume, path=api_path(names), format=format)
        return f"saved-files/download?{urlencode(query)}"
