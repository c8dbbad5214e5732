"""Connects to a node's REST API and diagnoses failures. Lazy imports: not every command connects."""

from __future__ import annotations

import ipaddress
import json
import os
from pathlib import Path
from typing import TYPE_CHECKING, Self

from novacron.cli.client_errors import (
    NodeDeniedError,
    NodeNotRunningError,
    NodeRefusedError,
    NodeResponseError,
    NodeUnreachableError,
    ProxyRefusedError,
)
from novacron.data_directory import DataDirectory
from novacron.errors import ApiError
from novacron.pacing.timeouts import hang_timeout
from novacron.parsing import address as addresses
from novacron.parsing import urls
from novacron.system import rights
from novacron.system.installation import start_command

if TYPE_CHECKING:
    import http.client
    import ssl

    import trio

    from novacron.egress.proxies import Proxy

DEFAULT_PORT = 7400  # The default of api.port, used for an address without scheme and port.

# For WebSockets and for the probe of a certificate's dates.
_CONNECT_TIMEOUT_SECONDS = hang_timeout(10.0)
_NAME_MISMATCH = (62, 64)  # OpenSSL's verification codes for a host name or IP address mismatch.
_UNKNOWN_ISSUER = (2, 18, 19, 20, 21)  # Its codes for a chain that leads to no trusted CA.
_NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_OLD_TLS = ("TLSV1_ALERT_PROTOCOL_VERSION", "UNSUPPORTED_PROTOCOL")


def parse_address(text: str) -> urls.Url:
    """Parse a node's ``HOST[:PORT]`` or URL. Raises NodeRefusedError if it is invalid."""
    try:
        url = urls.parse(text)
        if url.scheme not in ("", *urls.DEFAULT_PORTS):
            raise ValueError("the URL scheme must be https or http")
        if url.userinfo or "@" in url.path or url.query:
            raise ValueError("user and query parts are not allowed; pass a token with --token-file")
    except ValueError as exc:
        raise NodeRefusedError(
            # A user or query part may contain a secret.
            "invalid address" + ("" if "@" in text or "?" in text else f" {text}"),
            why=f"expected HOST:PORT or a URL: {exc}",
            remedy="use a form such as node-a:7400, [::1]:7400 or https://example.org/novacron",
        ) from None
    # Accept a pasted API base URL.
    return url._replace(path=url.prefix.removesuffix("/api/v1"))


def port_or_default(url: urls.Url) -> int:
    """Return the port of a node's API *url*, else its scheme's default port, else 7400."""
    return url.port or urls.DEFAULT_PORTS.get(url.scheme, DEFAULT_PORT)


