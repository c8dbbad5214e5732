"""TLS certificate files for a private test server."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from bench.nodes.authority import Authority

NAMES = ("localhost", "127.0.0.1")


class Tls:
    """A CA and the certificates it issued, as PEM files in *directory*.

    :attr:`certificate` and :attr:`private_key` are the server's, valid a day for :data:`NAMES`.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._authority = Authority()
        self.ca_certificate = directory / "ca.pem"
        self.ca_certificate.write_bytes(self._authority.certificate)
        self.certificate, self.private_key = self.issue("server")

    def issue(
        self, name: str, *, names: Sequence[str] = NAMES, days: float = 1.0
    ) -> tuple[Path, Path]:
        """Write or replace ``NAME.pem`` and ``NAME.key`` for the host names or addresses *names*.

        Negative *days* give a certificate that expired that long ago.
        """
        certificate, key = self._authority.issue_names(names, common_name=name, days=days)
        paths = self._directory / f"{name}.pem", self._directory / f"{name}.key"
        paths[0].write_bytes(certificate)
        paths[1].touch(mode=0o600)
        paths[1].write_bytes(key)
        return paths
