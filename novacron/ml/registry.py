"""Stores the versions of one model and their promotion history on disk. Blocks.

A version is ``N.npz`` and its card ``N.json``, which has the digest and is written last.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import json
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from novacron.component import JsonObject
from novacron.durable import make_directory, remove_leftovers, write_durably
from novacron.files.sealed import read_sealed, write_sealed
from novacron.ml.errors import ModelRefusedError, ModelUnavailableError

SHIPPED: Final = "shipped"
"""The version that comes with the release."""
PACKAGED = Path(__file__).with_name(SHIPPED)
CARD_FIELDS: Final = ("date", "data", "licence", "seed", "sha256", "method", "figures")
MAX_VERSIONS: Final = 20
"""Limit on the promotion history and, separately, on unpromoted versions."""


def weights_sha256(weights: bytes) -> str:
    return hashlib.sha256(weights).hexdigest()


def _is_intact(weights: bytes, sha256: str | None) -> bool:
    """Verify weights against their digest, or without one against the archive's checksums."""
    if sha256 is not None:
        return weights_sha256(weights) == sha256
    try:
        return zipfile.ZipFile(io.BytesIO(weights)).testzip() is None
    except Exception:
        # zipfile and zlib have no error in common.
        return False


class ModelRegistry:
    def __init__(self, root: Path, name: str) -> None:
        self.name = name
        self._directory = root / name
        self._promotions = self._directory / "promoted"

    def versions(self) -> list[str]:
        """Return all model versions, oldest first."""
        numbers = []
        with contextlib.suppress(OSError):
            numbers = [path.stem for path in self._directory.glob("*.json")]
        return [SHIPPED, *sorted(filter(str.isdecimal, numbers), key=int)]

    def card(self, version: str) -> JsonObject:
        """Read a version's model card. Raises ModelRefusedError."""
        with self.reading(version):
            with contextlib.suppress(ValueError):
                card = json.loads(self._version_file_path(version, "json").read_bytes())
                if isinstance(card, dict) and ("sha256" in card or version == SHIPPED):
                    return {name: card[name] for name in CARD_FIELDS if name in card}
            raise ValueError("the ML model card is corrupt")

    def weights(self, version: str) -> bytes:
        """Read and verify a version's weights. Raises ModelRefusedError."""
        with self.reading(version):
            path = self._version_file_path(version, "npz")
            weights = path.read_bytes()
            if not _is_intact(weights, self.card(version).get("sha256")):
                raise ValueError(f"{path} is corrupt: checksum mismatch")
            return weights

    def promoted(self) -> list[str]:
        """Return the promoted versions, the shipped one first. Raises ModelRefusedError."""
        try:
            stored = read_sealed(self._promotions)
        except (OSError, ValueError) as exc:
            raise ModelRefusedError(
                f"cannot read the promotion history of model {self.name}",
                why=f"{self._promotions}: {exc}",
                remedy="choose a version with `novacron ml promote`",
            ) from exc
        return [SHIPPED, *(stored["versions"] if stored else ())]

    def save_promotions(self, promoted: Sequence[str]) -> None:
        """Save the list of promoted versions. Raises ModelUnavailableError."""
        with self._writing_model_files():
            write_sealed(self._promotions, {"versions": list(promoted[1:][-MAX_VERSIONS:])})

    def add(self, weights: bytes, card: JsonObject, promoted: Sequence[str]) -> str:
        """Store a new version and prune old unpromoted ones. Raises ModelUnavailableError."""
        versions = self.versions()
        taken = (int(one) for one in (*versions, *promoted) if one != SHIPPED)
        version = str(max(taken, default=0) + 1)
        text = json.dumps(card | {"sha256": weights_sha256(weights)}, indent=2)
        with self._writing_model_files():
            write_durably(self._version_file_path(version, "npz"), weights)
            write_durably(self._version_file_path(version, "json"), text.encode())
            for old in [one for one in versions[1:] if one not in promoted][: 1 - MAX_VERSIONS]:
                for suffix in ("json", "npz"):
                    self._version_file_path(old, suffix).unlink(missing_ok=True)
        return version

    @contextlib.contextmanager
    def reading(self, version: str) -> Iterator[None]:
        """Convert errors in reading a model *version* to ModelRefusedError."""
        try:
            yield
        except (OSError, ValueError) as exc:
            raise ModelRefusedError(
                f"cannot use version {version} of model {self.name}",
                why=f"{exc.filename}: {exc.strerror}" if isinstance(exc, OSError) else str(exc),
                remedy="reinstall NovaCron"
                if version == SHIPPED
                else "train or promote another version; `novacron ml list` shows them",
            ) from exc

    @contextlib.contextmanager
    def _writing_model_files(self) -> Iterator[None]:
        """Prepare the model's directory for writing; convert OSError to ModelUnavailableError."""
        try:
            make_directory(self._directory.parent)
            make_directory(self._directory)
            remove_leftovers(self._directory)
            yield
        except OSError as exc:
            raise ModelUnavailableError(
                f"cannot save model {self.name}",
                why=f"{self._directory}: {exc.strerror}",
                remedy="free up space in that directory, or make it writable for the node",
            ) from exc

    def _version_file_path(self, version: str, suffix: str) -> Path:
        if version == SHIPPED:
            return PACKAGED / f"{self.name}.{suffix}"
        return self._directory / f"{version}.{suffix}"
