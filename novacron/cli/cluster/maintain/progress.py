"""The progress of a run, saved on the operator's machine so that the run can be resumed.

The cluster state cannot hold it: older nodes have no operation for that, and a small cluster has no
state while its voter reboots.
"""

from __future__ import annotations

import fcntl
import json
import os
import socket
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Literal
from urllib.parse import quote

from novacron.cli.cluster.maintain.errors import MaintenanceConflictError, ProgressFileError
from novacron.cluster.maintenance import CLAIM_PREFIX
from novacron.durable import make_directory, remove_durably, write_durably
from novacron.system import rights

MAX_REASON_LENGTH = 200  # Of a cordon.


@dataclass
class HostProgress:
    """The host that a run has claimed, and what is needed to leave it as it was."""

    id: str
    step: Literal["drain", "command", "wait", "undrain"] = "drain"
    cordon: dict[str, Any] | None = None
    """The operator's own cordon, which the claim replaces for a while."""
    vms: list[str] = field(default_factory=list)
    """Ids of the VMs that the host had."""
    protected: list[str] = field(default_factory=list)
    """Ids of the cluster's VMs that could fail over."""
    degraded: list[str] = field(default_factory=list)
    """The node's components that were down already."""
    host_boot_id: str | None = None
    command_started_at: float = 0.0


@dataclass
class Progress:
    command: str
    claim: str
    node_ids: list[str]
    """Identify the cluster, whichever of its nodes or contexts is called."""
    started_at: float
    done: list[str] = field(default_factory=list)
    host: HostProgress | None = None


def new_progress(command: str, node_ids: Collection[str]) -> Progress:
    claim = f"{CLAIM_PREFIX}{os.urandom(4).hex()} by {rights.caller_name()}@{socket.gethostname()}"
    return Progress(command, claim[:MAX_REASON_LENGTH], sorted(node_ids), time.time())


class ProgressFile:
    """The file of the cluster that has the nodes *node_ids*. Raises ProgressFileError."""

    def __init__(self, node_ids: Collection[str]) -> None:
        # The XDG base directory specification: a relative path is to be ignored.
        base = os.environ.get("XDG_STATE_HOME", "")
        directory = Path(base if os.path.isabs(base) else os.path.expanduser("~/.local/state"))
        directory /= "novacron/maintenance"
        self.path = directory / f"{quote(min(node_ids), safe='')}.json"
        # Nodes may have joined or left since the run began.
        for path in sorted(directory.glob("*.json")):
            if (saved := _read(path)) and not set(node_ids).isdisjoint(saved.node_ids):
                self.path = path

    def load(self) -> Progress | None:
        return _read(self.path)

    def save(self, progress: Progress) -> None:
        with self._writing():
            write_durably(self.path, json.dumps(asdict(progress), indent=2).encode())

    def remove(self) -> None:
        with self._writing():
            remove_durably(self.path)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep a second process from resuming a run that is still alive."""
        with ExitStack() as stack:
            with self._writing():
                make_directory(self.path.parent)
                lock = stack.enter_context(self.path.with_suffix(".lock").open("a"))
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    raise MaintenanceConflictError(
                        "the cluster is already being maintained",
                        why="another `novacron cluster maintain` is running on this machine",
                        remedy="wait until it ends, or interrupt it",
                    ) from None
            yield

    @contextmanager
    def _writing(self) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            raise ProgressFileError(
                f"cannot save the progress of the maintenance in {self.path}",
                why=exc.strerror or str(exc),
                remedy="free some space, or set XDG_STATE_HOME to a writable directory",
            ) from exc


def _read(path: Path) -> Progress | None:
    try:
        progress = Progress(**(fields := json.loads(path.read_bytes())))
        progress.host = fields["host"] and HostProgress(**fields["host"])
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValueError, TypeError, KeyError) as exc:
        raise ProgressFileError(
            f"cannot read the progress of an earlier maintenance in {path}",
            why=getattr(exc, "strerror", None) or "the file is damaged, or from another release",
            remedy="delete the file, and undrain the node that `novacron nodes` shows as being maintained",
        ) from exc
    return progress
