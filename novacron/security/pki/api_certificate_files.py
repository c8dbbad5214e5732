"""Reads and verifies the operator's certificate for the API, and builds its TLS context. Blocks.

The chain is not verified against any CA: only the clients know whom they trust.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import ssl
import stat
import time
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from novacron.durable import dangling_link
from novacron.record import Record
from novacron.security.errors import CertificateError
from novacron.security.pki import containers, inspection
from novacron.security.pki.certificates import new_tls_context
from novacron.security.pki.material import Material
from novacron.system.system_calls import memfd_create

_CHAIN_SETTING = "api.certificate"
_KEY_SETTING = "api.certificate_key"
_MAX_FILE_BYTES = 1024 * 1024
_BLOCK = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----.*?-----END \1-----", re.DOTALL)
_HIDDEN_BY_THE_UNIT = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")
"""By ProtectHome= and PrivateTmp= of novacron.service."""
_COPY = "copy the file to /etc/novacron/, with the group novacron and mode 0640"


class LoadedCertificate(Record):
    """A verified chain, and a context that serves it. Times are seconds since the epoch."""

    digest: str  # Of both files.
    chain: Sequence[x509.Certificate]
    names: tuple[str, ...]  # DNS names in lower case; they may be wildcards.
    not_before: float
    not_after: float
    context: ssl.SSLContext


def load(
    path: Path, key_path: Path, now: float, previous: LoadedCertificate | None
) -> LoadedCertificate:
    """Return the certificate in the files, which is *previous* if they are unchanged.

    Raises CertificateError. Its text stays the same while the files do, so it is logged only once.
    """
    data, key_data = _read_file(path, _CHAIN_SETTING), _read_file(key_path, _KEY_SETTING)
    digest = hashlib.sha256(data + b"\0" + key_data).hexdigest()
    if previous is not None and previous.digest == digest:
        return previous
    chain = _parse_chain(data, path)
    key = _parse_key(key_data, key_path)
    try:
        _check_key_matches(chain, key, path, key_path)
        _check_dates(chain[0], path, now)
        names = _server_names(chain[0], path)
    except inspection.X509_ERRORS as exc:
        raise _damaged_chain_error(path) from exc
    if previous is not None:
        _check_intermediates_kept(chain, previous.chain, path)
    context = _build_context(chain, key, path)
    return LoadedCertificate(digest, chain, names, *inspection.validity(chain[0]), context)


def trust_cluster(context: ssl.SSLContext, material: Material) -> tuple[str, ...]:
    """Let *context* accept nodes' client certificates; return the names in this node's own."""
    ca_data, data = material.trusted
    roots = inspection.load_certificates(ca_data, str(material.authority))
    context.load_verify_locations(cadata=b"".join(map(inspection.as_pem, roots)).decode())
    own = inspection.load_certificates(data, str(material.certificate))[0]
    # The command line accepts the common name of a certificate that has no DNS name.
    common = own.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return _dns_names(own) or tuple(str(one.value).lower() for one in common)


def format_date(epoch: float) -> str:
    """Format seconds since the epoch as a date and time in UTC, to the minute."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(epoch))


def _read_file(path: Path, setting: str) -> bytes:
    try:
        # Without O_NONBLOCK, opening a FIFO would wait forever.
        with open(
            path, "rb", opener=lambda name, mode: os.open(name, mode | os.O_NONBLOCK)
        ) as file:
            found = os.fstat(file.fileno())
            if stat.S_ISREG(found.st_mode) and found.st_size <= _MAX_FILE_BYTES:
                return containers.to_pem(file.read())
    except containers.ContainerError as exc:
        remedy = exc.remedy.replace("-in FILE", f"-in {path}")
        raise CertificateError(
            f"cannot use {path}", why=exc.why, remedy=remedy, key=setting
        ) from exc
    except OSError as exc:
        raise _unreadable_error(path, setting, exc) from exc
    raise CertificateError(
        f"cannot read {path}",
        why="it is not a regular file of at most 1 MiB",
        remedy="name a PEM file, such as certbot's fullchain.pem or privkey.pem",
        key=setting,
    )


