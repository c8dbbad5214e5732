"""The trust bundle: the signed list of the authorities that a cluster trusts, from its first rotation on.

It lies in ``pki/ca.pem`` behind the certificates it lists, as a PEM block of its own that TLS
libraries skip: what is trusted and by whose word is replaced in one piece, or not at all. Its number
only grows. It is signed by every key that is trusted before or after it, and taken only where every
root that is trusted so far has signed: from the moment a node trusts the new key as well, a thief
of the old key cannot change what that node trusts.

Reading it needs no X.509, so that boots do not import that.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from novacron.documents import canonical, to_text
from novacron.record import Record
from novacron.security.errors import CertificateError, TrustBundleError

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

BEGUN: Final = "begun"
"""Both authorities are trusted, the old one issues."""
ISSUING: Final = "issuing"
"""Both are trusted, the new one issues."""
SETTLED: Final = "settled"
"""One is trusted."""
STAGES: Final = (BEGUN, ISSUING, SETTLED)

MOST_BYTES: Final = 64 * 1024
"""The largest bundle; one with two roots and a handover has 4 KiB."""
MOST_FORMER: Final = 32
_BEGIN: Final = b"-----BEGIN NOVACRON ROOTS-----\n"
_END: Final = b"-----END NOVACRON ROOTS-----\n"
_MEANING: Final = b"novacron: the authorities that a cluster trusts\0"
"""Before what is signed, so that the signature means nothing else anywhere."""


class TrustBundle(Record):
    number: int
    stage: str
    made: float
    """Seconds since the epoch."""
    cluster: str
    """Hash of the key of the cluster's first authority, which names the cluster for good: what is
    marked with it (databases, keys in a shared cache) stays the cluster's."""
    roots: tuple[str, ...]
    """Certificates as PEM, the one that issues first."""
    handover: str = ""
    """The present authority's key in a certificate by the one before it (PEM), which nodes show
    together with their own: one that has not heard of the new authority yet trusts it through this."""
    handover_ends: float = 0.0
    former: tuple[str, ...] = ()
    """Hashes of the keys that were trusted once, oldest first."""
    signatures: Mapping[str, str] = {}
    """Base64, by the hash of the key that made it (ECDSA, SHA-256)."""

    def forgotten(self) -> frozenset[str]:
        """The keys that are trusted no more, as the ledger has them: the first one is unnamed there."""
        return frozenset((*self.former, *([""] if self.cluster in self.former else [])))

    def chain(self, now: float) -> str:
        """The handover that follows a newly issued certificate, as PEM, as long as it is valid."""
        return self.handover if now < self.handover_ends else ""

    def signed_text(self) -> bytes:
        body = self._asdict()
        del body["signatures"]
        return _MEANING + canonical(body)

    def signed(self, keys: Mapping[str, EllipticCurvePrivateKey]) -> TrustBundle:
        """A copy with a signature by each of *keys* (by hash)."""
        from novacron.security.pki.inspection import sign

        text = self.signed_text()
        made = {hash: base64.b64encode(sign(key, text)).decode() for hash, key in keys.items()}
        return self._replace(signatures=made)

    def block(self) -> bytes:
        """The PEM block that peers exchange."""
        return _BEGIN + base64.encodebytes(canonical(self._asdict())) + _END

    def pem(self) -> bytes:
        """The content of ``pki/ca.pem``."""
        return "".join(self.roots).encode() + self.block()


def read(data: bytes, where: str = "the list of authorities") -> TrustBundle | None:
    """The bundle in *data*, which is as trustworthy as where it comes from; None where there is
    none.

    Raises:
      TrustBundleError: it is damaged.
    """
    if b"NOVACRON ROOTS" not in data:
        return None
    text, end, _ = data.partition(_BEGIN)[2].partition(_END)
    if not end:
        raise _refused(where, "it was cut off")
    try:
        body = json.loads(base64.b64decode(text.replace(b"\n", b""), validate=True))
        return _from_document(body)
    except (ValueError, TypeError, KeyError, RecursionError):
        # Raised anew: the decoder's exception holds the whole bundle.
        pass
    raise _refused(where, "it is damaged")


