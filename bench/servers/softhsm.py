"""A private SoftHSM token (Debian: softhsm2) that stands in for a hardware security module.

    with SoftHsm() as hsm:
        os.environ.update(hsm.environment)
        load(hsm.module)

SoftHSM is a shared library, not a process. :meth:`SoftHsm.remove` and :meth:`SoftHsm.insert`
simulate unplugging and reconnecting the hardware. All calls block.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Self

from bench.harness import BenchError
from bench.processes import find_program

_TIMEOUT_SECONDS = 120.0
_MODULES = (
    Path("/usr/lib/softhsm/libsofthsm2.so"),
    *Path("/usr/lib").glob("*/softhsm/libsofthsm2.so"),
    Path("/usr/local/lib/softhsm/libsofthsm2.so"),
)


def find_module() -> Path:
    """Return the path of the SoftHSM library; raise BenchError if it is not installed."""
    for path in _MODULES:
        if path.exists():
            return path
    raise BenchError("libsofthsm2.so is not installed (Debian: apt-get install softhsm2)")


class SoftHsm:
    """A SoftHSM token named *label*, as a context manager.

    A given *directory* is used instead of a temporary one, and is not removed.
    """

    def __init__(self, label: str = "novacron", *, directory: Path | None = None) -> None:
        self.module = find_module()
        self.label = label
        self.pin = "user-pin-of-the-tests"
        self.so_pin = "officers-pin-of-the-tests"
        self._own_directory = directory is None
        self.directory = directory or Path(tempfile.mkdtemp(prefix="novacron-softhsm-"))
        self._configuration = self.directory / "softhsm2.conf"
        self.pin_file = self.directory / "pin"
        try:
            self._initialize()
        except BaseException:
            self.close()
            raise

    def _initialize(self) -> None:
        tokens = self.directory / "tokens"
        tokens.mkdir()
        self._configuration.write_text(
            f"directories.tokendir = {tokens}\n"
            "objectstore.backend = file\n"
            "log.level = ERROR\n"
            "slots.removable = false\n"
        )
        self.pin_file.touch(mode=0o600)
        self.pin_file.write_text(f"{self.pin}\n")
        self.add_token(self.label)

    def add_token(self, label: str) -> None:
        """Initialise one more token, with the same PINs."""
        self._run("--init-token", "--free", "--label", label, *self._pin_arguments())

    def _pin_arguments(self) -> tuple[str, ...]:
        return ("--pin", self.pin, "--so-pin", self.so_pin)

    def _run(self, *arguments: str) -> None:
        result = subprocess.run(
            [find_program("softhsm2-util", "softhsm2"), *arguments],
            env={**os.environ, **self.environment},
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
        if result.returncode:
            raise BenchError(f"softhsm2-util failed: {result.stdout}{result.stderr}")

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that a process needs to find this token."""
        return {"SOFTHSM2_CONF": str(self._configuration)}

    @property
    def reference(self) -> str:
        """The PKCS #11 URI of a master key in this token."""
        return f"pkcs11:token={self.label};object=master"

    @property
    def settings(self) -> dict[str, str]:
        """The ``security`` settings of a node that uses this token, except the master key."""
        return {"pkcs11_module": str(self.module), "pkcs11_pin": f"file:{self.pin_file}"}

    def remove(self) -> None:
        """Simulate unplugging the HSM: later look-ups find no token."""
        (self.directory / "tokens").rename(self.directory / "removed")
        (self.directory / "tokens").mkdir()

    def insert(self) -> None:
        """Restore the removed token with its contents."""
        (self.directory / "tokens").rmdir()
        (self.directory / "removed").rename(self.directory / "tokens")

    def close(self) -> None:
        if self._own_directory:
            shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()
