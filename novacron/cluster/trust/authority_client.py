"""The client that sends a join request to a CA key holder over one TLS connection.

Only the CA fingerprint in the token is trusted. The client connects without TLS verification,
verifies the server's chain itself, and only then sends the CSR and the token on that connection.
"""

from __future__ import annotations

import contextlib
import hmac
import http.client
import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, cast

from cryptography import x509

from novacron.cluster.errors import (
    AuthorityUnreachableError,
    JoinRefusedError,
    JoinResponseError,
    WrongAuthorityError,
    WrongEndpointError,
)
from novacron.egress import outbound, proxies
from novacron.errors import NovaCronError
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing.address import join_address
from novacron.security.errors import CertificateError, ClockSetBackError
from novacron.security.pki import inspection
from novacron.security.pki.join_tokens import JoinTokenText

CONNECT_TIMEOUT_SECONDS: Final = 10.0
"""Applies separately to the TCP connection and the TLS handshake."""
RESPONSE_TIMEOUT_SECONDS: Final = hang_timeout(35.0)
"""Slightly more than the server's ``api.request_timeout``."""
TOTAL_TIMEOUT_SECONDS: Final = hang_timeout(60.0)
"""Overall limit after connecting; the other timeouts restart with every byte received."""
MAX_RESPONSE_BYTES: Final = 2 * 1024 * 1024
"""A certificate is 2 KiB; the CRL can reach 650 KiB as PEM."""
_ALPN: Final = "http/1.1"
_WRONG_CA_REMEDY: Final = "compare the end of the token with the output of `novacron pki show` on that node; if the CA key was replaced since, create a new token; if they match, a proxy or gateway is intercepting TLS: connect to the node directly"


def request_join(
    host: str,
    port: int,
    token: JoinTokenText,
    request: bytes,
    *,
    now: Callable[[], float],
    confirm: Callable[[Sequence[x509.Certificate]], None] = lambda presented: None,
    path_prefix: str = "",
) -> tuple[dict[str, Any], x509.Certificate]:
    """Send a join token and CSR (PEM); return the response and the CA certificate. Blocks.

    *confirm* is called with the verified chain before anything is sent, and may raise to abort.

    Raises:
      AuthorityUnreachableError: no response; a retry may succeed.
      WrongEndpointError: another service listens on the port.
      WrongAuthorityError: the server's CA does not match the token; nothing was sent.
      ClockSetBackError, CertificateError: its certificate is not valid by this host's clock.
      JoinRefusedError: the server rejected the request.
      JoinResponseError: the response is invalid.
    """
    address = join_address(host, port)
    with (
        _connect_to_ca_node(host, port, address) as connection,
        _abort_after_total_timeout(connection, address),
    ):
        tls = _start_unverified_tls(connection, address)
        with tls:
            presented = _peer_chain(tls)
            authority = check_presented(presented, token.authority, address, now())
            if tls.selected_alpn_protocol() != _ALPN:
                raise WrongEndpointError(
                    f"cannot join through {address}",
                    why="the node is correct, but the port is not its REST API; it may be the peer port (network.port)",
                    remedy="specify the REST API port, 7400 by default (api.port on that node)",
                    key="api.port",
                )
            confirm([inspection.load_der(der) for der in presented])
            return _post_join_request(tls, address, path_prefix, token, request), authority


def _connect_to_ca_node(host: str, port: int, address: str) -> socket.socket:
    try:
        return socket.create_connection((host, port), CONNECT_TIMEOUT_SECONDS)
    except (OSError, UnicodeError) as exc:
        why, key = outbound.describe_error(exc, host, CONNECT_TIMEOUT_SECONDS), ""
        if isinstance(exc, TimeoutError):
            why = f"connection timed out after {CONNECT_TIMEOUT_SECONDS:g} s"
            remedy = "check the address and any firewall between the two hosts"
        elif isinstance(exc, socket.gaierror | UnicodeError):
            remedy = "check the host name, and this host's DNS settings"
        else:
            key = "api.listen_address"
            remedy = "check the address, that the node is running, and that its api.listen_address is reachable from this host (the default is loopback)"
        if variable := proxies.unused_variable("https", host):
            why += f"; the proxy in {variable} was not used, because nodes connect directly"
        raise AuthorityUnreachableError(
            f"cannot reach {address}", why=why, remedy=remedy, key=key
        ) from exc


