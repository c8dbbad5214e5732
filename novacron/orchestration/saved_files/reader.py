"""One reader from its start to its end, and the requests that it serves meanwhile."""

from __future__ import annotations

import contextlib
import logging
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TYPE_CHECKING, Final
from urllib.parse import unquote_to_bytes

import trio

from novacron.durable import make_directory
from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.saved_files import downloads, names, reader_vm
from novacron.orchestration.saved_files.origins import Origin, Place
from novacron.orchestration.saved_files.requests import (
    MAX_WAIT_SECONDS,
    DownloadSavedFiles,
    ListSavedFolder,
)
from novacron.pacing import stalls
from novacron.system import unix_sockets
from novacron.units import VmId
from novacron.vm.errors import (
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.file_reader.client import FileReader
from novacron.vm.file_reader.entries import Entry, FilePath, Kind, Volume
from novacron.vm.qemu.launcher import Child

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

IDLE_SECONDS = 300.0
STALL_SECONDS = 300.0
"""How long a client may take no data, and so keep a reader from others."""
POLL_SECONDS: Final = 1.0
CONNECT_POLL_SECONDS: Final = 0.05
CONNECT_SECONDS: Final = 300.0  # QEMU first opens the files of a backup.

Begin = Callable[[str, int | None], Awaitable[None]]
"""Gets a download's file name and, unless it is an archive, its size."""


class Reader:
    """Requests may come before :meth:`run` has started it. They raise NovaCronError."""

    def __init__(self, host: Host, node_name: str, origin: Origin, *, by_member: bool) -> None:
        self._host, self._node_name = host, node_name
        self.id = VmId(f"{reader_vm.ID_PREFIX}{uuid.uuid4().hex[:12]}")
        self.origin = origin
        self.by_member = by_member
        self.failure: NovaCronError | None = None
        """Why it takes no more requests."""
        self.has_reported_failure = False
        self.removed = trio.Event()
        self.used_at = trio.current_time()
        self._step = "opening the disks"
        self._client: FileReader | None = None
        self._volumes: tuple[Volume, ...] = ()
        self._settled = trio.Event()  # It is ready, or has failed.
        self._life = trio.CancelScope()
        self._requests: set[trio.CancelScope] = set()

    @property
    def has_started(self) -> bool:
        return self._client is not None

    @property
    def is_idle(self) -> bool:
        return self.has_started and not self._requests

    def fail(self, error: NovaCronError) -> None:
        """End the reader. From this call on, no request passes on anything more."""
        self.failure = self.failure or error
        self._settled.set()
        for scope in (self._life, *self._requests):
            scope.cancel()

    def end(self, why: str) -> None:
        self.fail(VmUnresponsiveError(self.origin.what, why=why, remedy="try again"))

    async def run(self) -> None:
        """Serve requests until it fails or is ended. The caller removes what its QEMU has left."""
        directory = self._host.hypervisor.directory(self.id)
        try:
            with self._life:
                async with trio.open_nursery() as nursery:
                    try:
                        await trio.to_thread.run_sync(make_directory, directory, 0o770)
                        await self._serve(Place(self.id, directory, nursery, self.fail))
                    except NovaCronError as exc:
                        self.fail(self._cause_of(exc))
                    except OSError as exc:
                        remedy = "check the free space and the permissions of the data directory"
                        self.fail(VmUnavailableError(self.origin.what, why=str(exc), remedy=remedy))
        finally:
            self.end(f"the file reader on {self._node_name} was stopped")

    async def _serve(self, place: Place) -> None:
        async with self.origin.open(place) as disks:
            self._step = "starting the file reader"
            child = await reader_vm.start(self._host.hypervisor, self.id, disks)
            log.info("file reader started for %s", self.origin.title)
            place.nursery.start_soon(self._watch, child)
            async with await self._connect(place) as port:
                client = FileReader(port, [disk.name for disk in disks])
                self._volumes = await client.volumes()
                self.origin.check()
                self._client, self._step, self.used_at = client, "", trio.current_time()
                self._settled.set()
                await trio.sleep_forever()

    async def _connect(self, place: Place) -> trio.SocketStream:
        with stalls.move_on_after(CONNECT_SECONDS):
            while True:
                with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
                    return await unix_sockets.connect(place.directory / reader_vm.PORT)
                await trio.sleep(CONNECT_POLL_SECONDS)
        raise VmUnresponsiveError(
            self.origin.what, why=f"the file reader's QEMU did not start in {CONNECT_SECONDS:g} s"
        )

    async def _watch(self, child: Child) -> None:
        hypervisor = self._host.hypervisor
        while hypervisor.processes.is_running(child.pid, child.started):
            try:
                self.origin.check()
            except NovaCronError as exc:
                self.fail(exc)
            if self._host.admission.cordon.active:
                self.end(f"node {self._node_name} has been cordoned or is being drained")
            elif self.is_idle and trio.current_time() - self.used_at >= IDLE_SECONDS:
                self.end("the file reader was idle")
            await trio.sleep(POLL_SECONDS)
        self.fail(
            self._cause_of(VmUnresponsiveError(self.origin.what, why="the file reader has stopped"))
        )

    def _cause_of(self, error: NovaCronError) -> NovaCronError:
        """To the guest, disks that cannot be read look like a damaged file system."""
        try:
            self.origin.check()
        except NovaCronError as exc:
            self.fail(exc)
            return exc
        is_silent = isinstance(error, VmUnresponsiveError) and not self.has_started
        if is_silent and (said := self._host.hypervisor.last_error(self.id)):
            return VmUnavailableError(
                self.origin.what,
                why=f"the file reader's QEMU failed: {said}",
                remedy=f"run `novacron doctor` on {self._node_name}",
            )
        return error

    @contextlib.asynccontextmanager
    async def _request(self, wait_seconds: float) -> AsyncIterator[FileReader | None]:
        """Yield the client, or None if the reader is still starting after *wait_seconds*."""
        with trio.CancelScope() as scope:
            self._requests.add(scope)
            try:
                with trio.move_on_after(wait_seconds):
                    await self._settled.wait()
                self._raise_failure()
                try:
                    yield self._client
                except (VmConflictError, VmNotFoundError):
                    # Disks that read as zeros look damaged, or lack the file.
                    if self.failure is None:
                        await self._confirm()
                    raise
                self._raise_failure()
            except NovaCronError as exc:
                error = self.failure or self._cause_of(exc)
                if self._client and self._client.has_failed:
                    self.fail(error)
                if error is exc:
                    raise
                self._raise_failure()
                raise error from exc
            finally:
                self._requests.remove(scope)
                self.used_at = trio.current_time()
        self._raise_failure()

    async def _confirm(self) -> None:
        """What the guest has read stays in its cache, so a reader that may have read wrongly ends."""
        try:
            await self.origin.confirm()
        except NovaCronError as exc:
            self.fail(exc)
            raise

    def _raise_failure(self) -> None:
        if self.failure is not None:
            self.has_reported_failure = True
            raise self.failure

    def _started(self, client: FileReader | None) -> FileReader:
        if client is None:
            raise VmUnresponsiveError(
                self.origin.what, why=f"it is still {self._step}", remedy="try again"
            )
        return client

    async def list_volumes(self, wait_seconds: float) -> responses.SavedVolumeList:
        async with self._request(wait_seconds) as client:
            state: responses.SavedVolumeList = {
                "state": "ready" if client else "starting",
                "step": self._step,
                "disks": self.origin.disks,
                "vm_name": self.origin.vm_name,
                "created_at": self.origin.created_at,
                "node": self._node_name,
                "volumes": [*map(_volume_view, self._volumes)] if client else [],
            }
        return state

    async def list_folder(self, request: ListSavedFolder) -> responses.SavedFolder:
        path = names.parse_path(request.path)
        after = unquote_to_bytes((request.cursor or "").encode(errors="surrogatepass"))
        async with self._request(request.wait) as client:
            page = await self._started(client).page(
                request.volume, path, after=after, limit=request.limit
            )
            await self._confirm()
        return {
            "path": names.format_path(path),
            "entries": [*map(_entry_view, page.entries)],
            "total": page.total,
            "next_cursor": None if page.next_after is None else names.escape(page.next_after),
        }

    async def download(
        self, request: DownloadSavedFiles, begin: Begin, send: downloads.Send
    ) -> list[str]:
        """Send a file or an archive, and return what that lacks. It is whole only if this returns."""
        volume, path, format = request.volume, names.parse_path(request.path), request.format

        async def send_unless_stalled(data: bytes) -> None:
            with stalls.move_on_after(STALL_SECONDS):
                await send(data)
                return
            raise VmConflictError(
                self.origin.what,
                why=f"the client took no data for {STALL_SECONDS:g} s",
                remedy="download it again",
            )

        output = downloads.Output(send_unless_stalled)
        async with self._request(MAX_WAIT_SECONDS) as waited:
            client = self._started(waited)
            async with client.download(volume, path, keep_unreadable=format == "zip") as pieces:
                top = pieces.entry
                name = names.portable(downloads.top_name(top))
                if format == "file":
                    _check_is_file(top, path)
                    await begin(name, top.size_bytes)
                    await downloads.write_file(pieces, output)
                elif format == "tar":
                    await begin(f"{name}.tar", None)
                    await downloads.write_tar(
                        top, pieces, output, lambda below: client.download(volume, path + below)
                    )
                else:
                    await begin(f"{name}.zip", None)
                    # Not the reader's own directory, in which its QEMU could swap the file.
                    spool = self._host.hypervisor.launcher.run_root
                    await downloads.write_zip(top, pieces, output, spool)
            await self._confirm()
            await output.flush()
        return output.left_out()


def _check_is_file(entry: Entry, path: FilePath) -> None:
    if entry.kind is not Kind.FILE:
        is_link = entry.kind is Kind.LINK
        raise VmInvalidError(
            f"{names.format_path(path)} is not a regular file",
            why=f"it is a link to {names.escape(entry.target)}" if is_link else "",
            remedy="download it in the format tar" + ("" if is_link else " or zip"),
        )


def _volume_view(volume: Volume) -> responses.SavedVolume:
    return {
        "name": volume.id,
        "file_system": volume.file_system,
        "label": volume.label,
        "size_bytes": volume.size_bytes,
        "problem": volume.refusal or None,
    }


def _entry_view(entry: Entry) -> responses.SavedFile:
    kinds: dict[Kind, responses.SavedFileKind] = {
        Kind.FILE: "file",
        Kind.FOLDER: "folder",
        Kind.LINK: "link",
    }
    return {
        "name": names.escape(entry.name),
        "kind": kinds.get(entry.kind, "other"),
        "size_bytes": entry.size_bytes,
        "modified_at": float(entry.modified),
        "mode": entry.mode,
        "link_target": names.escape(entry.target) if entry.kind is Kind.LINK else None,
        "problem": entry.problem or None,
    }
