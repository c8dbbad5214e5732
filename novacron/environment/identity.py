"""The node's identity: a UUID that is created or adopted once and stored in the data directory.

Host names change and get cloned; a stored UUID does not. A corrupt file stops the boot and is left
untouched, because a new UUID would not match the node's certificates or what its peers know.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import re
import socket
from typing import ClassVar

import trio

from novacron.component import Component, Criticality, Phase
from novacron.config.schema import SystemSettings
from novacron.data_directory import DataDirectory
from novacron.durable import write_durably
from novacron.environment.data_access import data_directory_error
from novacron.errors import (
    ConflictError,
    EnvironmentProbeError,
    InvalidError,
    LocalProtocolError,
    NotFoundError,
)
from novacron.pacing import clock
from novacron.units import NodeId

logger = logging.getLogger("novacron.environment.identity")

FORMAT_VERSION = 1
MAX_FILE_BYTES = 4096  # a valid file is about 200 bytes

UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


class IdentityCorruptError(EnvironmentProbeError, InvalidError):
    """``identity.json`` is corrupt."""

    code = "environment.identity_corrupt"


class IdentityMissingError(EnvironmentProbeError, NotFoundError):
    """The data directory has been used by a node, but ``identity.json`` is missing."""

    code = "environment.identity_missing"
    missing = "file"


class IdentityConflictError(EnvironmentProbeError, ConflictError):
    """The configured node ID differs from the stored one."""

    code = "environment.identity_conflict"


def encode_identity(node_id: NodeId, created_at: float) -> bytes:
    """Encode the content of ``identity.json``, with a checksum against silent corruption."""
    document = {"format": FORMAT_VERSION, "node_id": node_id, "created_at": created_at}
    return (
        json.dumps({**document, "sha256": _identity_checksum(document)}, indent=2) + "\n"
    ).encode()


def decode_identity(data: bytes) -> NodeId:
    """Return the node ID from the content of ``identity.json``, or raise ValueError."""
    if len(data) > MAX_FILE_BYTES:
        raise ValueError(f"the identity file is larger than {MAX_FILE_BYTES} bytes")
    if not data.strip(b"\0 \t\r\n"):
        raise ValueError("the file is empty or all zeros, as after a power failure")
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        raise ValueError("invalid JSON") from None
    if not isinstance(document, dict):
        raise ValueError("the identity file is not a JSON object")
    digest = document.pop("sha256", None)
    if document.get("format") != FORMAT_VERSION:
        raise ValueError("unsupported file format")
    if digest != _identity_checksum(document):
        raise ValueError("checksum mismatch")
    node_id = document.get("node_id")
    if not isinstance(node_id, str) or not UUID.fullmatch(node_id):
        raise ValueError("the identity file contains no valid node ID")
    return NodeId(node_id)


class Identity(Component):
    """Provides the node's UUID from ``identity.json``, creating or adopting it on first boot."""

    name: ClassVar[str] = "identity"
    phase: ClassVar[Phase] = Phase.PRE_INIT
    criticality: ClassVar[Criticality] = Criticality.CRITICAL

    def __init__(self, settings: SystemSettings, data_directory: DataDirectory) -> None:
        self._configured = settings.node_id
        self.node_name = settings.name or socket.gethostname()
        """The display name. Unlike the id, it need not be unique."""
        self._data_directory = data_directory
        self._node_id: NodeId | None = None

    @property
    def node_id(self) -> NodeId:
        """The node's UUID in canonical form. Raises LocalProtocolError before ``initialize``."""
        if self._node_id is None:
            raise LocalProtocolError("the node's identity was accessed before it was loaded")
        return self._node_id

    async def initialize(self, nursery: trio.Nursery) -> None:
        """Load or create the node's identity. Raises an Identity…Error or DataDirectoryError."""
        self._node_id = await trio.to_thread.run_sync(self._load_or_create_node_id)

    async def shutdown(self) -> None:
        """Do nothing, so that the identity stays available to components that stop later."""

    def preflight(self) -> None:
        """Check the identity without changing anything. Raises like :meth:`initialize`."""
        self.peek_node_id()

    def peek_node_id(self) -> NodeId | None:
        """Return the UUID that a boot would use, or None if it would create one. Read-only."""
        stored = self._load_node_id()
        if stored is not None:
            return stored
        self._check_first_boot()
        return NodeId(self._configured) if self._configured else None

    def _load_or_create_node_id(self) -> NodeId:
        return self._load_node_id() or self._create_node_id()

    def _load_node_id(self) -> NodeId | None:
        path = self._data_directory.identity
        try:
            with open(path, "rb") as file:
                data = file.read(MAX_FILE_BYTES + 1)
        except FileNotFoundError:
            return None
        except OSError as exc:
            raise data_directory_error("read the node's identity", path, exc) from exc
        try:
            stored = decode_identity(data)
        except ValueError as exc:
            raise IdentityCorruptError(
                f"the node's identity in {path} is corrupt",
                why=str(exc),
                remedy="restore the file from a backup; or, to keep the node's UUID, move the file away and set system.node_id to that UUID (peers and old logs show it)",
                key="system.node_id",
            ) from None
        if self._configured is not None and self._configured != stored:
            raise IdentityConflictError(
                f"this data directory belongs to node {stored}",
                why=f"the configuration specifies node {self._configured}",
                remedy="remove system.node_id to run as the stored node, or give the other node its own data directory (system.data_dir)",
                key="system.node_id",
            )
        return stored

    def _check_first_boot(self) -> None:
        """Raise IdentityMissingError if a node has used this data directory before."""
        # Only a node that got past this component leaves a database behind.
        traces = self._data_directory.database / "novacron.db"
        if self._configured is None and traces.exists():
            raise IdentityMissingError(
                f"{self._data_directory.identity} is missing",
                why=f"a node has already used this data directory ({traces} exists), and its peers would not recognise a new identity",
                remedy="restore the file from a backup, set system.node_id to the UUID the node "
                "had, or start a new node in another directory (system.data_dir)",
                key="system.node_id",
            )

    def _create_node_id(self) -> NodeId:
        self._check_first_boot()
        path = self._data_directory.identity
        node_id = NodeId(self._configured or new_node_id())
        try:
            write_durably(path, encode_identity(node_id, round(clock.wall(), 3)))
        except OSError as exc:
            raise data_directory_error("store the node's identity", path, exc) from exc
        logger.info(
            "initialised node identity %s",
            node_id,
            extra={"node_id": node_id, "adopted": self._configured is not None},
        )
        return node_id


def new_node_id() -> str:
    """Return a random version 4 UUID (RFC 9562), without the import cost of ``uuid``."""
    value = bytearray(os.urandom(16))
    value[6] = value[6] & 0x0F | 0x40
    value[8] = value[8] & 0x3F | 0x80
    text = value.hex()
    return "-".join((text[:8], text[8:12], text[12:16], text[16:20], text[20:]))


def _identity_checksum(document: dict[str, object]) -> str:
    text = json.dumps(document, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()