def _unreadable_error(path: Path, setting: str, exc: OSError) -> CertificateError:
    why, remedy = dangling_link(path) or exc.strerror or type(exc).__name__, "correct the path"
    if isinstance(exc, PermissionError):
        why += f" for the node's user (uid {os.geteuid()})"
        remedy = f"{_COPY}, or let that user read it and enter every directory on its path, also behind symbolic links"
    real = Path(os.path.realpath(path))
    # systemd sets the variable for a unit with StateDirectory=, which novacron.service has.
    if "STATE_DIRECTORY" in os.environ and not isinstance(exc, IsADirectoryError):
        for directory in filter(real.is_relative_to, _HIDDEN_BY_THE_UNIT):
            why += f"; the sandbox of novacron.service hides {directory} from the node"
            remedy = _COPY
    return CertificateError(f"cannot read {path}", why=why, remedy=remedy, key=setting)


def _pem_blocks(data: bytes, path: Path, setting: str, ending: bytes) -> list[bytes]:
    """Return the PEM blocks whose label has *ending*, or raise unless the file is complete."""
    # The library would skip a last block that is cut off, and with it an intermediate certificate.
    rest = _BLOCK.sub(b"", data).strip()
    is_binary = b"\x02" in rest  # DER's tag of an integer. Its signature may end with a dash.
    if not data.strip() or b"-----" in rest or (rest.endswith(b"-") and not is_binary):
        raise CertificateError(
            f"cannot use {path}",
            why="the file is empty or incomplete",
            remedy="copy the whole file again, unless a renewal is still writing it",
            key=setting,
        )
    blocks = list(_BLOCK.finditer(data))
    if not blocks:
        raise CertificateError(
            f"cannot use {path}",
            why="the file is damaged, or not in the format PEM, DER, PKCS #7 or PKCS #12",
            remedy="copy the file again from its issuer, in one of these formats",
            key=setting,
        )
    return [block[0] for block in blocks if block[1].endswith(ending)]


def _parse_chain(data: bytes, path: Path) -> list[x509.Certificate]:
    blocks = _pem_blocks(data, path, _CHAIN_SETTING, b"CERTIFICATE")
    if not blocks:
        raise CertificateError(
            f"cannot use {path}",
            why="the file has a private key but no certificate, so the two files may be swapped"
            if b"PRIVATE KEY-----" in data
            else f"the file has no certificate, but {_describe_contents(data)}",
            remedy="set api.certificate to the chain (fullchain.pem), and api.certificate_key to the key (privkey.pem)",
            key=_CHAIN_SETTING,
        )
    try:
        return inspection.load_certificates(b"\n".join(blocks), str(path))
    except CertificateError as exc:
        raise _damaged_chain_error(path) from exc


def _describe_contents(data: bytes) -> str:
    """Name the first PEM block of *data*, which has one."""
    label = _BLOCK.findall(data)[0].decode()
    if label.endswith("REQUEST"):
        return "a certificate signing request (CSR), which is what a CA needs to issue one"
    return {"CERTIFICATE": "a certificate", "PUBLIC KEY": "a public key"}.get(
        label, f"a PEM block {label}"
    )


def _damaged_chain_error(path: Path) -> CertificateError:
    return CertificateError(
        f"cannot use {path}",
        why="a certificate in the file is damaged",
        remedy="copy the file again from its issuer",
        key=_CHAIN_SETTING,
    )


def _parse_key(data: bytes, path: Path) -> PrivateKeyTypes:
    blocks = _pem_blocks(data, path, _KEY_SETTING, b"PRIVATE KEY")
    if not blocks:
        raise CertificateError(
            f"cannot use {path}",
            why=f"the file has no private key, but {_describe_contents(data)}",
            remedy="set api.certificate_key to the key's file (privkey.pem)",
            key=_KEY_SETTING,
        )
    try:
        # Validating an RSA key takes up to a second; the trial handshake finds a damaged one too.
        return serialization.load_pem_private_key(
            blocks[0], None, unsafe_skip_rsa_key_validation=True
        )
    except TypeError:
        why = "the private key is encrypted with a passphrase"
        remedy = f"write a copy without one: `openssl pkey -in {path} -out NEW_FILE`"
    except inspection.X509_ERRORS:
        why, remedy = "the private key is damaged or of an unknown type", "copy the file again"
    # Raised here, not above: the library's exception could quote the key.
    raise CertificateError(f"cannot use {path}", why=why, remedy=remedy, key=_KEY_SETTING)


