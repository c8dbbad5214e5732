"""Keeps the usage history: the last day in memory and in one file, and the last year in archives."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from novacron.durable import write_atomically
from novacron.orchestration.vms.metrics.archive import LONG_SPANS, ArchiveFiles, UsageArchive
from novacron.orchestration.vms.metrics.history import (
    HOST_SUBJECT,
    SPANS,
    UsageSampleHistory,
    rows_as_json,
)
from novacron.pacing import clock
from novacron.vm.errors import VmUnavailableError

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.orchestration")

ARCHIVE_INTERVAL_SECONDS: Final = 6 * 3600


class UsageStore:
    """The history of the host and of the VMs whose ids *own_vms* returns."""

    def __init__(self, file: Path, own_vms: Callable[[], Collection[str]]) -> None:
        self._file = file
        self._own_vms = own_vms
        self._history = UsageSampleHistory()
        self._archives = ArchiveFiles(file.with_name(f"{file.name}-archive"))
        self._archived_at = 0.0
        self._loaded = False
        self._unsaved = False
        self._using_files = trio.Lock()

    def add(self, subject: str, figures: Mapping[str, float], at: float | None = None) -> None:
        now = clock.wall() if at is None else at
        for figure, value in figures.items():
            self._history.add_sample(subject, figure, value, now)
        self._unsaved = True

    async def view(self, span: str, subject: str = HOST_SUBJECT) -> responses.UsageHistory:
        """Return the history of the host, or of the VM with id *subject*. Raises VmError."""
        await self._load_once()
        if span in SPANS:
            return rows_as_json(self._history.rows(subject, span), *SPANS[span], clock.wall())
        try:
            archive = await self._read_archive(subject)
        except OSError as exc:
            raise VmUnavailableError(
                f"cannot read the usage history in {self._archives.directory}", why=str(exc)
            ) from exc
        return rows_as_json(archive.rows(span), *LONG_SPANS[span], clock.wall())

    async def save(self) -> None:
        """Save the last day for the next run of the node."""
        if not self._unsaved:
            return
        self._unsaved = False
        self._history.expire(clock.wall())
        try:
            async with self._using_files:
                await trio.to_thread.run_sync(write_atomically, self._file, self._history.dump())
        except OSError as exc:
            log.warning("cannot save the usage history to %s: %s", self._file, exc)

    async def archive_if_due(self) -> None:
        """Call before adding samples: after a long stop, they push the last day out."""
        await self._load_once()
        if abs(clock.wall() - self._archived_at) < ARCHIVE_INTERVAL_SECONDS:
            return
        self._archived_at = clock.wall()
        try:
            # The host's comes last, because its time stands for all.
            for subject in sorted(self._history.subjects(), key=HOST_SUBJECT.__eq__):
                async with self._using_files:
                    day = self._history.rows(subject, "day")
                    await trio.to_thread.run_sync(self._archives.update, subject, day)
            async with self._using_files:
                # A VM that has left keeps its year for a day: an older release may return it.
                kept = {HOST_SUBJECT, *self._own_vms(), *self._history.subjects()}
                await trio.to_thread.run_sync(self._archives.keep_only, kept)
        except OSError as exc:
            log.warning("cannot save the usage history to %s: %s", self._archives.directory, exc)

    async def export_history(self, id: str) -> tuple[bytes, bytes]:
        """Serialise one VM's last day and its archive, for :meth:`import_history`."""
        await self._load_once()
        try:
            archive = (await self._read_archive(id)).dump()
        except OSError as exc:
            log.warning("cannot read the usage history in %s: %s", self._archives.directory, exc)
            archive = b""
        return self._history.dump(id), archive

    async def import_history(self, id: str, day: bytes, archive: bytes) -> None:
        """Merge a migrated VM's history; earlier releases send no *archive*.

        Raises ValueError if *day* is corrupt, or OSError.
        """
        await self._load_once()
        self._history.load(day, id)
        self._unsaved = True
        async with self._using_files:
            rows = self._history.rows(id, "day")
            await trio.to_thread.run_sync(self._archives.merge, id, rows, archive)
        await self.save()

    async def _read_archive(self, subject: str) -> UsageArchive:
        day = self._history.rows(subject, "day")
        return await trio.to_thread.run_sync(self._archives.read, subject, day)

    async def _load_once(self) -> None:
        if self._loaded:
            return
        async with self._using_files:
            if not self._loaded:
                await self._load()

    async def _load(self) -> None:
        self._archived_at = await trio.to_thread.run_sync(self._archives.updated_at)
        try:
            dumped = await trio.Path(self._file).read_bytes()
            try:
                self._history.load(dumped)
            except ValueError as exc:
                name = f"{HOST_SUBJECT}.day"
                await trio.to_thread.run_sync(self._archives.keep_aside, name, dumped, exc)
        except FileNotFoundError:
            pass
        except OSError as exc:
            log.warning(
                "discarding the usage history, because %s cannot be read: %s", self._file, exc
            )
        self._loaded = True
