"""The undo journal: a write-ahead log of the side effects to roll back if this process dies.

The latest checkpoint lists the steps pending at that time; the journal holds the changes since.
Each entry is one checksummed line, appended and synced:

* ``owe``: a side effect is about to happen. ``after`` is the preceding checkpoint's mark. The next
  checkpoint commits the step or lists it, so its rename is the only commit point.

* ``clear``: a step was undone, or its component cleaned up.

The last line is a checksum over all others, overwritten by each append, which detects truncation.
The valid lines of a corrupt file are still used, because undoing twice is harmless and missing a
side effect is not.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import threading
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from novacron.durable import write_durably
from novacron.files.sealed import CorruptFileError
from novacron.record import Record


class UndoStep(Record):
    id: str
    component: str
    kind: str
    arguments: Mapping[str, Any]
    until_stop: bool

    def relocated(self, old_dir: Path, new_dir: Path) -> UndoStep | None:
        """Return this step with its paths moved to *new_dir*; None if it acts outside *old_dir*.

        Another node may be running there.
        """
        arguments = dict(self.arguments)
        for name, value in arguments.items():
            if not isinstance(value, str) or not os.path.isabs(value):
                continue
            path = Path(value)
            if not path.is_relative_to(old_dir):
                return None
            arguments[name] = str(new_dir / path.relative_to(old_dir))
        return self._replace(arguments=arguments)

    @classmethod
    def from_json(cls, data: Any) -> UndoStep:
        """Build an undo step from JSON. Raises CorruptFileError if it is malformed."""
        try:
            step = cls._read(data)
        except TypeError as exc:
            raise CorruptFileError("an undo step is missing a field") from exc
        texts = (step.id, step.component, step.kind)
        if not all(isinstance(text, str) for text in texts) or not isinstance(step.arguments, dict):
            raise CorruptFileError("an undo step has a field of the wrong type")
        return step


class UndoJournal:
    """The pending undo steps, in recorded order. Methods block and are thread-safe.

    ``damage`` describes any corruption, or is None; if set, :meth:`repair` before recording.
    """

    def __init__(
        self, path: Path, checkpoint: str | None = None, pending: Sequence[UndoStep] = ()
    ) -> None:
        """Load the journal on top of the latest *checkpoint* mark and its *pending* steps.

        Without a checkpoint, every step in the journal counts. Raises OSError if unreadable.
        """
        self._path = path
        self._mark = checkpoint or ""
        self._lock = threading.Lock()
        self._descriptor: int | None = None
        self._sequence = 0
        self._steps = {step.id: step for step in pending}
        self._lines = 0
        self._checksum = 0
        self._size = 0
        self.damage: str | None = None
        try:
            data = path.read_bytes()
        except FileNotFoundError:
            self._exists = False
            return
        self._exists = True
        *lines, end = data.splitlines(keepends=True) or [b""]
        for line in lines:
            self._replay_line(line, checkpoint)
        self._checksum = zlib.crc32(data[: len(data) - len(end)])
        self._size = len(data) - len(end)
        if end != _checksum_trailer_line(self._checksum):
            self.damage = self.damage or "the file is truncated"
            if lines or end:
                self._replay_line(end, checkpoint, last=True)

    @property
    def pending(self) -> list[UndoStep]:
        """The undo steps that are neither committed nor undone, in recorded order."""
        with self._lock:
            return list(self._steps.values())

    def add(
        self, component: str, kind: str, arguments: Mapping[str, Any], *, until_stop: bool
    ) -> UndoStep:
        """Durably record an undo step. Perform the side effect only after this returns."""
        with self._lock:
            self._sequence += 1
            step = UndoStep(
                f"{os.getpid()}-{self._sequence}-{os.urandom(3).hex()}",
                component,
                kind,
                dict(arguments),
                until_stop,
            )
            self._append_entry_durably({"op": "owe", "after": self._mark, "step": step._asdict()})
            self._steps[step.id] = step
        return step

    def clear(self, step_id: str) -> None:
        """Remove a pending undo step; ignore an unknown id."""
        with self._lock:
            if step_id in self._steps:
                self._append_entry_durably({"op": "clear", "id": step_id})
                del self._steps[step_id]

    def forget(self, step_id: str) -> None:
        """Drop an undone step without writing; until the next checkpoint, a crash repeats it."""
        with self._lock:
            self._steps.pop(step_id, None)

    def commit(self, checkpoint: str, pending: Sequence[UndoStep]) -> None:
        """Note that the *checkpoint* listing *pending* is durable. Does not write to disk."""
        with self._lock:
            self._mark = checkpoint
            self._steps = {step.id: step for step in pending}

    def relocate(self, old_dir: Path, new_dir: Path) -> list[UndoStep]:
        """Move all steps to *new_dir*; drop and return those outside the data directory."""
        left: list[UndoStep] = []
        with self._lock:
            for step in list(self._steps.values()):
                relocated = step.relocated(old_dir, new_dir)
                if relocated is None:
                    left.append(self._steps.pop(step.id))
                else:
                    self._steps[step.id] = relocated
        return left

    def compact(self) -> None:
        """Rewrite the journal with only the pending steps."""
        with self._lock:
            if self._lines > len(self._steps):
                self._rewrite_with_pending_steps()

    def repair(self) -> None:
        """Replace a corrupt journal file with a valid one."""
        with self._lock:
            self._rewrite_with_pending_steps()
            self.damage = None

    def close(self) -> None:
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    def _replay_line(self, line: bytes, checkpoint: str | None, *, last: bool = False) -> None:
        try:
            self._replay_entry(_decode_journal_line(line), checkpoint)
        except CorruptFileError as exc:
            # A corrupt last line is usually a torn append, already reported as truncation.
            if not last:
                self.damage = self.damage or str(exc)

    def _replay_entry(self, entry: Any, checkpoint: str | None) -> None:
        """Apply one journal entry to the in-memory set of pending undo steps."""
        self._lines += 1
        try:
            match entry["op"]:
                case "owe":
                    step = UndoStep.from_json(entry["step"])
                    if checkpoint is None or entry["after"] == checkpoint:
                        self._steps[step.id] = step
                case "clear" if isinstance(entry["id"], str):
                    self._steps.pop(entry["id"], None)
                case _:
                    raise CorruptFileError("unknown undo journal entry type")
        except (KeyError, TypeError) as exc:
            raise CorruptFileError("an undo journal entry is missing a field") from exc

    def _append_entry_durably(self, entry: Mapping[str, Any]) -> None:
        line = _encode_journal_line(entry)
        checksum = zlib.crc32(line, self._checksum)
        if not self._exists:
            # Create the file atomically: an empty one would look truncated.
            write_durably(self._path, line + _checksum_trailer_line(checksum))
            self._exists = True
        else:
            if self._descriptor is None:
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CLOEXEC)
            data = line + _checksum_trailer_line(checksum)
            try:
                if os.pwrite(self._descriptor, data, self._size) != len(data):
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._path))
                os.fdatasync(self._descriptor)
            except OSError:
                # Restore the trailer, so that no partial entry remains.
                with contextlib.suppress(OSError):
                    end = _checksum_trailer_line(self._checksum)
                    os.pwrite(self._descriptor, end, self._size)
                    os.ftruncate(self._descriptor, self._size + len(end))
                raise
        self._checksum = checksum
        self._size += len(line)
        self._lines += 1

    def _rewrite_with_pending_steps(self) -> None:
        self.close()
        lines = [
            _encode_journal_line({"op": "owe", "after": self._mark, "step": step._asdict()})
            for step in self._steps.values()
        ]
        data = b"".join(lines)
        checksum = zlib.crc32(data)
        write_durably(self._path, data + _checksum_trailer_line(checksum))
        self._exists = True
        self._lines, self._checksum, self._size = len(lines), checksum, len(data)


def _encode_journal_line(entry: Mapping[str, Any]) -> bytes:
    text = json.dumps(entry, separators=(",", ":"), sort_keys=True).encode()
    return b"%08x %s\n" % (zlib.crc32(text), text)


def _checksum_trailer_line(checksum: int) -> bytes:
    return b"end %08x\n" % checksum


def _decode_journal_line(line: bytes) -> Any:
    text = line[9:-1]
    if line[-1:] != b"\n" or line[:9] != b"%08x " % zlib.crc32(text):
        raise CorruptFileError("undo journal checksum mismatch")
    try:
        return json.loads(text)
    except (ValueError, RecursionError) as exc:
        raise CorruptFileError("an undo journal line is not valid JSON") from exc
