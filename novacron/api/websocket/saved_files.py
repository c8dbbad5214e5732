"""The stream that sends a file or a folder from a backup, a snapshot or another site's copy."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from novacron.api.operations.operation import members
from novacron.api.operations.saved_file_calls import DISK_FIELDS, SavedFileCalls
from novacron.api.websocket.remote import relay
from novacron.http.websocket import MAX_PAYLOAD_BYTES, WebSocket
from novacron.orchestration.nodes.component import Nodes

if TYPE_CHECKING:
    from novacron.api.operations.caller import Caller
    from novacron.orchestration.saved_files.requests import DownloadSavedFiles


class SavedFileDownload(SavedFileCalls):
    @members(f"{DISK_FIELDS} volume path format")
    async def download(
        self, caller: Caller, request: DownloadSavedFiles, stream: WebSocket
    ) -> None:
        """Download a file or a folder from a backup, a snapshot or another site's copy: first
        `{"name": …, "size_bytes": …}`, then the data, and then `{"end": true, "sha256": …,
        "left_out": …}`. A plain GET returns the data as its body."""
        found = await self._reader_for(caller, request)
        if isinstance(found, tuple):
            forwarder = (await self._use(Nodes)).forwarder
            async with await forwarder.open(
                found, "saved.download", request, caller.principal, caller.facts
            ) as remote:
                await relay(stream, remote, found.name, lambda _: None)
            return
        # A reader may take longer to start than a request may last. A plain GET gets no headers yet.
        await stream.accept()
        digest = hashlib.sha256()

        async def begin(name: str, size_bytes: int | None) -> None:
            await stream.send_json({"name": name, "size_bytes": size_bytes})

        async def send(data: bytes) -> None:
            digest.update(data)
            for start in range(0, len(data), MAX_PAYLOAD_BYTES):
                await stream.send(data[start : start + MAX_PAYLOAD_BYTES])

        left_out = await found.download(request, begin, send)
        await stream.send_json({"end": True, "sha256": digest.hexdigest(), "left_out": left_out})
