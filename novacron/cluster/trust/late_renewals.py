"""Answers a node whose certificate expired while it was off.

Anyone who reaches the peer port can send such a request, and a new certificate for the same node is
all that it can get. See :mod:`novacron.security.pki.late_renewal` for the other side.
"""

from __future__ import annotations

import contextlib
import json
import logging
from typing import TYPE_CHECKING

import trio
from cryptography import x509

from novacron.errors import NovaCronError
from novacron.files import documents
from novacron.network import Network
from novacron.security import Security
from novacron.security.errors import RequestRefusedError
from novacron.security.pki import inspection
from novacron.security.pki.late_renewal import MAX_REQUEST_BYTES, LateRequest, read_request

if TYPE_CHECKING:
    from novacron.cluster.trust.authority_records import CaRecordSync

logger = logging.getLogger("novacron.trust")

_ACTION = "certificate.renew_expired"


async def serve_late_renewal(
    security: Security,
    network: Network,
    records: CaRecordSync | None,
    stream: trio.SocketStream,
    address: str,
) -> None:
    """Read one request from *stream* and answer it. The caller sets a deadline and closes it."""
    with contextlib.suppress(trio.BrokenResourceError):
        line = b""
        while not line.endswith(b"\n") and len(line) < MAX_REQUEST_BYTES:
            if not (more := await stream.receive_some(MAX_REQUEST_BYTES - len(line))):
                break
            line += more
        try:
            response = await _renew(security, network, records, line, address)
        except NovaCronError as exc:
            # Other errors name this node's files.
            refused = isinstance(exc, RequestRefusedError)
            response = {"refused": exc.why if refused else f"it failed with {exc.code}"}
            # Anyone can cause these. The audit log has them, and limits their rate.
            logger.debug("refused to renew an expired certificate for %s: %s", address, exc)
            with contextlib.suppress(NovaCronError):  # it is refused either way
                details = {"reason": exc.code, "why": exc.why}
                await security.audit.append_denied(
                    _ACTION, "anonymous", "certificate", address, details
                )
        await stream.send_all(json.dumps(response).encode() + b"\n")


async def _renew(
    security: Security, network: Network, records: CaRecordSync | None, line: bytes, address: str
) -> dict[str, str]:
    if not security.certificates.holds_authority_key:
        return {"refused": "it does not hold the CA key"}
    message, certificate = await trio.to_thread.run_sync(read_request, line)
    node_id = await trio.to_thread.run_sync(_check_request, security, message, certificate)
    if node_id in network.members.removed:
        raise _refusal("the node was removed from the cluster")
    if records is not None:
        await records.merge()
    issuer = await trio.to_thread.run_sync(security.issuer)
    request, serial = message.request.encode(), f"{certificate.serial_number:x}"
    await trio.to_thread.run_sync(issuer.check_late_renewal, certificate, request)
    # The record sync publishes it; the node does not wait for a quorum, which may need it.
    grant = await trio.to_thread.run_sync(issuer.renew, node_id, serial, request, certificate)
    await security.audit.append(_ACTION, f"node:{node_id}", f"certificate:{serial}", source=address)
    logger.info("renewed the expired certificate of node %s", node_id, extra={"peer": node_id})
    return {
        "certificate": grant.certificate,
        "authority": grant.authority,
        "revocations": security.certificates.revocations.current.pem.decode(),
    }


def _check_request(security: Security, message: LateRequest, certificate: x509.Certificate) -> str:
    """Check the certificate's issuer and both clocks, and return the node's id. Blocks."""
    issuer, now = security.issuer(), security.now()
    node_id = inspection.node_name(certificate)
    if not node_id or not inspection.chains_to_root(
        certificate, issuer.authority.certificates(), (), now
    ):
        raise _refusal("the certificate is not signed by a CA that the cluster still trusts")
    tolerance = issuer.settings.clock_tolerance
    if not now - tolerance <= message.time <= now + tolerance:
        raise _refusal(f"the clocks differ: its time is {documents.format_time(now)}")
    if now < inspection.validity(certificate)[1]:
        raise _refusal("by its clock the certificate has not expired")
    return node_id


def _refusal(why: str) -> RequestRefusedError:
    return RequestRefusedError("renewal refused", why=why)
