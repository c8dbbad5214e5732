"""TLS material issued by an external CA."""

from __future__ import annotations

import os
from pathlib import Path

from novacron.durable import dangling_link
from novacron.files import documents
from novacron.parsing.text import as_utf8
from novacron.security.errors import CertificateError
from novacron.security.keys.references import read_secret, secret_path
from novacron.security.pki.material import Material, MaterialSource
from novacron.system.system_calls import memfd_create


class ExternalMaterial(MaterialSource):
    """Files named by ``ca_certificate``, ``certificate`` and ``private_key``."""

    kind = "outside"
    _descriptor = -1
    _descriptor_digest = ""

    def material(self, *, force: bool = False) -> Material:
        """Load and verify the externally issued certificate, and warn if it expires soon."""
        files = self._read_cert_ca_and_key()
        found = self._load_verified(*files)
        if found is None:
            self._verify(*files)
            found = self._save_verified(*files)
        warning = ""
        if self.now() > found.not_after - self.renew_before_seconds:
            warning = f"The certificate {self.path} expires at {documents.format_time(found.not_after)}; replace the file, and the node will reload it without a restart."
        self._warn_of_expiry(warning)
        key_path = self._key_path(self.settings.private_key or "", files[2], found.digest)
        return found._replace(private_key=key_path)

    def check(self) -> None:
        """Verify the external certificate files without changing anything."""
        self._verify(*self._read_cert_ca_and_key())

    def _read_cert_ca_and_key(self) -> tuple[bytes, bytes, bytes]:
        names = ("ca_certificate", "certificate", "private_key")
        if missing := [name for name in names if not getattr(self.settings, name)]:
            raise CertificateError(
                "cannot use external certificates",
                why=f"all three settings are required, but {' and '.join(missing)} {'is' if len(missing) == 1 else 'are'} not set",
                remedy="set ca_certificate, certificate and private_key, or none of them to use the built-in CA",
                key=f"security.{missing[0]}",
            )
        return (
            _read_certificate_file(self.path, "security.certificate"),
            _read_certificate_file(self.authority_path, "security.ca_certificate"),
            read_secret(self.settings.private_key or "", key="security.private_key"),
        )

    def _verify(self, data: bytes, ca_data: bytes, key_data: bytes) -> None:
        """Raise unless the certificate, CA, private key and node id all match."""
        from novacron.security.pki import inspection

        where, authority, key = str(self.path), str(self.authority_path), "security.certificate"
        roots = inspection.load_certificates(ca_data, authority, "security.ca_certificate")
        chain = inspection.load_certificates(data, where, key)
        private_key = inspection.load_private_key(
            key_data, self.settings.private_key or "", "security.private_key"
        )
        now = self.now()
        inspection.check_validity(chain[0], where, key, now)
        inspection.check_extended_key_usage(chain, where, key)
        inspection.check_key(chain[0], private_key, where, "security.private_key")
        for root in roots:
            inspection.check_validity(root, authority, "security.ca_certificate", now)
        inspection.check_chain(chain, roots, where, "security.ca_certificate", now)
        inspection.check_name(chain[0], self.node_id, where, key)

    def _key_path(self, reference: str, data: bytes, digest: str) -> Path:
        """Return a path from which OpenSSL can read the private key, using a memfd if needed."""
        if not reference.startswith("env:"):
            path = secret_path(reference, key="security.private_key")
            if path.read_bytes() == data:
                return path
        if digest != self._descriptor_digest:
            # OpenSSL reads keys only from files; a memfd keeps this one off the disk.
            descriptor = memfd_create("novacron-key")
            os.write(descriptor, data)
            self.close()
            self._descriptor, self._descriptor_digest = descriptor, digest
        return Path(f"/proc/self/fd/{self._descriptor}")

    def close(self) -> None:
        """Close the in-memory file that holds the private key, if there is one."""
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor, self._descriptor_digest = -1, ""


def _read_certificate_file(path: Path, key: str) -> bytes:
    try:
        data = path.read_bytes()
        if as_utf8(data) != data:
            raise CertificateError(
                f"cannot use the certificate {path}",
                why="the file has a byte order mark or is UTF-16, which OpenSSL cannot read",
                remedy="save the file as UTF-8 without a BOM (in Notepad, “UTF-8”, not “UTF-8 with BOM”)",
                key=key,
            )
        return data
    except OSError as exc:
        raise CertificateError(
            f"cannot read the certificate {path}",
            why=dangling_link(path) or exc.strerror or type(exc).__name__,
            remedy="correct the path, or make the file readable by the node's user",
            key=key,
        ) from exc
