"""The five durable checkpoints of a boot, and what the next boot reads from the last one.

``boot/checkpoint.json`` holds the newest checkpoint: which boot, which of the five, the validated
configuration's digest and a copy of it, what was started, and the undo steps pending. A clean stop
writes a sixth name, ``stopped``, over it. Whatever else the next boot finds there was a crash.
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
from novacron.sealed import DamagedFileError, read_sealed, write_sealed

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

_MEANING = {
    "checkpoint.json": "How the last run ended is not known; if it crashed, look whether it left "
    "something behind",
    "undo.journal": "What could be read of it is undone; look whether the last run left something "
    "behind",
    "last-known-good.json": "There is nothing for --last-known-good until this boot is READY",
}
"""What the loss of each file means to an operator."""
_MAKE_ROOM = "free some space in the data directory, or make it writable"
ENDINGS = (STOPPED, ROLLED_BACK)


class StateWriteError(BootError, TransientError):
    """The boot's own state cannot be written; retryable because space may be freed."""

    code = "boot.state_write"


@contextmanager
def writing(what: str, *, remedy: str) -> Iterator[None]:
    """Turn an OSError into a StateWriteError that says *what* failed."""
    try:
        yield
    except OSError as exc:
        why = exc.strerror or str(exc)
        raise StateWriteError(what, why=why, remedy=remedy, key="system.data_dir") from exc


