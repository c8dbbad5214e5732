"""The files that hold a voter's copies of the CA key. Does not import X.509."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from novacron.data_directory import DataDirectory
from novacron.durable import remove_durably
from novacron.security.storage import disk_errors


def ca_key_copy_path(directory: DataDirectory, hash: str) -> Path:
    return directory.pki / f"voter-ca-{hash[:16]}.key"


def list_ca_key_copies(directory: DataDirectory) -> list[Path]:
    return sorted(directory.pki.glob("voter-ca-*.key"))


def remove_copies(directory: DataDirectory, *, keep: Iterable[str] = ()) -> None:
    """Delete all CA key copies except those with a hash in *keep*. Raises StorageFailedError."""
    retained = {ca_key_copy_path(directory, hash) for hash in keep}
    for path in list_ca_key_copies(directory):
        if path not in retained:
            with disk_errors("remove", path):
                remove_durably(path)