@contextlib.contextmanager
def _abort_after_total_timeout(connection: socket.socket, address: str) -> Iterator[None]:
    late = threading.Event()
    # Duplicate the socket: TLS takes ownership of the original.
    ending = connection.dup()

    def abort_connection() -> None:
        late.set()
        with contextlib.suppress(OSError):
            ending.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(TOTAL_TIMEOUT_SECONDS, abort_connection)
    timer.daemon = True
    timer.start()
    try:
        yield
    except NovaCronError as exc:
        if not late.is_set():
            raise
        raise AuthorityUnreachableError(
            f"the join request to {address} timed out",
            why=f"the server kept sending data but did not finish within {TOTAL_TIMEOUT_SECONDS:g} s",
            remedy="check that nothing intercepts traffic between the two hosts, then retry",
        ) from exc
    finally:
        timer.cancel()
        timer.join()
        ending.close()


def _start_unverified_tls(connection: socket.socket, address: str) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    # check_presented verifies instead: the ssl module cannot pin a fingerprint.
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols([_ALPN])
    try:
        return context.wrap_socket(connection)
    except TimeoutError as exc:
        raise AuthorityUnreachableError(
            f"TLS handshake with {address} failed",
            why=f"timed out after {CONNECT_TIMEOUT_SECONDS:g} s",
            remedy="check the log of that node",
        ) from exc
    except ssl.SSLError as exc:
        not_tls = exc.reason in (
            "WRONG_VERSION_NUMBER",
            "RECORD_LAYER_FAILURE",
            "PACKET_LENGTH_TOO_LONG",
            "HTTP_REQUEST",
        )
        raise WrongEndpointError(
            f"TLS handshake with {address} failed",
            why="the server does not use TLS, which joining requires"
            if not_tls
            else (exc.reason or str(exc)).lower().replace("_", " "),
            remedy="check the port; on the CA node, set api.tls to on (or api.listen_address to a non-loopback address) and restart it",
            key="api.tls",
        ) from exc
    except OSError as exc:
        raise WrongEndpointError(
            f"TLS handshake with {address} failed",
            why=f"the server closed the connection ({exc.strerror or type(exc).__name__})",
            remedy="specify the REST API port of the CA node (api.port), and check that its api.tls is on",
            key="api.tls",
        ) from exc


def _peer_chain(tls: ssl.SSLSocket) -> list[bytes]:
    """Return the server's unverified certificate chain (DER), leaf first."""
    if hasattr(tls, "get_unverified_chain"):  # Python 3.13
        return [bytes(each) for each in tls.get_unverified_chain()]
    # Older versions have only a private equivalent.
    inner: Any = cast(Any, tls)._sslobj
    return [bytes(each.public_bytes(_DER)) for each in inner.get_unverified_chain() or ()]


_DER: Final = 2
"""Python's ``_ssl.ENCODING_DER``: X509_FILETYPE_ASN1 of OpenSSL."""