class ApiEndpoint:
    """A node's REST address and the settings for connecting to it."""

    def __init__(self, address: str, ca_file: Path | None, *, tls: bool) -> None:
        self.address = address  # HOST:PORT
        self.tls = tls
        self.prefix = ""  # The path under which a gateway serves the node; no trailing slash.
        self.proxy = ""  # A proxy's URL, `env`, or empty to connect directly.
        self.ca_file = ca_file
        self.ca_pem = ""  # The contents of ca_file, if this process cannot read the file itself.
        self._offers_alpn = False  # See _try_other_certificate.
        self._tls_contexts: dict[bool, ssl.SSLContext] = {}  # By _offers_alpn, once they are kept.
        self.unreachable_remedy = "check that the node is running, or give its REST address with --address; if you had logged in, log in to another node with `novacron login ADDRESS`"

    def at(self, address: str) -> Self:
        """Return a copy for another node, which must pass the same verification."""
        from copy import copy

        other = copy(self)
        other.address, other._offers_alpn = address, False
        return other

    def load_trusted_cas(self) -> None:
        """Read the CA file now, so that later connections, also in threads, open no file."""
        if self.tls and not self._tls_contexts:
            self._tls_contexts = {alpn: self._build_tls_context(alpn) for alpn in (False, True)}

    @property
    def scheme(self) -> str:
        """The URL scheme: https with TLS, otherwise http."""
        return "https" if self.tls else "http"

    @property
    def url(self) -> str:
        """The base URL of the node's REST API, including any gateway prefix."""
        return f"{self.scheme}://{self.address}{self.prefix}"

    @property
    def host_header(self) -> str:
        """The value of the HTTP Host header for requests to the node."""
        return urls.host_header(*split_address(self.address), self.scheme)

    def connect(self, timeout_seconds: float) -> http.client.HTTPConnection:
        """Connect to the node, including TLS; if this raises ApiError, no request was sent."""
        context = self.tls_context()
        try:
            return self._open_http_connection(context, timeout_seconds)
        except (OSError, UnicodeError) as exc:
            if self._try_other_certificate(exc):
                return self.connect(timeout_seconds)
            raise self._connect_error(exc, context, timeout_seconds) from exc

    async def connect_stream(self) -> trio.SocketStream | trio.SSLStream[trio.SocketStream]:
        """Open a Trio stream to the node for a WebSocket; the caller times out the handshake."""
        import trio

        from novacron.egress import outbound

        host, port = split_address(self.address)
        context = self.tls_context()
        try:
            connected = await trio.to_thread.run_sync(
                outbound.dial,
                host,
                port,
                self._proxy(),
                _CONNECT_TIMEOUT_SECONDS,
                abandon_on_cancel=True,
            )
            stream = trio.SocketStream(trio.socket.from_stdlib_socket(connected))
            if context is None:
                return stream
            encrypted = trio.SSLStream(
                stream, context, server_hostname=urls.server_name(host), https_compatible=True
            )
            try:
                await encrypted.do_handshake()
            except BaseException:
                await trio.aclose_forcefully(stream)
                raise
            return encrypted
        except trio.BrokenResourceError as exc:
            cause = exc.__cause__ or exc
        except (OSError, UnicodeError) as exc:
            cause = exc
        if self._try_other_certificate(cause):
            return await self.connect_stream()
        raise await trio.to_thread.run_sync(
            self._connect_error, cause, context, _CONNECT_TIMEOUT_SECONDS, abandon_on_cancel=True
        ) from cause

    def connection_error(self, exc: BaseException, timeout_seconds: float) -> ApiError:
        """Convert an exception from an open connection to an ApiError."""
        import http.client

        if isinstance(exc, http.client.RemoteDisconnected):
            return NodeUnreachableError(
                f"the node at {self._format_address_and_proxy()} closed the connection",
                why="no response was sent" + ("" if self.tls else "; the node may require TLS"),
                remedy="check the node's log"
                if self.tls
                else f"use --address https://{self.address}, or the node's own --config",
                key="" if self.tls else "api.tls",
            )
        if isinstance(exc, TimeoutError):
            return NodeUnreachableError(
                f"the node at {self._format_address_and_proxy()} is not responding",
                why=f"timed out after {timeout_seconds:g} s",
                remedy="check the node's log, or connect to another node with `--address`",
            )
        if isinstance(exc, http.client.HTTPException):
            return NodeResponseError(
                f"invalid response from {self._format_address_and_proxy()}",
                why=f"the response is not HTTP ({type(exc).__name__})",
                remedy="check that --address points to a NovaCron node's REST API, and whether that uses TLS",
            )
        return NodeUnreachableError(
            f"lost the connection to the node at {self._format_address_and_proxy()}",
            why=getattr(exc, "strerror", "") or str(exc),
            remedy="check that the node is running, and read its log",
        )

    def gateway_error(self, status: int) -> ApiError:
        """Return the error for a non-JSON response, which cannot have come from a node."""
        from novacron.egress.outbound import status_text

        remedy = "check that the address points to a NovaCron node's REST API or its gateway"
        if 300 <= status < 400:
            remedy = "redirects are not followed: check the address's scheme, port and path"
        elif status == 400 and not self.tls:
            remedy = f"if the server expects TLS, use https://{self.address}{self.prefix}"
        elif status in (401, 403):
            remedy = (
                "configure the gateway to pass the request and its Authorization header to the node"
            )
        elif status == 404:
            remedy = "append the path prefix under which the gateway serves the node"
        elif status == 413:
            remedy = "raise the gateway's limit for request bodies (nginx: client_max_body_size)"
        elif status >= 429:
            remedy = "see the gateway's log"
        return NodeResponseError(
            f"a gateway or another web server at {self.url} responded instead of the node",
            why=f"status {status_text(status)}, and the body is not JSON",
            remedy=remedy,
        )

    def has_proxy(self) -> bool:
        """Return whether a proxy applies to this endpoint, even if its URL is invalid."""
        try:
            return bool(self.proxy and self._proxy())
        except OSError:
            return True

    def _proxy(self) -> Proxy | None:
        """Return the proxy to use, if any. Raises ProxyError if its URL is invalid."""
        from novacron.egress import proxies

        return proxies.select(self.proxy, self.scheme, split_address(self.address)[0])

    def _format_address_and_proxy(self) -> str:
        proxy = self._proxy()
        return f"{self.address} behind {proxy}" if proxy else self.address

    def _open_http_connection(
        self, context: ssl.SSLContext | None, timeout_seconds: float
    ) -> http.client.HTTPConnection:
        from novacron.egress import outbound

        return outbound.connect(
            *split_address(self.address), context, self._proxy(), timeout_seconds
        )

    def _try_other_certificate(self, exc: BaseException) -> bool:
        """Return whether to connect again after *exc*, and ask for the node's ``api.certificate``.

        Under a name that both of its certificates have, a node shows a client without ALPN the
        cluster's, because that is what earlier releases have pinned. Both are verified alike.
        """
        if self._offers_alpn or getattr(exc, "verify_code", 0) not in _UNKNOWN_ISSUER:
            self._offers_alpn = False  # The next call tries both again.
            return False
        try:
            ipaddress.ip_address(split_address(self.address)[0])
        except ValueError:
            self._offers_alpn = True
        return self._offers_alpn

    def _connect_error(
        self, exc: BaseException, context: ssl.SSLContext | None, timeout_seconds: float
    ) -> ApiError:
        """Convert a failure to connect to an ApiError; may reconnect to diagnose it."""
        import socket
        import ssl

        from novacron.egress import outbound, proxies

        if isinstance(exc, proxies.ProxyError):
            kind = ProxyRefusedError if exc.permanent else NodeUnreachableError
            return kind(f"cannot reach the node at {self.address}", why=str(exc), remedy=exc.remedy)
        if isinstance(exc, ssl.SSLError) and context is not None:
            why, remedy = self._diagnose_tls(exc, context)
            return NodeUnreachableError(
                f"cannot establish a TLS connection to {self._format_address_and_proxy()}",
                why=why,
                remedy=remedy,
            )
        host = split_address(self.address)[0]
        why = outbound.describe_error(exc, host, timeout_seconds)
        remedy = self.unreachable_remedy
        if isinstance(exc, socket.gaierror | UnicodeError):
            remedy = "check the host name, and this host's DNS settings"
        if not self.proxy and (variable := proxies.unused_variable(self.scheme, host)):
            why += f"; the proxy in {variable} was not used"
            remedy += "; to use that proxy, add a context with `novacron context add --proxy env`"
        elif self.proxy and not self._proxy() and (note := proxies.bypass_note(self.scheme, host)):
            why += f"; {note}"
        return NodeUnreachableError(
            f"cannot reach the node at {self._format_address_and_proxy()}", why=why, remedy=remedy
        )

    def _diagnose_tls(self, exc: ssl.SSLError, context: ssl.SSLContext) -> tuple[str, str]:
        """Return the cause and remedy of a failed TLS handshake."""
        from novacron.egress import outbound

        if outbound.is_validity_error(exc):
            from novacron.cli.certificate_dates import COMPARE_CLOCKS, diagnose

            found = diagnose(
                context,
                lambda: self._open_http_connection(context, _CONNECT_TIMEOUT_SECONDS),
                f"{self.prefix}/livez",
            )
            return found or (outbound.describe_error(exc, self.address, 0), COMPARE_CLOCKS)
        if message := getattr(exc, "verify_message", ""):
            if getattr(exc, "verify_code", 0) in _NAME_MISMATCH:
                return message, "use an address that is listed in the certificate"
            return message, (
                "check --ca-file: use the cluster's pki/ca.pem, or the gateway's CA if a gateway terminates TLS; for a name in the node's api.certificate, use that certificate's CA, or a context without --ca-file if the system trusts it"
            )
        reason = getattr(exc, "reason", None)
        if reason in _NOT_TLS:
            return (
                "the server does not use TLS",
                "check the port, or begin the address with http://",
            )
        if reason in _OLD_TLS:
            return "the server does not support TLS 1.3", "enable TLS 1.3 on the gateway"
        return reason or str(exc), "see the log of the node, or of the gateway in front of it"

    def tls_context(self) -> ssl.SSLContext | None:
        """Return a TLS context that trusts the configured CA, or None without TLS.

        Raises NodeUnreachableError if the CA certificate cannot be loaded.
        """
        if not self.tls:
            return None
        alpn = self._offers_alpn
        return self._tls_contexts.get(alpn) or self._build_tls_context(alpn)

    def _build_tls_context(self, offers_alpn: bool) -> ssl.SSLContext:
        import ssl

        from novacron.egress.tls import client_context

        try:
            if self.ca_pem or self.ca_file is None:
                context = client_context(ca_pem=self.ca_pem or "")
            else:
                with rights.as_reader(self.ca_file):
                    context = client_context(ca_file=self.ca_file)
        except (OSError, ssl.SSLError) as exc:
            raise NodeUnreachableError(
                f"cannot load the CA certificate {self.ca_file}",
                why=getattr(exc, "strerror", None) or "not a PEM certificate",
                remedy="pass the correct file with --ca-file",
            ) from exc
        # A node recognizes the command line by TLS 1.3 alone, without ALPN.
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        if offers_alpn:
            context.set_alpn_protocols(["http/1.1"])
        return context


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[v6]:port``. Raises NodeRefusedError if it is neither."""
    try:
        return addresses.split_address(address)
    except ValueError:
        raise NodeRefusedError(
            f"invalid address {address}",
            why="expected HOST:PORT",
            remedy="use a form such as 127.0.0.1:7400 or [::1]:7400",
        ) from None


def running_address(data: DataDirectory) -> str:
    """Return the REST address of the node running on *data*, or raise NodeNotRunningError."""
    path = data.run / "node.json"
    try:
        node = json.loads(path.read_bytes())
        address, pid = node["addresses"]["rest"], int(node["pid"])
    except FileNotFoundError as exc:
        raise NodeNotRunningError(
            "no node is running",
            why=f"{path} does not exist",
            remedy=f"start a node with `{start_command(data.root)}`, give its data directory with --data-dir, or connect to another node with --address",
            key="system.data_dir",
        ) from exc
    except PermissionError as exc:
        raise NodeDeniedError(
            "cannot find the running node",
            why=f"cannot read {path}: permission denied",
            remedy="run this with sudo, or use --address and --token-file",
        ) from exc
    except (OSError, ValueError, KeyError, TypeError) as exc:
        raise NodeNotRunningError(
            "cannot find the running node",
            why=f"{path} contains no address",
            remedy="wait until the node is READY, or use --address",
        ) from exc
    if not _is_node_process(pid, path):
        raise NodeNotRunningError(
            "no node is running",
            why=f"{path} is stale: process {pid} has exited",
            remedy=f"start a node with `{start_command(data.root)}`; check the log for why it stopped",
        )
    return str(address)


def _is_node_process(pid: int, path: Path) -> bool:
    """Return whether process *pid* exists and could have written *path*.

    Pids are reused: another user's process that gets the pid and listens on the node's port must
    not receive the administrator's token.
    """
    writer = _file_owner_uid(path)
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        if writer == os.geteuid():
            return False  # We could signal a process of our own.
    # None: hidden from this user (hidepid of proc(5)), who cannot read the token either. Root: the
    # kernel shows protected processes as root's, and root can read the token anyway.
    return _file_owner_uid(Path(f"/proc/{pid}")) in (writer, 0, None)


def _file_owner_uid(path: Path) -> int | None:
    try:
        return os.stat(path).st_uid
    except OSError:
        return None
