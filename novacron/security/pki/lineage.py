"""What a renewed certificate says about its predecessors, so that renewal sheds no revocation.

A voter signs its own certificates, and one that was off cannot know that it was revoked. So each
renewal lists, as URI SANs, further serials whose revocation applies to it:

- The *node serial* is derived from the certificate that the node joined with. Revoking a node puts
  it on the CRL for good; joining again gives the node a new one.
- The serials of predecessors that had expired when they were renewed.

Does not import X.509.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cryptography import x509

_NODE_SERIAL_PREFIX: Final = b"node".hex()
_MAX_EXPIRED_SERIALS: Final = 4


def node_serial_for(first_serial: str) -> str:
    """Return the node serial of a node whose first certificate has *first_serial*."""
    return _NODE_SERIAL_PREFIX + hashlib.sha256(first_serial.encode()).hexdigest()[:32]


def is_node_serial(serial: str) -> bool:
    return len(serial) == 40 and serial.startswith(_NODE_SERIAL_PREFIX)


def inherited_serials(certificate: x509.Certificate) -> tuple[str, ...]:
    """Return the certificate's node serial, followed by those of its expired predecessors."""
    from novacron.security.pki.inspection import revoked_with

    return tuple(revoked_with(certificate)) or (node_serial_for(f"{certificate.serial_number:x}"),)


def serials_for_successor(certificate: x509.Certificate, now: float) -> tuple[str, ...]:
    """Return the serials that the renewal of *certificate* must list."""
    node, *expired = inherited_serials(certificate)
    if now >= certificate.not_valid_after_utc.timestamp():
        expired.append(f"{certificate.serial_number:x}")
    return (node, *expired[-_MAX_EXPIRED_SERIALS:])
