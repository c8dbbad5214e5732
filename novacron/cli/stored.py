"""Direct access to a node's data directory, for commands that need no running node."""

from __future__ import annotations

import argparse
import contextlib
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, BinaryIO

from novacron.config.options import load_for_command
from novacron.errors import DeniedError, InvalidError, NotFoundError, SecurityError
from novacron.parsing.text import parse_duration as seconds_of
from novacron.system import rights

if TYPE_CHECKING:
    from novacron.config.schema import Settings
    from novacron.data_directory import DataDirectory
    from novacron.security.access.tokens import NodeTokens
    from novacron.security.keys.keyring import Keyring
    from novacron.security.pki.issuer import CertificateIssuer
    from novacron.security.pki.join_tokens import JoinTokens


class NoNodeError(SecurityError, NotFoundError):
    """The directory is not a node's data directory."""

    code = "cli.no_node"
    missing = "file"


class WrongUserError(SecurityError, DeniedError):
    """The command runs as a user other than the owner of the data directory."""

    code = "cli.wrong_user"


class ArgumentError(SecurityError, InvalidError):
    """An argument is invalid in a way that the parser cannot detect."""

    code = "cli.argument"


class StoredNode:
    """A node's data directory and settings, accessed without the running node."""

    def __init__(self, args: argparse.Namespace, *, change: bool) -> None:
        """Open the data directory; *change* says that the command will write to it.

        Raises:
          NoNodeError: No node has booted there.
          WrongUserError: The directory is unreadable or, with *change*, owned by another user.
        """
        from novacron.config import data_directory_for

        self.settings: Settings = load_for_command(args).settings
        self.directory: DataDirectory = data_directory_for(self.settings)
        root = self.directory.root
        try:
            owner = os.stat(self.directory.secrets).st_uid
        except PermissionError as exc:
            raise WrongUserError(
                f"cannot read {root}",
                why="permission denied",
                remedy="run this with sudo",
                key="system.data_dir",
            ) from exc
        except OSError as exc:
            raise NoNodeError(
                f"cannot find a node in {root}",
                why="no node has booted on this data directory",
                remedy="give the node's data directory with --data-dir, or start the node once",
                key="system.data_dir",
            ) from exc
        if change and owner != os.geteuid():
            raise WrongUserError(
                f"refusing to write to {root}",
                why=f"the directory is owned by user {owner}, who could not read files written by user {os.geteuid()}",
                remedy=f"run this with sudo; if {root} has the wrong owner, run: chown {owner} {root}",
                key="system.data_dir",
            )

    def node_id(self) -> str:
        """Read the node's id. Raises NoNodeError if that fails."""
        from novacron.environment.identity import decode_identity

        try:
            return decode_identity(self.directory.identity.read_bytes())
        except (OSError, ValueError) as exc:
            raise NoNodeError(
                f"cannot read the node's identity {self.directory.identity}",
                why=exc.strerror or "" if isinstance(exc, OSError) else str(exc),
                remedy="restore the file from a backup, or start the node once",
                key="system.node_id",
            ) from exc

    def keyring(self) -> Keyring:
        """Open the keyring, retrying once a PIN that the HSM rejected earlier."""
        from novacron.security.keys.keyring import Keyring

        keyring = Keyring.from_settings(self.settings.security, self.directory, retry_pin=True)
        keyring.open(create=False)
        return keyring

    def tokens(self) -> NodeTokens:
        """Open the node's API token store."""
        from novacron.security.access.tokens import NodeTokens

        tokens = NodeTokens(self.directory)
        tokens.open_blocking(create=False)
        return tokens

    def join_tokens(self) -> JoinTokens:
        """Open the node's store of single-use tokens for joining the cluster."""
        from novacron.security.pki.join_tokens import JoinTokens

        return JoinTokens(self.directory)

    def issuer(self) -> CertificateIssuer:
        """Open the certificate issuer. Raises NotAuthorityError if this node has no CA key."""
        from novacron.security.pki.issuer import CertificateIssuer, check_holds_authority
        from novacron.security.pki.revocations import Revocations

        directory, settings = self.directory, self.settings.security
        check_holds_authority(directory, settings)
        revocations = Revocations(directory)
        issuer = CertificateIssuer(
            directory, settings, self.keyring(), self.join_tokens(), revocations, self.node_id()
        )
        roots = issuer.authority.certificates()
        revocations.open_blocking(issuer.authority.hashes(), lambda: roots)
        return issuer

    def audit(self, action: str, target: str, **details: object) -> None:
        """Record in the audit log the action that is about to be performed."""
        from novacron.security.audit.log import AuditLog

        audit = AuditLog.from_settings(self.settings.security, self.directory)
        try:
            audit.append_blocking(action, f"cli:{rights.caller_name()}", target, details=details)
        finally:
            audit.close_blocking()


def parse_duration(text: str) -> float:
    """Parse ``90s``, ``30m``, ``12h``, ``30d`` or a bare number into seconds."""
    try:
        seconds = seconds_of(text) or float(text)
    except ValueError:
        seconds = 0.0
    if not 1 <= seconds <= 3650 * 86400:
        raise argparse.ArgumentTypeError("expected 90s, 30m, 12h or 30d, from 1s to 3650d")
    return seconds


@contextlib.contextmanager
def new_file(path: str) -> Iterator[BinaryIO]:
    """Create *path* with mode 0600 for writing; on failure, remove the partial file."""
    try:
        with rights.as_writer(path):
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    except OSError as exc:
        raise ArgumentError(
            f"cannot create {path}",
            why=exc.strerror or type(exc).__name__,
            remedy="choose a new file in a writable directory",
        ) from exc
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
    except BaseException as exc:
        with rights.as_writer(path):
            os.unlink(path)
        if not isinstance(exc, OSError):
            raise
        raise ArgumentError(
            f"cannot write {path}",
            why=exc.strerror or type(exc).__name__,
            remedy="free up space, or choose another file system",
        ) from exc
