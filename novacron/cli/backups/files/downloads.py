"""Streams a guest's file or folder to a local file, a local folder or standard output."""

from __future__ import annotations

import codecs
import hashlib
import os
import sys
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from novacron.cli.backups.files.disks import SavedDisks
from novacron.cli.backups.files.names import shown
from novacron.cli.backups.files.places import Place, is_of_windows
from novacron.cli.backups.files.staging import ENTRY, Staging, create_file, staging_for
from novacron.cli.backups.files.tar_members import DamagedArchiveError
from novacron.cli.backups.files.unpacking import Unpacker
from novacron.cli.output.progress import format_size
from novacron.cli.output.progress_bar import ProgressDisplay
from novacron.cli.output.raw import check_output_is_open, write_fully
from novacron.cli.stored import ArgumentError
from novacron.cli.streams import Stream, StreamBrokenError, open_stream, run
from novacron.system import rights
from novacron.system.standard_streams import discard_stdout

MAX_LEFT_OUT_LINES = 100
_ROOT_NAME = "files"
_WINDOWS_UMASK = 0o022  # Linux shows such volumes as writable by everybody.


class Download:
    """One download of *place*, as it is or in an *archive* of that format. Raises ApiError."""

    def __init__(
        self, disks: SavedDisks, place: Place, archive: str | None, progress: ProgressDisplay
    ) -> None:
        self._disks, self._place, self._archive, self._progress = disks, place, archive, progress
        self.files = 0
        self.size_bytes = 0
        self.left_out: list[str] = []
        """The first entries that the node did not send or that were not saved, with the reasons."""
        self.unsaved = 0
        """How many entries arrived and could not be saved."""

    def to_stdout(self) -> None:
        check_output_is_open()
        format = self._archive or ("tar" if self._place.is_folder else "file")
        if format != "file" and sys.stdout.isatty():
            raise ArgumentError(
                f"cannot write a {format} archive to a terminal",
                remedy="redirect standard output, or give --output a folder",
            )
        try:
            self._receive(format, _show_on_terminal if sys.stdout.isatty() else _write_to_stdout)
        except BrokenPipeError as error:
            discard_stdout()
            raise StreamBrokenError(
                f"the download of {self._place} is incomplete",
                why="the program reading standard output exited early",
                remedy="check that program's errors",
            ) from error

    def to_path(self, output: str, *, overwrite: bool) -> Path:
        """Save as *output*, or in it if it is a folder; return the path."""
        path = Path(output).expanduser()
        try:
            if output.endswith("/") or path.is_dir():
                name = self._place.names[-1] if self._place.names else _ROOT_NAME
                path /= f"{name}.{self._archive}" if self._archive else name
            with rights.as_writer(path):
                self._check_is_free(path, overwrite=overwrite)
                with staging_for(path, overwrite=overwrite) as staging:
                    (self._save_archive if self._archive else self._unpack)(staging)
        except OSError as error:
            raise ArgumentError(
                f"cannot write {shown(str(path))}",
                why=error.strerror or str(error),
                remedy="nothing was saved; give --output a writable folder with enough space",
            ) from error
        except DamagedArchiveError as error:
            raise StreamBrokenError(
                f"the download of {self._place} is no valid archive",
                why=shown(str(error)),
                remedy="nothing was saved; use a client of the same release as the node",
            ) from error
        return path

    def _check_is_free(self, path: Path, *, overwrite: bool) -> None:
        if not os.path.lexists(path):
            return
        if path.is_dir() or (self._place.is_folder and not self._archive):
            raise ArgumentError(
                f"cannot write {shown(str(path))}",
                why="it already exists, and a folder is never merged or replaced",
                remedy="move it away, or give --output a new name",
            )
        if not (path.is_file() or path.is_symlink()):
            raise ArgumentError(
                f"cannot write {shown(str(path))}",
                why="it is a device, a pipe or a socket",
                remedy="use --output - and redirect standard output",
            )
        if not overwrite:
            raise ArgumentError(
                f"cannot write {shown(str(path))}",
                why="the file already exists",
                remedy="add --overwrite",
            )

    def _save_archive(self, staging: Staging) -> None:
        with open(create_file(ENTRY, staging.folder), "wb") as file:
            self._receive(self._archive or "tar", file.writelines)
            file.flush()
            os.fsync(file.fileno())
            self.files, self.size_bytes = 1, file.tell()
        staging.publish()

    def _unpack(self, staging: Staging) -> None:
        def leave_out(path: str, why: str) -> None:
            self.unsaved += 1
            if self.unsaved <= MAX_LEFT_OUT_LINES:
                self.left_out.append(shown(f"{path}: {why}"))

        umask = _WINDOWS_UMASK if is_of_windows(self._place.volume) else 0
        unpacker = Unpacker(staging, leave_out, umask)
        # A single file comes in an archive too, for its holes, mode and time.
        self._receive("tar", unpacker.unpack)
        self.files, self.size_bytes = unpacker.files, unpacker.size_bytes

    def _receive(self, format: str, consume: Callable[[Iterable[bytes]], None]) -> None:
        path = self._disks.download_path(self._place.volume["name"], self._place.names, format)

        async def receive() -> None:
            import trio

            what = f"the download of {self._place}"
            async with open_stream(self._disks.client, path, what) as stream:
                await trio.to_thread.run_sync(consume, self._checked_blocks(stream))

        run(receive)

    def _checked_blocks(self, stream: Stream) -> Iterator[bytes]:
        """Yield the data, in a worker thread; end without an error only if all of it has arrived."""
        import trio

        checksum, done, total = hashlib.sha256(), 0, 0
        while (message := trio.from_thread.run(stream.receive)) is not None:
            if isinstance(message, bytes):
                checksum.update(message)
                done += len(message)
                self._progress.show(f"downloading {self._place}: {format_size(done)}", done, total)
                yield message
            elif "end" in message:
                break
            else:
                total = message.get("size_bytes") or 0
        if message is None or message.get("sha256") != checksum.hexdigest():
            raise StreamBrokenError(
                f"the download of {self._place} is incomplete or corrupt",
                why="the node ended the stream early" if message is None else "checksum mismatch",
                remedy="try again",
            )
        self.left_out += map(shown, message.get("left_out", ()))


def _write_to_stdout(blocks: Iterable[bytes]) -> None:
    for block in blocks:
        write_fully(sys.stdout.buffer, block)
    sys.stdout.flush()


def _show_on_terminal(blocks: Iterable[bytes]) -> None:
    """Print a file so that its escape sequences cannot command the terminal."""
    for text in codecs.iterdecode(blocks, "utf-8", "surrogateescape"):
        sys.stdout.write(shown(text.replace("\r\n", "\n"), keep="\n\t"))
    sys.stdout.flush()
