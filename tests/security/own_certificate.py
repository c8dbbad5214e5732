"""A public CA with an intermediate, and certbot's files and symbolic links."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cryptography import x509

from tests.security.issuing import OutsideAuthority, key_pem, pem, write_private

NAME = "vms.example.org"


class Certbot:
    def __init__(self, directory: Path) -> None:
        self.root = OutsideAuthority("root")
        self.intermediate = OutsideAuthority("intermediate", self.root)
        self._archive = directory / "archive"
        self._archive.mkdir(parents=True)
        self.chain, self.key = directory / "fullchain.pem", directory / "privkey.pem"
        self.root_file = write_private(directory / "root.pem", pem(self.root.certificate))
        self.settings = {"certificate": str(self.chain), "certificate_key": str(self.key)}

    def issue(self, *hosts: str, **options: Any) -> x509.Certificate:
        """Write new files, and point the links at them."""
        leaf, key = self.intermediate.issue([], **{"hosts": hosts or [NAME], **options})
        contents = {self.chain: pem(leaf, self.intermediate.certificate), self.key: key_pem(key)}
        for link, data in contents.items():
            target = write_private(self._archive / f"{leaf.serial_number}-{link.name}", data)
            link.unlink(missing_ok=True)
            link.symlink_to(target.relative_to(link.parent))
        return leaf