def check_presented(
    presented: Sequence[bytes], pin: str, address: str, now: float
) -> x509.Certificate:
    """Verify the server's certificate chain against *pin* and return the CA certificate.

    The CA's public key must hash to *pin*, and the CA must have issued the leaf certificate and
    marked it as that of a CA key holder. See :func:`request_join` for the errors.
    """
    try:
        chain = [inspection.load_der(der) for der in presented]
        hashes = [inspection.key_hash(each.public_key()) for each in chain]
    except inspection.X509_ERRORS as exc:
        raise _wrong_ca_error(
            address, "the server sent an invalid certificate", _WRONG_CA_REMEDY
        ) from exc
    matching = [
        each for each, hash in zip(chain, hashes, strict=True) if hmac.compare_digest(hash, pin)
    ]
    if not matching:
        raise _wrong_ca_error(
            address,
            f"CA fingerprint mismatch: the token expects {pin[:16]}…, the server presented {hashes[-1][:16] + '…' if hashes else 'none'}",
            _WRONG_CA_REMEDY,
        )
    # After a CA handover several certificates have that key; use the self-signed one.
    authority = next(
        (each for each in matching if inspection.chains_to_root(each, [each], (), now)), None
    )
    authority, leaf = authority or matching[0], chain[0]
    try:
        for certificate, whose in ((authority, "the CA certificate"), (leaf, address)):
            inspection.check_validity(certificate, whose, "", now)
    except (ClockSetBackError, CertificateError) as exc:
        raise type(exc)(
            f"cannot verify the certificate of {address}",
            why=exc.why,
            remedy="compare the clocks of both hosts (timedatectl); if they are correct, run `novacron certificate renew` on the CA node",
        ) from exc
    # The chain may include a handover certificate for a successor CA.
    handovers = [each for each in chain[1:] if inspection.is_handover(each)]
    if not inspection.is_ca(authority) or not inspection.chains_to_root(
        leaf, [authority], handovers, now
    ):
        raise _wrong_ca_error(
            address,
            "the server's certificate was not issued by the CA that it presents",
            _WRONG_CA_REMEDY,
        )
    if not inspection.is_ca_holder(leaf):
        node = inspection.node_name(leaf)
        raise _wrong_ca_error(
            address,
            f"node {node} is a cluster member but does not hold the CA key",
            "specify a voter, or the node that created the token",
        )
    return authority


def _post_join_request(
    tls: ssl.SSLSocket, address: str, path_prefix: str, token: JoinTokenText, request: bytes
) -> dict[str, Any]:
    tls.settimeout(RESPONSE_TIMEOUT_SECONDS)
    connection = http.client.HTTPConnection(address)
    connection.sock = tls
    try:
        connection.request(
            "POST",
            f"{path_prefix}/api/v1/join",
            json.dumps({"csr": request.decode()}),
            {
                "Authorization": f"Bearer {token.secret}",
                "Content-Type": "application/json",
                "Accept": "application/json",
                "Connection": "close",
            },
        )
        # Otherwise a finalizer closes the response, and would swallow a Ctrl-C meanwhile.
        with connection.getresponse() as response:
            status, body = response.status, response.read(MAX_RESPONSE_BYTES + 1)
    except (OSError, http.client.HTTPException) as exc:
        raise AuthorityUnreachableError(
            f"{address} did not respond to the join request",
            why=(exc.strerror if isinstance(exc, OSError) else "") or type(exc).__name__,
            remedy="run the same command again; retrying is safe even if the request was granted",
        ) from exc
    try:
        found = json.loads(body) if len(body) <= MAX_RESPONSE_BYTES else None
    except (ValueError, RecursionError):
        found = None
    if not isinstance(found, dict):
        raise JoinResponseError(
            f"invalid join response from {address}",
            why=f"status {status}, and the body is not a JSON object",
            remedy="check that both nodes run the same version",
        )
    if status >= 400:
        raise _join_rejection_error(address, status, found)
    return found


def _join_rejection_error(address: str, status: int, problem: dict[str, Any]) -> NovaCronError:
    why = str(problem.get("detail") or problem.get("title") or f"status {status}")
    remedy, key = str(problem.get("remedy") or ""), str(problem.get("key") or "")
    if status == 404:
        return JoinResponseError(
            f"{address} does not support joining",
            why="it runs an older release",
            remedy="upgrade that node",
        )
    if status in (429, 503):
        return AuthorityUnreachableError(
            f"{address} is temporarily unable to admit this node",
            why=why,
            remedy=remedy or "run the same command again in a minute",
            key=key,
        )
    return JoinRefusedError(
        f"{address} rejected the join request",
        why=why,
        remedy=remedy or "check the log of that node",
        key=key,
    )


def _wrong_ca_error(address: str, why: str, remedy: str) -> WrongAuthorityError:
    return WrongAuthorityError(f"refusing to join through {address}", why=why, remedy=remedy)
