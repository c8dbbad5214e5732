"""Keeps the credentials of each copy in memory, where they outlive the node but not the host.

``stop-guests`` needs them, and has no master key if that is a credential of the node's unit. Both units
name the directory; without systemd nothing is kept. All methods block briefly.
"""

from __future__ import annotations

import contextlib
import logging
import os
from pathlib import Path
from typing import Generic, TypeVar

from pydantic import BaseModel

from novacron.durable import write_atomically
from novacron.units import VmId

log = logging.getLogger("novacron.vm")

Secret = TypeVar("Secret", bound=BaseModel)


def _directory() -> Path | None:
    first = os.environ.get("RUNTIME_DIRECTORY", "").partition(":")[0]
    return Path(first) if first else None


class KeptSecrets(Generic[Secret]):
    """One record of type *kind* for each VM, in a file whose name begins with *prefix*."""

    def __init__(self, prefix: str, kind: type[Secret], noun: str) -> None:
        self._prefix = prefix
        self._kind = kind
        self._noun = noun

    def keep(self, vm_id: VmId, secret: Secret) -> None:
        if (directory := _directory()) is None or self.find(vm_id) == secret:
            return
        try:
            write_atomically(directory / (self._prefix + vm_id), secret.model_dump_json().encode())
        except OSError as exc:
            log.warning("cannot keep %s for a shutdown of the host: %s", self._noun, exc)

    def find(self, vm_id: VmId) -> Secret | None:
        if (directory := _directory()) is not None:
            with contextlib.suppress(OSError, ValueError):
                stored = (directory / (self._prefix + vm_id)).read_bytes()
                return self._kind.model_validate_json(stored)
        return None

    def forget(self, vm_id: VmId) -> None:
        if (directory := _directory()) is not None:
            with contextlib.suppress(OSError):
                (directory / (self._prefix + vm_id)).unlink()

    def vm_ids(self) -> set[str]:
        if (directory := _directory()) is None:
            return set()
        return {path.name.removeprefix(self._prefix) for path in directory.glob(f"{self._prefix}*")}
