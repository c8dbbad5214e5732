"""Relays the local etcd's traffic to members whose new addresses it does not know yet.

etcd changes a member's address through Raft, so it needs a quorum to learn where the quorum is.
``--force-new-cluster`` would discard the entries that a member does not yet know to be committed,
perhaps acknowledged writes. Instead, etcd gets this relay as its HTTPS proxy.

etcd expects a certificate for the old address. The relay issues one from a throw-away CA that only
the local etcd trusts, and presents the node's own certificate to the member.
"""

from __future__ import annotations

import ipaddress
import logging
import ssl
import tempfile
from datetime import UTC, datetime, timedelta
from typing import Final

import trio
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from novacron.cluster.state.voters.process import EtcdProcess
from novacron.cluster.state.voters.proxy import (
    CONNECTED,
    CONNECTION_ERRORS,
    ConnectProxy,
    accept_connections,
    connect_through,
    new_login,
    pass_through,
    proxy_url,
)
from novacron.errors import NovaCronError
from novacron.pacing import clock
from novacron.parsing.address import join_address, split_address
from novacron.security import Security
from novacron.security.pki import inspection

logger = logging.getLogger("novacron.state")

MAX_CONNECTIONS: Final = 128
CONNECT_SECONDS: Final = 10.0


class EtcdRelay:
    """An HTTPS proxy for the local etcd."""

    def __init__(self, security: Security, node_id: str, voter: EtcdProcess) -> None:
        self.routes: dict[str, str] = {}
        """Maps the ``host:port`` that etcd requests to the member's current one."""
        self._security = security
        self._node_id = node_id
        self._voter = voter
        self._key = inspection.generate_p256_key()
        self.authority = self._issue_certificate(self._key, None)
        """PEM, for etcd to trust."""
        self._contexts: dict[tuple[str, str], tuple[ssl.SSLContext, ssl.SSLContext]] = {}
        self._context_lock = trio.Lock()
        self._connections = 0

    async def run(self, *, task_status: trio.TaskStatus[str]) -> None:
        """Serve until cancelled, reporting the proxy's URL through *task_status*."""
        proxy = ConnectProxy(new_login(), self._tunnel_within_limit)
        [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
        async with listener, trio.open_nursery() as nursery:
            task_status.started(proxy_url(proxy.login, listener.socket.getsockname()[1]))
            await accept_connections(listener, proxy.serve, nursery)

    async def _tunnel_within_limit(
        self, stream: trio.SocketStream, target: tuple[str, int]
    ) -> None:
        """Relay a connection to an etcd member unless too many are already open."""
        self._connections += 1
        try:
            if self._connections <= MAX_CONNECTIONS:
                await self._forward_to_member(stream, join_address(*target))
        except (*CONNECTION_ERRORS, trio.TooSlowError, NovaCronError, ValueError) as exc:
            logger.debug("cannot relay an etcd connection: %r", exc)
        finally:
            self._connections -= 1

    async def _forward_to_member(self, stream: trio.SocketStream, target: str) -> None:
        if target not in self.routes:
            return
        host = split_address(self.routes[target])[0]
        with trio.fail_after(CONNECT_SECONDS):
            # Connect before any TLS work: etcd retries a down member many times a second.
            connection = await self._connect(self.routes[target])
        async with connection:
            with trio.fail_after(CONNECT_SECONDS):
                await stream.send_all(CONNECTED)
                server, client = await self._tls_contexts(split_address(target)[0])
                local = trio.SSLStream(stream, server, server_side=True, https_compatible=True)
                await local.do_handshake()
            # The password is not enough to borrow the node's certificate: only its etcd may.
            presented = inspection.load_der(local.getpeercert(True) or b"")
            if inspection.node_name(presented) != self._node_id:
                return
            member = trio.SSLStream(connection, client, server_hostname=host, https_compatible=True)
            await pass_through(local, member)

    async def _connect(self, member: str) -> trio.SocketStream:
        """Connect to the ``host:port`` of a *member*, over either network if the node has two."""
        if self._voter.relay is None:
            return await trio.open_tcp_stream(*split_address(member))
        return await connect_through(self._voter.relay.proxy, member)

    async def _tls_contexts(self, host: str) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        """Return the cached TLS contexts for the local etcd and for the remote member."""
        key = host, self._security.certificates.material.digest
        async with self._context_lock:
            if key not in self._contexts:
                self._contexts[key] = (
                    await trio.to_thread.run_sync(self._server_context, host),
                    await trio.to_thread.run_sync(member_context, self._security),
                )
        return self._contexts[key]

    def _server_context(self, host: str) -> ssl.SSLContext:
        """Build a TLS server context that stands in for the member at *host*. Blocks."""
        key = inspection.generate_p256_key()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_REQUIRED
        context.load_verify_locations(self._security.certificates.material.authority)
        # Only the node's user can read this directory.
        with tempfile.NamedTemporaryFile(dir=self._voter.directory) as file:
            file.write(inspection.serialize_private_key(key) + self._issue_certificate(key, host))
            file.flush()
            context.load_cert_chain(file.name)
        return context

    def _issue_certificate(self, key: ec.EllipticCurvePrivateKey, host: str | None) -> bytes:
        """Issue a certificate for *host*, or the throw-away CA's own if *host* is None."""
        now = datetime.fromtimestamp(clock.wall(), UTC)
        builder = (
            x509.CertificateBuilder()
            .issuer_name(_x509_common_name("NovaCron etcd relay"))
            .subject_name(_x509_common_name(host or "NovaCron etcd relay"))
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=365))
            .add_extension(x509.BasicConstraints(ca=host is None, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH]), critical=False)
        )
        if host is not None:
            names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(host))])
            builder = builder.add_extension(names, critical=False)
        return inspection.as_pem(builder.sign(self._key, hashes.SHA256()))


def member_context(security: Security) -> ssl.SSLContext:
    """Build a TLS client context for etcd's peer port; etcd 3.4 lacks TLS 1.3. Blocks."""
    material = security.certificates.material
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(material.authority)
    context.load_cert_chain(material.certificate, material.private_key, lambda: "")
    return context


def _x509_common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])
