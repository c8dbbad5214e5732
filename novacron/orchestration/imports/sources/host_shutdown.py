"""Finds a source's credentials while the host shuts down, after the node has stopped."""

from __future__ import annotations

from collections.abc import Callable

from novacron.data_directory import DataDirectory
from novacron.orchestration.imports.sources.records import SOURCES
from novacron.orchestration.imports.sources.registry import address_of, unknown_source_error
from novacron.orchestration.vms.live_copies.saved_records import open_secret, saved_record
from novacron.security.keys.keyring import Keyring
from novacron.vm.sources.model import Address


def saved_address(open_keyring: Callable[[], Keyring], data: DataDirectory, name: str) -> Address:
    """Return the address from the node's copy of the records. Blocks, and raises NovaCronError."""
    if (stored := saved_record(data, SOURCES.prefix + name.lower())) is None:
        raise unknown_source_error(name)
    source = SOURCES.decode(stored)
    return address_of(
        source, open_secret(open_keyring, data, source.sealed, f"source {source.name}")
    )
