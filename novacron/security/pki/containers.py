"""Converts the files in which CAs issue certificates to PEM: DER, PKCS #7 and PKCS #12."""

from __future__ import annotations

import base64
import binascii
import contextlib
import re
import warnings
from collections.abc import Callable, Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import pkcs7, pkcs12

from novacron.parsing import pem
from novacron.parsing.text import as_utf8
from novacron.security.pki.inspection import X509_ERRORS, as_pem

# A Windows CA labels PKCS #7 as CERTIFICATE.
_BLOCK: Final = re.compile(
    rb"-----BEGIN (PKCS7|PKCS #7 SIGNED DATA|CMS|CERTIFICATE)-----([^-]*)-----END \1-----"
)
_SEQUENCE: Final = rb"\x30(?:[\x00-\x80]|\x81.|\x82..|\x83...)"
_PKCS7_OID: Final = rb"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07"
_PKCS7: Final = re.compile(_SEQUENCE + _PKCS7_OID + rb"\x02", re.DOTALL)
_PKCS12: Final = re.compile(_SEQUENCE + rb"\x02\x01\x03" + _SEQUENCE + _PKCS7_OID, re.DOTALL)


class ContainerError(Exception):
    """A file of a known format that cannot be converted. It never quotes the file."""

    def __init__(self, why: str, remedy: str) -> None:
        super().__init__(why)
        self.why, self.remedy = why, remedy


def to_pem(data: bytes) -> bytes:
    """Return the certificates and the key in *data* as PEM. Other data is only tidied.

    Raises ContainerError.
    """
    if _PKCS12.match(data):
        return _from_pkcs12(data)
    if _PKCS7.match(data):
        return _from_pkcs7(data)
    for convert in _FROM_DER:
        with contextlib.suppress(*X509_ERRORS):
            return convert(data)
    text = pem.tidy(as_utf8(data).decode(errors="replace")).encode()
    return _BLOCK.sub(_unpack_block, text)


def _unpack_block(block: re.Match[bytes]) -> bytes:
    try:
        der = base64.b64decode(block[2])
    except binascii.Error:
        der = b""
    return _from_pkcs7(der) if block[1] != b"CERTIFICATE" or _PKCS7.match(der) else block[0]


def _from_pkcs7(der: bytes) -> bytes:
    try:
        # Windows does not sort the certificates as DER demands, of which the library warns.
        with warnings.catch_warnings(action="ignore"):
            return _chain_as_pem(pkcs7.load_der_pkcs7_certificates(der))
    except X509_ERRORS as exc:
        raise ContainerError(
            "the PKCS #7 file (.p7b) is damaged, or has no certificate",
            "download the certificate chain again from its issuer",
        ) from exc


def _from_pkcs12(der: bytes) -> bytes:
    for password in (None, b""):
        with contextlib.suppress(*X509_ERRORS), warnings.catch_warnings(action="ignore"):
            key, own, others = pkcs12.load_key_and_certificates(der, password)
            return _chain_as_pem([*filter(None, [own]), *others]) + (
                _key_as_pem(key) if key else b""
            )
    raise ContainerError(
        "the PKCS #12 file (.pfx, .p12) has a password, or is damaged",
        "write a copy without a password: `openssl pkcs12 -in FILE -nodes -out NEW_FILE`",
    )


def _from_der_key(der: bytes) -> bytes:
    try:
        key = serialization.load_der_private_key(der, None, unsafe_skip_rsa_key_validation=True)
    except TypeError:
        raise ContainerError(
            "the private key is encrypted with a passphrase",
            "write a copy without one: `openssl pkey -inform der -in FILE -out NEW_FILE`",
        ) from None
    return _key_as_pem(key)


def _key_as_pem(key: PrivateKeyTypes) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _chain_as_pem(certificates: Sequence[x509.Certificate]) -> bytes:
    """Put each certificate before its issuer, as these formats have no order."""

    def issuers_above(certificate: x509.Certificate) -> int:
        seen = [certificate.subject]
        while certificate.issuer not in seen and certificate.issuer in by_subject:
            certificate = by_subject[certificate.issuer]
            seen.append(certificate.subject)
        return len(seen)

    by_subject = {one.subject: one for one in certificates}
    return b"".join(map(as_pem, sorted(certificates, key=issuers_above, reverse=True)))


_FROM_DER: Final[Sequence[Callable[[bytes], bytes]]] = (
    lambda der: as_pem(x509.load_der_x509_certificate(der)),
    lambda der: x509.load_der_x509_csr(der).public_bytes(serialization.Encoding.PEM),
    _from_der_key,
)
