"""The keyring's file as the first release wrote it: data keys directly under the master key."""

from __future__ import annotations

import base64
from pathlib import Path

from novacron.files import documents
from novacron.security.keys import keyring_file
from novacron.security.keys.keyring import Keyring
from novacron.security.keys.ring_key import RingKey
from tests.security.stand_ins import prepared


def write_version_1(root: Path) -> None:
    """Put the keyring below *root* back to version 1, under the key in ``secrets/master.key``."""
    directory = prepared(root)
    path = directory.secrets / "keyring.json"
    master = RingKey(base64.b64decode((directory.secrets / "master.key").read_bytes()))
    present = keyring_file.read(path)
    if not present.slots:
        return
    now = Keyring(directory)
    now.open(create=False)
    keys = [key.rewrap(now._require_ring_key(), master).document() for key in now._keys.values()]
    body = {"version": 1, "active": present.active, "check": master.check, "keys": keys}
    body["mac"] = master.compute_mac(documents.canonical_json(body))
    path.write_bytes(documents.encode(body))
