"""Opening and making the master key that a reference names.

``file:``, ``env:`` and ``credential:`` hand the key out; with ``pkcs11:`` it stays in its module.
"""

from __future__ import annotations

import base64
import contextlib
import os
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from novacron.data_directory import DataDirectory
from novacron.durable import fsync_directory
from novacron.security.errors import SecretReferenceError
from novacron.security.keys.master import LocalMasterKey, MasterKey, ModuleMasterKey, ModuleOptions
from novacron.security.keys.references import (
    MASTER_KEY_BYTES,
    decode_master_key,
    read_secret,
    register,
)
from novacron.security.storage import disk_errors, write_file

if TYPE_CHECKING:
    from novacron.security.keys.pkcs11 import KeyModule

_KEY = "security.master_key"
_MADE_BY_HAND = {
    "env": (
        "a process cannot write to the environment of others",
        "put what `head -c 32 /dev/urandom | base64` prints into the node's environment",
    ),
    "credential": (
        "credentials are systemd's to keep",
        "run `head -c 32 /dev/urandom | base64 | systemd-creds encrypt --name={name} - "
        "/etc/novacron/{name}.cred` as root and add "
        "LoadCredentialEncrypted={name}:/etc/novacron/{name}.cred to the unit",
    ),
}


class KeyReference:
    """A well-formed reference to a master key: it holds no secret, and may be put on record.

    Raises SecretReferenceError, without repeating the text, for anything else. Methods block.
    """

    def __init__(
        self,
        text: str,
        options: ModuleOptions | None = None,
        environ: Mapping[str, str] | None = None,
    ) -> None:
        self.text = text
        self._environ = environ
        self._scheme, _, self._name = text.partition(":")
        self.module: KeyModule | None = None
        if self._scheme == "pkcs11":
            from novacron.security.keys import pkcs11, pkcs11_uri

            uri = pkcs11_uri.parse(text)
            self.module = pkcs11.KeyModule(uri, options or ModuleOptions(), environ)
        elif self._scheme not in ("file", "env", "credential"):
            raise SecretReferenceError(
                "cannot read a secret",
                why="its reference starts with none of file:, env:, credential:, pkcs11:",
                remedy="write file:PATH, env:NAME, credential:NAME or pkcs11:token=…;object=…",
                key=_KEY,
            )

    def open(self) -> MasterKey:
        if self.module is not None:
            return ModuleMasterKey(self.module)
        data = read_secret(self.text, key=_KEY, environ=self._environ)
        return LocalMasterKey(decode_master_key(data, self.text), self.text)

    def make(self) -> dict[str, Any]:
        """Make a master key there, and describe it. A key that exists is never replaced."""
        if self._scheme == "file":
            _create_key_file(Path(self._name).expanduser())
            return {"reference": self.text}
        if self.module is None:
            why, remedy = _MADE_BY_HAND[self._scheme]
        elif self.module.uri.object is None:
            why, remedy = "the reference gives it no label", "add object=LABEL"
        else:
            return {"reference": self.text, **self.module.generate()}
        what = f"cannot make the master key {self.text}"
        raise SecretReferenceError(what, why=why, remedy=remedy.format(name=self._name), key=_KEY)


def _new_key() -> bytes:
    """The content of a new key file, which the log masks."""
    text = base64.b64encode(secrets.token_bytes(MASTER_KEY_BYTES))
    register(text)
    return text + b"\n"


def _create_key_file(path: Path) -> None:
    with disk_errors("create", path):
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        except FileExistsError:
            raise SecretReferenceError(
                f"refusing to make the master key {path}",
                why="there is such a file, and what it has sealed would be lost with it",
                remedy="use it as it is, or choose another path",
                key=_KEY,
            ) from None
        try:
            with os.fdopen(descriptor, "wb", buffering=0) as file:
                file.write(_new_key())
                os.fsync(descriptor)
            fsync_directory(path.parent)
        except OSError:
            path.unlink(missing_ok=True)
            raise


class MasterKeySource:
    """The master key of ``security.master_key``. All methods block."""

    def __init__(
        self,
        directory: DataDirectory,
        reference: str,
        environ: Mapping[str, str] | None = None,
        options: ModuleOptions | None = None,
    ) -> None:
        self._environ = environ
        self._options = options
        self.owned = reference == "file:"
        """Whether the key is this node's to make and to replace."""
        self.path: Path = directory.secrets / "master.key"
        self.next_path = directory.secrets / "master.key.next"
        """The key that a rotation is about to put in place."""
        self.reference = f"file:{self.path}" if self.owned else reference

    def read(self) -> MasterKey:
        """Raises ``SecretReferenceError``: missing, readable by others, no 32 bytes of base64."""
        return KeyReference(self.reference, self._options, self._environ).open()

    def read_next(self) -> MasterKey | None:
        """The key a rotation that is under way, or was cut short, has left."""
        if not self.owned or not self.next_path.exists():
            return None
        return KeyReference(f"file:{self.next_path}").open()

    def missing(self) -> bool:
        """Whether the key is this node's to make, and was not made yet or is lost."""
        return self.owned and not self.path.exists()

    def create(self, *, next: bool = False) -> MasterKey:
        """Make the key file of the first boot, or the *next* one for a rotation."""
        text = _new_key()
        write_file(self.next_path if next else self.path, text)
        # By the name it will have: that of the next key is gone when it is looked for.
        return LocalMasterKey(base64.b64decode(text), f"file:{self.path}")

    def adopt_next(self) -> None:
        """Put the next key in the place of this one; harmless when it is there already."""
        with disk_errors("replace", self.path), contextlib.suppress(FileNotFoundError):
            os.rename(self.next_path, self.path)
            fsync_directory(self.path.parent)
