"""The journal that lets a join survive a crash: ``pki/joining.json``.

Two states. *asked*: the key for which a certificate is asked for, kept so that an answer that was
lost can be had again (the token is used up by that key). *granted*: everything that the node will
live by, in one file; from then on the join has happened, and putting the parts in their places is
repeated by the next command or boot until it is done. What the node had before is
set aside in ``quarantine/``; only a voter's copy of the CA key is deleted.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory, remove_durably, write_durably
from novacron.record import Record
from novacron.security.keys.references import register
from novacron.security.pki import key_files
from novacron.security.pki.joined_material import Joined
from novacron.security.storage import disk_errors, read_document, write_document


class Asked(Record):
    node_id: str
    authority: str
    """Hash of the authority's key, from the token."""
    key: str
    """The private key, PEM."""
    token: str = ""
    """Id of the join token it is shown with."""


class Granted(Record):
    """Texts are PEM."""

    asked: Asked
    certificate: str
    authority: str
    revocations: str
    """Empty where nothing was revoked yet."""
    source: str
    since: float
    left_out: tuple[str, ...]
    names: tuple[str, ...]
    """This and the next: see :class:`~novacron.security.pki.joined_material.Joined`."""
    peer: str = ""
    node_name: str = ""


def journal(directory: DataDirectory) -> Path:
    return directory.pki / "joining.json"


def read_asked(directory: DataDirectory) -> Asked | None:
    """The request of an earlier attempt; None if there is no usable one."""
    try:
        asked = Asked._read(_read(directory)["asked"])
    except (KeyError, TypeError):
        return None
    register(asked.key)
    return asked


def write_asked(directory: DataDirectory, asked: Asked) -> None:
    write_document(journal(directory), {"version": 1, "state": "asked", "asked": asked._asdict()})


def write_granted(directory: DataDirectory, granted: Granted) -> None:
    """After this the node has joined, whatever happens.

    Raises:
      StorageFailedError: the disk refuses; the same can be asked for again.
    """
    body = {**granted._asdict(), "asked": granted.asked._asdict()}
    write_document(journal(directory), {"version": 1, "state": "granted", "granted": body})


def finish(directory: DataDirectory) -> bool:
    """Put what was granted in its places; returns whether there was anything. Repeating it is
    harmless.

    Raises:
      StorageFailedError: the disk refuses; the next one goes on.
    """
    try:
        fields = _read(directory)["granted"]
        granted = Granted._read({**fields, "asked": Asked._read(fields["asked"])})
    except (KeyError, TypeError):
        return False
    register(granted.asked.key)
    joined = Joined(
        granted.asked.authority,
        granted.since,
        granted.source,
        granted.left_out,
        granted.names,
        granted.asked.token,
        granted.peer,
        granted.node_name,
    )
    pki = directory.pki
    new = {
        pki / "ca.pem": (granted.authority.encode(), 0o644),
        pki / "crl.pem": (granted.revocations.encode(), 0o644),
        pki / "node.pem": ((granted.asked.key + granted.certificate).encode(), 0o600),
        pki / "joined.json": (joined.encode(), 0o600),
    }
    key_files.remove_copies(directory)
    with disk_errors("write", pki):
        for path in (
            pki / "ca.key",
            *pki.glob("ca-*.key"),
            pki / "issued.json",
            pki / "rotation.json",
            pki / "crl-earlier.json",
            directory.secrets / "join-tokens.json",
        ):
            if path.exists():
                directory.quarantine(path)
        for path, (data, mode) in new.items():
            if path.exists() and path.read_bytes() != data:
                directory.quarantine(path)
            if data and not path.exists():
                write_durably(path, data, mode=mode)
        remove_durably(journal(directory))
        fsync_directory(pki)
    return True


def _read(directory: DataDirectory) -> dict[str, Any]:
    try:
        return read_document(journal(directory)) or {}
    except ValueError:
        # Written in one piece, so this is damage from outside; what it said can be asked again.
        return {}