def _from_document(body: Any) -> TrustBundle:
    if type(body) is not dict or body.keys() != set(TrustBundle._fields):
        raise ValueError
    # Strictly: what is signed is these bytes, and not what can be made of them.
    if not (
        type(body["roots"]) is type(body["former"]) is list and type(body["signatures"]) is dict
    ):
        raise ValueError
    found = TrustBundle(**{**body, "roots": tuple(body["roots"]), "former": tuple(body["former"])})
    texts = (found.cluster, found.handover, *found.roots, *found.former, *found.signatures)
    numbers = (found.made, found.handover_ends)
    if (
        type(found.number) is not int
        or not 0 < found.number < 2**63
        or found.stage not in STAGES
        or not all(type(text) is str for text in (*texts, *found.signatures.values()))
        or not all(type(number) in (int, float) for number in numbers)
        or len(found.roots) != (1 if found.stage == SETTLED else 2)
        or len(found.former) > MOST_FORMER
        or len(found.signatures) > 4
    ):
        raise ValueError
    return found


def check(data: bytes, trusted: Sequence[x509.Certificate], now: float) -> TrustBundle:
    """The bundle in *data*, once it is certain that every authority in *trusted* stands by it.

    Raises:
      TrustBundleError: it is damaged, somebody has not signed, or it lists what is no authority.
    """
    where = "a list of the cluster's authorities"
    if len(data) > MOST_BYTES:
        raise _refused(where, "it is too large")
    found = read(data, where)
    if found is None:
        raise _refused(where, "there is none in what was sent")
    from novacron.security.pki.inspection import key_hash

    for root in trusted:
        hash = key_hash(root.public_key())
        if not _signed_by(found, hash, root):
            raise _refused(
                where, f"the authority {hash[:16]}…, which this node trusts, has not signed"
            )
    _check_listed(found, now, lambda why: _refused(where, why))
    return found


def _signed_by(found: TrustBundle, hash: str, root: x509.Certificate) -> bool:
    from novacron.security.pki.inspection import has_signed

    try:
        signature = base64.b64decode(found.signatures[hash], validate=True)
        return has_signed(root, found.signed_text(), signature)
    except (KeyError, ValueError):
        return False


def _check_listed(
    found: TrustBundle, now: float, refused: Callable[[str], TrustBundleError]
) -> None:
    from novacron.security.pki import inspection

    texts = (*found.roots, found.handover) if found.handover else found.roots
    try:
        listed = [inspection.load_certificates(pem.encode(), "it") for pem in texts]
    except CertificateError as exc:
        raise refused("a certificate in it is damaged") from exc
    roots = listed[: len(found.roots)]
    for each in listed:
        # Several in one entry would be trusted by TLS and missing from everything that counts them.
        if len(each) != 1 or not inspection.is_authority(each[0]):
            raise refused("what it lists is no authority")
    names = {inspection.key_hash(root.public_key()) for (root,) in roots}
    if len(names) != len(roots):
        raise refused("it lists an authority twice")
    for (root,) in roots:
        if not inspection.issued_by(root, [root], (), now):
            raise refused(
                "an authority in it is not valid now (by this machine's clock it is "
                f"{to_text(now)}), or has not signed its own certificate"
            )


def _refused(where: str, why: str) -> TrustBundleError:
    return TrustBundleError(
        f"refusing {where}",
        why=why,
        remedy="if it came from a peer, look at that node; if it is the file pki/ca.pem, restore it "
        "from a backup or join again",
    )


def own_chain(bundle: TrustBundle | None, now: float) -> bytes:
    """The certificates (PEM) that the authority's node shows behind its own; mostly none.

    While two authorities are trusted the old one is among them: a join token from before names it,
    and leads over the handover to the new one.
    """
    if bundle is None or not (chain := bundle.chain(now)):
        return b""
    return (chain + bundle.roots[1] if bundle.stage == ISSUING else chain).encode()
