"""The five durable boot checkpoints, and crash detection from the latest one.

``boot/checkpoint.json`` holds the latest: the boot id, the checkpoint name, the validated
configuration and its digest, the started components, and the pending undo steps. A clean stop
overwrites it with ``stopped``, and a rollback with ``rolled_back``; any other name means a crash.
"""

from __future__ import annotations

import errno
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import trio

from novacron.boot.journal import UndoJournal, UndoStep
from novacron.component import JsonObject, Phase
from novacron.data_directory import DataDirectory
from novacron.durable import remove_leftovers
from novacron.errors import BootError, TransientError
from novacron.files.disk_full import is_disk_full
from novacron.files.sealed import CorruptFileError, read_sealed, write_sealed

INIT_START = "init_start"
STOPPED = "stopped"
ROLLED_BACK = "rolled_back"
AFTER_PHASE = {
    Phase.PRE_INIT: "pre_init_complete",
    Phase.CORE: "core_init_complete",
    Phase.SERVICES: "service_init_complete",
    Phase.POST_INIT: "init_complete",
}
CHECKPOINTS = (INIT_START, *AFTER_PHASE.values())

_LOSS_CONSEQUENCES = {
    "checkpoint.json": "It is unknown whether the last run crashed; check for leftover resources",
    "undo.journal": "The readable steps are undone; check for resources left over from the last run",
    "last-known-good.json": "--last-known-good is unavailable until this boot is READY",
}
_FREE_SPACE_REMEDY = "free some space in the data directory, or make it writable"
FINAL_CHECKPOINTS = (STOPPED, ROLLED_BACK)


class StateWriteError(BootError, TransientError):
    """The boot state cannot be written; retryable, because space may be freed."""

    code = "boot.state_write"


@contextmanager
def state_write_errors(what: str, *, remedy: str) -> Iterator[None]:
    """Turn an OSError into a StateWriteError that says *what* failed."""
    try:
        yield
    except OSError as exc:
        why = exc.strerror or str(exc)
        raise StateWriteError(what, why=why, remedy=remedy, key="system.data_dir") from exc


class BootState:
    """The checkpoint, undo journal and last known good configuration in ``DataDirectory.boot``.

    The data directory must be locked. All methods block. ``quarantined`` holds warnings about
    corrupt files. The constructor raises StateWriteError if a file cannot be read or quarantined.
    """

    def __init__(self, data: DataDirectory, boot_id: str) -> None:
        self._data = data
        self._boot_id = boot_id
        self._checkpoint_path = data.boot / "checkpoint.json"
        self._journal_path = data.boot / "undo.journal"
        self._known_good_path = data.boot / "last-known-good.json"
        self._configuration: tuple[str, JsonObject] = ("", {})  # digest and values
        self._known_good_lock = threading.Lock()
        self.lock = trio.Semaphore(1, max_value=1)  # no journal change may overlap a checkpoint
        self.quarantined: list[str] = []
        self.previous = self._read_or_quarantine(self._checkpoint_path, _validate_checkpoint_file)
        self._known_good = self._read_or_quarantine(
            self._known_good_path, _validate_known_good_config
        )
        self.journal = self._open_undo_journal()
        for directory in (data.root, data.boot, data.boot / "reports", data.run):
            remove_leftovers(directory)

    @property
    def stopped_cleanly(self) -> bool:
        """Whether the previous process ended with a clean stop or rollback."""
        return self.previous is not None and self.previous["checkpoint"] in FINAL_CHECKPOINTS

    def set_configuration(self, digest: str, configuration: JsonObject) -> None:
        """Set the configuration to store in subsequent checkpoints."""
        self._configuration = (digest, configuration)

    def write_checkpoint(self, name: str, started: Sequence[str]) -> None:
        """Write the checkpoint *name*, committing all undo steps except the ``until_stop`` ones.

        At a final checkpoint, steps that could not be undone stay pending. On StateWriteError, the
        previous checkpoint stays valid.
        """
        pending = [
            step for step in self.journal.pending if step.until_stop or name in FINAL_CHECKPOINTS
        ]
        digest, configuration = self._configuration
        with state_write_errors(
            f"cannot write checkpoint {name} to {self._checkpoint_path}", remedy=_FREE_SPACE_REMEDY
        ):
            write_sealed(
                self._checkpoint_path,
                {
                    "boot_id": self._boot_id,
                    "checkpoint": name,
                    "data_directory": str(self._data.root),
                    "started": list(started),
                    "configuration_digest": digest,
                    "configuration": configuration,
                    "owed": [step._asdict() for step in pending],
                },
            )
            self.journal.commit(_checkpoint_mark(self._boot_id, name), pending)
            if name == CHECKPOINTS[-1] or name in FINAL_CHECKPOINTS:
                self.journal.compact()

    def may_postpone(self, error: StateWriteError) -> bool:
        """Return whether the boot can go on without the checkpoint that failed with *error*.

        The previous checkpoint and the journal stay valid. But a step that only a checkpoint
        commits would be undone after the node has served with its effect.
        """
        return (
            is_disk_full(error)
            and self._known_good is not None
            and all(step.until_stop for step in self.journal.pending)
        )

    def save_known_good(self) -> None:
        """Save a changed configuration for ``--last-known-good``. Raises StateWriteError."""
        # A reload right after READY races with the boot; the newer configuration must win.
        with self._known_good_lock:
            digest, configuration = self._configuration
            if self._known_good is not None and self._known_good["digest"] == digest:
                return
            body = {"boot_id": self._boot_id, "digest": digest, "configuration": configuration}
            with state_write_errors(
                f"cannot write the last known good configuration to {self._known_good_path}",
                remedy=_FREE_SPACE_REMEDY,
            ):
                write_sealed(self._known_good_path, body)
            self._known_good = body

    def known_good(self) -> JsonObject | None:
        """Return the boot id, digest and configuration of the last successful boot."""
        return self._known_good

    def differs_from_known_good(self) -> bool:
        """Return whether the configuration differs from the last known good one."""
        return self._known_good is not None and self._known_good["digest"] != self._configuration[0]

    def close(self) -> None:
        """Close the undo journal's file."""
        self.journal.close()

    def _read_or_quarantine(
        self, path: Path, check: Callable[[JsonObject], object]
    ) -> JsonObject | None:
        """Read a checksummed boot state file; move it aside and return None if corrupt."""
        try:
            try:
                body = read_sealed(path)
                if body is not None:
                    check(body)
                return body
            except CorruptFileError as exc:
                self._add_corrupt_file_warning(path, str(exc), self._data.quarantine(path))
                return None
        except OSError as exc:
            raise _unusable_boot_state_error(path, exc) from exc

    def _open_undo_journal(self) -> UndoJournal:
        """Open the journal of undo steps for node startup, with those of the previous run."""
        previous = self.previous
        mark = (
            None
            if previous is None
            else _checkpoint_mark(previous["boot_id"], previous["checkpoint"])
        )
        pending = (
            [] if previous is None else [UndoStep.from_json(step) for step in previous["owed"]]
        )
        try:
            journal = UndoJournal(self._journal_path, mark, pending)
            if journal.damage is not None:
                # Quarantine a copy: the original must survive a crash before the repair.
                copy = self._data.quarantine_copy(self._journal_path)
                self._add_corrupt_file_warning(self._journal_path, journal.damage, copy)
                journal.repair()
        except OSError as exc:
            raise _unusable_boot_state_error(self._journal_path, exc) from exc
        before = _recorded_data_dir(previous)
        if before is not None and before != self._data.root:
            # The directory was moved, or copied from a node that may still be running.
            for step in journal.relocate(before, self._data.root):
                self.quarantined.append(
                    f"{step.kind} of {step.component} was not undone: it is outside the data directory, which was {before} and may belong to another node. Undo it manually if that node no longer exists"
                )
        return journal

    def _add_corrupt_file_warning(self, path: Path, why: str, target: Path) -> None:
        self.quarantined.append(
            f"{path.name} was corrupt ({why}) and has been moved to {target}. {_LOSS_CONSEQUENCES[path.name]}"
        )


