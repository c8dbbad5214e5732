"""Variable stores for tests, made from the installed ovmf and certificates that only share a name."""

import datetime
import struct
from pathlib import Path
from uuid import UUID

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.serialization import Encoding

from novacron.vm.qemu import installation
from novacron.vm.uefi import keys, templates
from novacron.vm.uefi.variable_store import Variable, read_variables, with_variables

OF_2011 = ["Microsoft Windows Production PCA 2011", "Microsoft Corporation UEFI CA 2011"]
OF_2023 = ["Windows UEFI CA 2023", "Microsoft UEFI CA 2023"]
KEK_2023 = "Microsoft Corporation KEK 2K CA 2023"
BOOT_ENTRY = {
    (UUID("8be4df61-93ca-11d2-aa0d-00e098032b8c"), "Boot0007"): Variable(7, bytes(28), b"own")
}
CODE, INSTALLED = installation.SECURE_BOOT_FILES[0]


def signature_lists(*names):
    key, day = (
        ed25519.Ed25519PrivateKey.from_private_bytes(bytes(32)),
        datetime.datetime(2023, 1, 1),
    )
    lists = b""
    for name in names:
        subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
        builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, day, day)
        entry = bytes(16) + builder.sign(key, None).public_bytes(Encoding.DER)
        lists += keys.X509 + struct.pack("<III", 28 + len(entry), 0, len(entry)) + entry
    return lists


def changed(content, variables):
    return with_variables(content, (read_variables(content) | variables).items())


def store(db, kek):
    """The installed template with these certificates in place of its own."""
    content = Path(INSTALLED).read_bytes()
    own = read_variables(content)
    lists = {keys.DB: signature_lists(*db), keys.KEK: signature_lists(*kek)}
    return changed(content, {name: own[name]._replace(data=one) for name, one in lists.items()})


def install_old_package(monkeypatch, directory):
    """Give the host the certificates of 2011. Return a function that adds a newer template."""
    packaged, local = directory / "packaged.fd", directory / "local.fd"
    packaged.write_bytes(store(OF_2011, ["KEK 2011"]))
    monkeypatch.setattr(installation, "SECURE_BOOT_FILES", ((CODE, str(packaged)),))
    monkeypatch.setattr(templates, "LOCAL_TEMPLATE", str(local))
    return lambda content=None: local.write_bytes(content or store(OF_2023, [KEK_2023]))
