"""The messages about trust that peers exchange on their session, as msgpack maps.

``trust.state``      what each of the two knows; asked when a session begins and when that has changed
``trust.crl``        the list of revoked certificates, as PEM; empty where there is none
``trust.authority``  the authority's certificate, as PEM
``trust.sign``       a request for a new certificate, which a peer may pass on to the authority's node
``trust.roots``      the trust bundle; empty where there is none
``trust.report``     that a node has taken that bundle, which a peer may pass on as well
``trust.holder``     which CA keys a node has, and whether it would give them to the asker
``trust.key``        the CA keys, for a voter
``trust.issued``     ledger entries of a first node that does not vote, for a voter to publish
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

_PROOF: Final = b"novacron: renew my certificate with this request\0"
"""Before what is signed, so that the signature means nothing else anywhere."""
_REPORTED: Final = b"novacron: I trust the authorities of the list with this number\0"


Signature = bytes


class State(Record):
    number: int
    """Number of the list of revoked certificates; 0 for none."""
    issues: bool
    """Whether this node holds the authority's key."""
    authority_ends: int
    """When the authority's certificate ends, in seconds since the epoch: the later is the newer."""
    roots: int
    """Number of the bundle that lists which authorities are trusted; 0 for none."""
    issuer: str
    """Hash of the key that has issued the node's present certificate."""


class Sign(Record):
    request: bytes
    """PEM."""
    certificate: bytes
    """DER; the asker's present one."""
    proof: Signature
    """Its key's signature (ECDSA, SHA-256) of the request: so it does not matter who passes it on."""
    passed_on: bool

    def signed_text(self) -> bytes:
        return _PROOF + self.request


class Signed(Record):
    certificate: bytes
    """PEM; behind it the handover, where the authority's key was replaced lately."""
    left_out: list[str]


class Report(Record):
    number: int
    certificate: bytes
    """DER; the node's present one."""
    proof: Signature
    """Its key's signature (ECDSA, SHA-256) of the number."""
    passed_on: bool

    def signed_text(self) -> bytes:
        return _REPORTED + self.number.to_bytes(8, "big")


class Holder(Record):
    keys: list[str]
    """Hashes of the CA keys that the node has."""
    in_hsm: bool
    """Whether a hardware module protects them, so that they are not copied."""
    would_release: bool
    """Whether it would give them to the asker now."""


class Keys(Record):
    keys: list[bytes]
    """Private keys as DER."""


class IssuedRecord(Record):
    entry: bytes
    """One entry of the ledger, as JSON."""
    proof: Signature
    """The CA key's signature."""

    def signed_text(self) -> bytes:
        return b"novacron: this certificate was issued\0" + self.entry


M = TypeVar("M", State, Sign, Signed, Report, Holder, Keys, IssuedRecord)

_FITS: Final[dict[str, Callable[[Any], bool]]] = {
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


def pack(message: Record) -> bytes:
    return encode_payload(message._asdict())


def unpack(kind: type[M], body: bytes) -> M:
    """The message in *body*; fields of a newer release are ignored. Raises TrustMessageError."""
    what = "a peer sent a bad message about trust"
    try:
        value = decode_payload(body)
    except ViolationError as exc:
        raise TrustMessageError(what, why=str(exc)) from exc
    for name, annotation in kind.__annotations__.items():
        if type(value) is not dict or not _FITS[annotation](value.get(name)):
            raise TrustMessageError(what, why=f"its field {name} is missing or wrong")
    return kind._read(value)
