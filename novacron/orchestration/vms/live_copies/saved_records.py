"""Reads the cluster's records and secrets from a stopped node's data directory. Both calls block."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from novacron.cluster.collections.local_copy import REPLICA_FILE, ReplicaFile
from novacron.cluster.state.sealing.keys import ClusterKeys
from novacron.data_directory import DataDirectory
from novacron.security.keys.keyring import Keyring


def saved_record(data: DataDirectory, key: str) -> bytes | None:
    with contextlib.closing(ReplicaFile(data.state / REPLICA_FILE)) as replica:
        return replica.load_records().get(key)


def open_secret(
    open_keyring: Callable[[], Keyring], data: DataDirectory, sealed: str, context: str
) -> str:
    with contextlib.closing(open_keyring()) as keyring:
        keys = ClusterKeys(data, keyring)
        keys.load()
    return keys.open(sealed, context)