class BootState:
    """Everything the boot keeps in ``DataDirectory.boot``, apart from the reports.

    The data directory must be locked by this process. All methods block on the disk.
    ``quarantined`` names the files that could not be believed and where they lie now.

    Raises (from the constructor) StateWriteError: a file cannot be read or set aside.
    """

    def __init__(self, data: DataDirectory, boot_id: str) -> None:
        self._data = data
        self._boot_id = boot_id
        self._checkpoint_path = data.boot / "checkpoint.json"
        self._journal_path = data.boot / "undo.journal"
        self._known_good_path = data.boot / "last-known-good.json"
        self._described: tuple[str, JsonObject] = ("", {})
        """Digest and values of the configuration that runs."""
        self._remembering = threading.Lock()
        self.lock = trio.Semaphore(1, max_value=1)
        """Held by the task that writes a checkpoint or changes the journal: a step recorded while a
        checkpoint is being written would belong to neither side of it."""
        self.quarantined: list[str] = []
        self.previous = self._read(self._checkpoint_path, _check_checkpoint)
        self._known_good = self._read(self._known_good_path, _check_known_good)
        self.journal = self._open_journal()
        for directory in (data.root, data.boot, data.boot / "reports", data.run):
            remove_leftovers(directory)

    @property
    def stopped_in_order(self) -> bool:
        """Whether the newest checkpoint says that the last process ended by itself."""
        return self.previous is not None and self.previous["checkpoint"] in ENDINGS

    def describe_configuration(self, digest: str, configuration: JsonObject) -> None:
        """Set the configuration that the following checkpoints hold."""
        self._described = (digest, configuration)

    def write_checkpoint(self, name: str, started: Sequence[str]) -> None:
        """Make *name* the newest checkpoint and the steps before it permanent, but for those until
        the stop. At an ending, what is still pending could not be undone, and stays pending.

        Raises StateWriteError; the previous checkpoint stays valid then.
        """
        pending = [step for step in self.journal.pending if step.until_stop or name in ENDINGS]
        digest, configuration = self._described
        with writing(
            f"checkpoint {name} cannot be written to {self._checkpoint_path}", remedy=_MAKE_ROOM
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
            self.journal.commit(_mark(self._boot_id, name), pending)
            if name == CHECKPOINTS[-1] or name in ENDINGS:
                self.journal.compact()

    def remember_known_good(self) -> None:
        """Keep this configuration for ``--last-known-good``; writes only when it changed.

        Raises StateWriteError.
        """
        # A reload right after READY remembers while the boot does: the last to write has to have the
        # newer one.
        with self._remembering:
            digest, configuration = self._described
            if self._known_good is not None and self._known_good["digest"] == digest:
                return
            body = {"boot_id": self._boot_id, "digest": digest, "configuration": configuration}
            with writing(
                f"the last known good configuration cannot be written to {self._known_good_path}",
                remedy=_MAKE_ROOM,
            ):
                write_sealed(self._known_good_path, body)
            self._known_good = body

    def known_good(self) -> JsonObject | None:
        """``{"boot_id", "digest", "configuration"}`` of the newest boot that became READY."""
        return self._known_good

    def differs_from_known_good(self) -> bool:
        """Whether another configuration than this one became READY before."""
        return self._known_good is not None and self._known_good["digest"] != self._described[0]

    def close(self) -> None:
        self.journal.close()

    def _read(self, path: Path, check: Callable[[JsonObject], object]) -> JsonObject | None:
        try:
            try:
                body = read_sealed(path)
                if body is not None:
                    check(body)
                return body
            except DamagedFileError as exc:
                self._note_damage(path, str(exc), self._data.quarantine(path))
                return None
        except OSError as exc:
            raise _unusable(path, exc) from exc

    def _open_journal(self) -> UndoJournal:
        previous = self.previous
        mark = None if previous is None else _mark(previous["boot_id"], previous["checkpoint"])
        pending = (
            [] if previous is None else [UndoStep.from_json(step) for step in previous["owed"]]
        )
        try:
            journal = UndoJournal(self._journal_path, mark, pending)
            if journal.damage is not None:
                # A copy: a crash before the repair must find what is left of it again.
                copy = self._data.quarantine_copy(self._journal_path)
                self._note_damage(self._journal_path, journal.damage, copy)
                journal.repair()
        except OSError as exc:
            raise _unusable(self._journal_path, exc) from exc
        before = _written_in(previous)
        if before is not None and before != self._data.root:
            # Moved, or the copy of another node's, which may be running.
            for step in journal.relocate(before, self._data.root):
                self.quarantined.append(
                    f"{step.kind} of {step.component} was not undone: it is outside of the data directory, "
                    f"which was {before} and may be another node's. Undo it by hand if that node is gone"
                )
        return journal

    def _note_damage(self, path: Path, why: str, target: Path) -> None:
        self.quarantined.append(
            f"{path.name} was damaged ({why}); it lies in {target} now. {_MEANING[path.name]}"
        )


def _mark(boot_id: str, name: str) -> str:
    return f"{boot_id}/{name}"


def _written_in(checkpoint: JsonObject | None) -> Path | None:
    """The data directory that a checkpoint is of, as far as it says: one of an earlier version does
    where the configuration named it."""
    if checkpoint is None:
        return None
    found = checkpoint.get("data_directory")
    if found is None:
        system = checkpoint.get("configuration", {}).get("system")
        found = system.get("data_dir") if isinstance(system, dict) else None
    return Path(found).expanduser().absolute() if isinstance(found, str) and found else None


def _check_checkpoint(body: JsonObject) -> None:
    if not isinstance(body.get("boot_id"), str) or not isinstance(body.get("checkpoint"), str):
        raise DamagedFileError("it names no checkpoint")
    pending = body.get("owed")
    if not isinstance(pending, list):
        raise DamagedFileError("it lists no undo steps")
    for step in pending:
        UndoStep.from_json(step)


def _check_known_good(body: JsonObject) -> None:
    if not isinstance(body.get("digest"), str) or not isinstance(body.get("configuration"), dict):
        raise DamagedFileError("it holds no configuration")


def _unusable(path: Path, exc: OSError) -> StateWriteError:
    # What is in the way may be the quarantine the file was to be moved to.
    place = os.fsdecode(exc.filename) if exc.filename else str(path)
    remedy = "make it readable and writable for this user"
    if exc.errno in (errno.EISDIR, errno.EEXIST, errno.ENOTDIR):
        remedy = f"move {place} away, which is not what the node put there"
    elif exc.errno in (errno.ENOSPC, errno.EDQUOT):
        remedy = "free some space in the data directory"
    return StateWriteError(
        f"the boot state {path} cannot be used",
        why=exc.strerror or str(exc),
        remedy=remedy,
        key="system.data_dir",
    )