def _checkpoint_mark(boot_id: str, name: str) -> str:
    """Return the ``<boot id>/<name>`` string that identifies a checkpoint in the undo journal."""
    return f"{boot_id}/{name}"


def _recorded_data_dir(checkpoint: JsonObject | None) -> Path | None:
    """Return the data directory recorded in a checkpoint; older ones have it in their config."""
    if checkpoint is None:
        return None
    found = checkpoint.get("data_directory")
    if found is None:
        system = checkpoint.get("configuration", {}).get("system")
        found = system.get("data_dir") if isinstance(system, dict) else None
    return Path(found).expanduser().absolute() if isinstance(found, str) and found else None


def _validate_checkpoint_file(body: JsonObject) -> None:
    """Raise CorruptFileError if the saved checkpoint of the node's startup is malformed."""
    if not isinstance(body.get("boot_id"), str) or not isinstance(body.get("checkpoint"), str):
        raise CorruptFileError("the boot id or checkpoint name is missing")
    pending = body.get("owed")
    if not isinstance(pending, list):
        raise CorruptFileError("the list of undo steps is missing")
    for step in pending:
        UndoStep.from_json(step)


def _validate_known_good_config(body: JsonObject) -> None:
    if not isinstance(body.get("digest"), str) or not isinstance(body.get("configuration"), dict):
        raise CorruptFileError("the last known good configuration is missing")


def _unusable_boot_state_error(path: Path, exc: OSError) -> StateWriteError:
    """Return the error for an inaccessible file of the node's saved startup state."""
    # The failing path may be the quarantine directory rather than the file.
    place = os.fsdecode(exc.filename) if exc.filename else str(path)
    remedy = "make the file readable and writable by this user"
    if exc.errno in (errno.EISDIR, errno.EEXIST, errno.ENOTDIR):
        remedy = f"move {place} elsewhere; the node did not create it"
    elif exc.errno in (errno.ENOSPC, errno.EDQUOT):
        remedy = "free some space in the data directory"
    return StateWriteError(
        f"cannot use the boot state {path}",
        why=exc.strerror or str(exc),
        remedy=remedy,
        key="system.data_dir",
    )
