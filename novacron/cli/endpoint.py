"""Where a node's REST interface is, how a command connects to it, and whose fault a failure is.

http.client, ssl and Trio are imported by the methods that use them: not every command connects.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from novacron import address as addresses
from novacron import rights
from novacron.cli.client_errors import NodeAnswerError, NodeRefusedError, NodeUnreachableError
from novacron.errors import ApiError

if TYPE_CHECKING:
    import http.client
    import ssl

    import trio

_EXPIRED = 10
"""X509_V_ERR_CERT_HAS_EXPIRED."""


class Endpoint:
    """The address of a node, and the connections to it."""

    def __init__(self, address: str, ca_file: Path | None, *, tls: bool) -> None:
        self.address = address
        """HOST:PORT."""
        self.tls = tls
        self.prefix = ""
        """The path below which a gateway serves the node, without a slash at its end."""
        self.ca_file = ca_file
        self.ca_pem = ""
        """The content of *ca_file*, where this process cannot read that itself."""

    def connect(self, deadline: float) -> http.client.HTTPConnection:
        """An open connection, after the TLS handshake.

        Raises:
          ApiError: there is none, so no request was sent.
        """
        import http.client

        host, port = split_address(self.address)
        context = self.tls_context()
        connection = (
            http.client.HTTPConnection(host, port, timeout=deadline)
            if context is None
            else http.client.HTTPSConnection(host, port, timeout=deadline, context=context)
        )
        try:
            connection.connect()
        except (OSError, UnicodeError) as exc:
            connection.close()
            raise self.failure(exc, deadline) from exc
        return connection

    async def connect_stream(self) -> trio.SocketStream | trio.SSLStream[trio.SocketStream]:
        """As :meth:`connect`, for a WebSocket. The caller sets the deadline."""
        import trio

        host, port = split_address(self.address)
        context = self.tls_context()
        try:
            stream = await trio.open_tcp_stream(host, port)
            if context is None:
                return stream
            encrypted = trio.SSLStream(stream, context, server_hostname=host, https_compatible=True)
            try:
                await encrypted.do_handshake()
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            return encrypted
        except trio.BrokenResourceError as exc:
            raise self.failure(exc.__cause__ or exc, 0) from exc
        except (OSError, UnicodeError) as exc:
            raise self.failure(exc, 0) from exc

    def failure(self, exc: BaseException, deadline: float) -> ApiError:
        """The error for *exc*, which a connection raised."""
        import http.client
        import ssl

        if isinstance(exc, ssl.SSLError):
            return NodeUnreachableError(
                f"cannot make a TLS connection to {self.address}",
                why=getattr(exc, "verify_message", "") or exc.reason or str(exc),
                remedy="look at its certificate on its machine with `novacron certificate show`; see "
                "the runbook expired-certificate"
                if getattr(exc, "verify_code", 0) == _EXPIRED
                else "check --ca-file, and that the address is one the certificate names",
            )
        if isinstance(exc, http.client.RemoteDisconnected):
            return NodeUnreachableError(
                f"the node at {self.address} hung up",
                why="it closed the connection instead of answering"
                + ("" if self.tls else ", as one does that speaks TLS only"),
                remedy="look at its log"
                if self.tls
                else f"use --address https://{self.address}, or the node's own --config",
                key="" if self.tls else "api.tls",
            )
        if isinstance(exc, TimeoutError):
            return NodeUnreachableError(
                f"the node at {self.address} does not answer",
                why=f"nothing came within {deadline:g} s",
                remedy="look at its log; `--address` asks another node",
            )
        if isinstance(exc, http.client.HTTPException):
            return NodeAnswerError(
                f"cannot understand the answer of {self.address}",
                why=f"it is not HTTP ({type(exc).__name__})",
                remedy="check that --address names a NovaCron node's REST interface, and its TLS",
            )
        return NodeUnreachableError(
            f"cannot reach the node at {self.address}",
            # A part of the name is empty or too long, and was not even looked up.
            why="it is no host name"
            if isinstance(exc, UnicodeError)
            else getattr(exc, "strerror", "") or str(exc),
            remedy="check that it runs, or name its REST interface with --address",
        )

    def tls_context(self) -> ssl.SSLContext | None:
        """Trusts the node's authority alone; None where the node is asked without TLS.

        Raises:
          NodeUnreachableError: the authority's certificate cannot be used.
        """
        if not self.tls:
            return None
        import ssl

        try:
            if self.ca_pem or self.ca_file is None:
                context = ssl.create_default_context(cadata=self.ca_pem or None)
            else:
                with rights.reading(self.ca_file):
                    context = ssl.create_default_context(cafile=self.ca_file)
        except (OSError, ssl.SSLError) as exc:
            raise NodeUnreachableError(
                f"cannot use the authority's certificate {self.ca_file}",
                why=getattr(exc, "strerror", None) or "it is not a PEM certificate",
                remedy="name the right file with --ca-file",
            ) from exc
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return context


def split_address(address: str) -> tuple[str, int]:
    """Host and port of ``host:port`` or ``[v6]:port``.

    Raises:
      NodeRefusedError: it is neither.
    """
    try:
        return addresses.split_address(address)
    except ValueError:
        raise NodeRefusedError(
            f"cannot use the address {address}",
            why="it is not HOST:PORT",
            remedy="write it like 127.0.0.1:7400 or [::1]:7400",
        ) from None