def _check_key_matches(
    chain: Sequence[x509.Certificate], key: PrivateKeyTypes, path: Path, key_path: Path
) -> None:
    hashes = [inspection.key_hash(one.public_key()) for one in chain]
    own = inspection.key_hash(key.public_key())
    if own not in hashes:
        raise CertificateError(
            f"cannot use {path}",
            why=f"the private key in {key_path} does not match the certificate",
            remedy="use the key that the certificate was requested with; a renewal must replace both files",
            key=_KEY_SETTING,
        )
    if own != hashes[0]:
        raise CertificateError(
            f"cannot use {path}",
            why="the certificates are in the wrong order",
            remedy="put the server's certificate first, and then the intermediate certificates",
            key=_CHAIN_SETTING,
        )


def _check_dates(certificate: x509.Certificate, path: Path, now: float) -> None:
    not_before, not_after = inspection.validity(certificate)
    if now < not_before:
        raise CertificateError(
            f"cannot use {path}",
            why=f"the certificate is not valid before {format_date(not_before)}",
            remedy="check the host's clock (timedatectl); the node loads the certificate once it is valid",
            key=_CHAIN_SETTING,
        )
    if now >= not_after:
        raise CertificateError(
            f"cannot use {path}",
            why=f"the certificate expired at {format_date(not_after)}",
            remedy="renew the certificate, or set the clock (timedatectl) if it is wrong",
            key=_CHAIN_SETTING,
        )


def _dns_names(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return ()
    return tuple(name.lower() for name in found.value.get_values_for_type(x509.DNSName))


def _server_names(certificate: x509.Certificate, path: Path) -> tuple[str, ...]:
    """Return the DNS names that the certificate can be served for; raise if there are none."""
    with contextlib.suppress(x509.ExtensionNotFound):
        usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        if x509.oid.ExtendedKeyUsageOID.SERVER_AUTH not in usages:
            raise CertificateError(
                f"cannot use {path}",
                why="the certificate lacks the extended key usage serverAuth",
                remedy="request a certificate for a web server",
                key=_CHAIN_SETTING,
            )
    if names := _dns_names(certificate):
        return names
    raise CertificateError(
        f"cannot use {path}",
        why="the certificate has no DNS name as a subject alternative name (SAN), and IP addresses always get the cluster's certificate",
        remedy="request a certificate for the DNS name under which people open the page",
        key=_CHAIN_SETTING,
    )


def _check_intermediates_kept(
    chain: Sequence[x509.Certificate], previous: Sequence[x509.Certificate], path: Path
) -> None:
    """Refuse a renewal that ends after its first certificate, which otherwise looks complete."""
    needed = [one for one in previous[1:] if one.subject == chain[0].issuer != one.issuer]
    if needed and len(chain) == 1:
        raise CertificateError(
            f"cannot use {path}",
            why="the file lacks the intermediate certificate that the previous one had",
            remedy="use the whole chain (fullchain.pem, not cert.pem)",
            key=_CHAIN_SETTING,
        )


def _build_context(
    chain: Sequence[x509.Certificate], key: PrivateKeyTypes, path: Path
) -> ssl.SSLContext:
    context = new_tls_context("api")
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    encoding, layout = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    try:
        # OpenSSL reads only files. This one has what was verified, whatever a renewal does now.
        with open(memfd_create("novacron-api-certificate"), "wb") as file:
            file.writelines(map(inspection.as_pem, chain))
            file.write(key.private_bytes(encoding, layout, serialization.NoEncryption()))
            file.flush()
            context.load_cert_chain(f"/proc/self/fd/{file.fileno()}")
        _try_handshake(context)
    except (OSError, ValueError) as exc:
        reason = str(getattr(exc, "reason", None) or exc).lower().replace("_", " ")
        raise CertificateError(
            f"cannot use {path}",
            why=f"TLS 1.3 does not work with this certificate and key ({reason})",
            remedy="request a certificate for a new key: RSA with at least 2048 bits, or ECDSA with P-256 or P-384",
            key=_CHAIN_SETTING,
        ) from exc
    return context


def _try_handshake(context: ssl.SSLContext) -> None:
    """Raise SSLError unless a client accepts the server's signature. OpenSSL loads more keys."""
    anyone = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    anyone.check_hostname, anyone.verify_mode = False, ssl.CERT_NONE
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = anyone.wrap_bio(to_client, to_server)
    server = context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 2:  # The server may ask for a second ClientHello.
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
