"""The trust messages that peers exchange, as msgpack maps.

``trust.state``      the sender's CRL and bundle numbers; sent on connecting and on change
``trust.crl``        the CRL as PEM; empty if there is none
``trust.authority``  the CA certificate as PEM
``trust.sign``       a certificate renewal request, which a peer may forward to a CA key holder
``trust.roots``      the trust bundle; empty if there is none
``trust.report``     confirms that a node installed a bundle; may be forwarded too
``trust.holder``     which CA keys a node holds, and whether it would send them to the requester
``trust.key``        the CA keys, for a voter
``trust.issued``     ledger entries of a non-voting first node, for a voter to publish
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from novacron.cluster.errors import TrustMessageError
from novacron.protocol.codes import ViolationError
from novacron.protocol.frames import decode_payload, encode_payload
from novacron.record import Record

STATE: Final = "trust.state"
REVOKED: Final = "trust.crl"
AUTHORITY: Final = "trust.authority"
SIGN: Final = "trust.sign"
ROOTS: Final = "trust.roots"
REPORT: Final = "trust.report"
HOLDER: Final = "trust.holder"
KEY: Final = "trust.key"
ISSUED: Final = "trust.issued"

_SIGN_CONTEXT: Final = b"novacron: renew my certificate with this request\0"
"""Domain separation prefix for the signature."""
_REPORT_CONTEXT: Final = b"novacron: I trust the authorities of the list with this number\0"


Signature = bytes


class State(Record):
    number: int
    """The CRL number; 0 if there is none."""
    issues: bool
    """Whether the node holds the CA key."""
    authority_ends: int
    """Expiry of the CA certificate in Unix time; later means newer."""
    roots: int
    """The trust bundle number; 0 if there is none."""
    issuer: str
    """Hash of the CA key that issued the node's current certificate."""


class Sign(Record):
    request: bytes
    """PEM."""
    certificate: bytes
    """The requester's current certificate (DER)."""
    proof: Signature
    """Signature of the request (ECDSA, SHA-256), so that any peer may forward it."""
    passed_on: bool

    def signed_text(self) -> bytes:
        """Return the bytes that the renewal request's signature covers."""
        return _SIGN_CONTEXT + self.request


class Signed(Record):
    certificate: bytes
    """PEM, followed by the handover certificate after a recent CA rotation."""
    left_out: list[str]


class Report(Record):
    number: int
    certificate: bytes
    """The node's current certificate (DER)."""
    proof: Signature
    """Signature of the number by that certificate's key (ECDSA, SHA-256)."""
    passed_on: bool

    def signed_text(self) -> bytes:
        """Return the bytes that the rotation report's signature covers."""
        return _REPORT_CONTEXT + self.number.to_bytes(8, "big")


class Holder(Record):
    keys: list[str]
    """Hashes of the CA keys that the node has."""
    in_hsm: bool
    """Whether an HSM protects the keys, so that they are not copied."""
    would_release: bool
    """Whether the node would send them to the requester now."""


class Keys(Record):
    keys: list[bytes]
    """Private keys as DER."""


class IssuedRecord(Record):
    entry: bytes
    """One entry of the ledger, as JSON."""
    proof: Signature
    """The CA key's signature."""

    def signed_text(self) -> bytes:
        """Return the bytes that the ledger entry's signature covers."""
        return b"novacron: this certificate was issued\0" + self.entry


M = TypeVar("M", State, Sign, Signed, Report, Holder, Keys, IssuedRecord)

_FIELD_VALIDATORS: Final[dict[str, Callable[[Any], bool]]] = {
    "bool": lambda value: type(value) is bool,
    "int": lambda value: type(value) is int and 0 <= value < 2**63,
    "str": lambda value: type(value) is str and len(value) <= 64,
    "bytes": lambda value: type(value) is bytes and 0 < len(value) <= 16 * 1024,
    "Signature": lambda value: type(value) is bytes and 0 < len(value) <= 512,
    "list[bytes]": lambda value: (
        type(value) is list and len(value) <= 2 and all(type(key) is bytes for key in value)
    ),
    "list[str]": lambda value: (
        type(value) is list and len(value) <= 64 and all(type(name) is str for name in value)
    ),
}
"""Type and limits of a field, by its annotation."""


def encode_trust_message(message: Record) -> bytes:
    return encode_payload(message._asdict())


def unpack(kind: type[M], body: bytes) -> M:
    """Decode and validate a trust message, ignoring unknown fields. Raises TrustMessageError."""
    what = "a peer sent an invalid trust message"
    try:
        value = decode_payload(body)
    except ViolationError as exc:
        raise TrustMessageError(what, why=str(exc)) from exc
    for name, annotation in kind.__annotations__.items():
        if type(value) is not dict or not _FIELD_VALIDATORS[annotation](value.get(name)):
            raise TrustMessageError(what, why=f"field {name} is missing or invalid")
    return kind._read(value)
