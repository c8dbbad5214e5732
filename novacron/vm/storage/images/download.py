"""Resumable image downloads over HTTP.

http.client blocks, so each chunk is fetched in a worker thread; cancellation shuts the connection
down, which ends the thread.
"""

from __future__ import annotations

import contextlib
import http.client
import ipaddress
import re
import socket
import ssl
import urllib.parse
from typing import Self

import trio

from novacron import outbound, proxies, urls
from novacron.address import join_address
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.storage.images.incoming import (
    SPACE_CHECK_INTERVAL_BYTES,
    Progress,
    Received,
    Writer,
    writing,
)
from novacron.vm.storage.pools import Pool, Pools

IDLE_TIMEOUT_SECONDS = 30.0
MAX_STALLED_ATTEMPTS = 5
"""Consecutive connections that may fail without delivering new data."""
MAX_ATTEMPTS = 100
RETRY_DELAY_SECONDS = 1.0
"""Doubled for each attempt without progress."""
MAX_REDIRECTS = 10
CHUNK_BYTES = 4 * MIB
RETRYABLE_STATUSES = {408, 425, 429, 500, 502, 503, 504}


class DownloadUrl(Record):
    """A parsed URL. Only ``shown`` may be displayed or stored."""

    scheme: str
    host: str
    port: int
    target: str
    login: str
    shown: str

    @property
    def has_credentials(self) -> bool:
        """Whether the URL has a login, or a query, which may be a signature."""
        return bool(self.login) or "?" in self.target


def parse(url: str) -> DownloadUrl:
    """Parse a download URL. Raises VmInvalidError unless it is http or https."""
    url = url.strip().strip("<>\"'")
    try:
        parts = urls.parse(url)
        parts.host.encode("idna")
        target = urls.escape((parts.path or "/") + (parts.query and f"?{parts.query}"))
        login = parts.userinfo and urls.basic_authorization(parts.userinfo)
    except ValueError:
        raise _invalid_url_error() from None
    if parts.scheme not in urls.DEFAULT_PORTS:
        raise _invalid_url_error()
    # A signed URL has its credentials in the query.
    shown = f"{parts.scheme}://{join_address(parts.host, parts.port)}{parts.path}"
    port = parts.port or urls.DEFAULT_PORTS[parts.scheme]
    return DownloadUrl(parts.scheme, parts.host, port, target, login, shown)


def _invalid_url_error() -> VmInvalidError:
    # The URL is not echoed: it may hold a password.
    return VmInvalidError(
        "invalid image URL",
        why="the URL must start with http:// or https:// and a host, and contain no spaces",
        remedy="use a URL such as https://example.com/debian.qcow2",
    )


def follow_redirect(here: DownloadUrl, location: str, *, verified: bool) -> DownloadUrl:
    """Return the target of a redirect. Credentials are passed on only to the same server.

    Raises VmInvalidError: it is not HTTP(S), or leaves https without a SHA-256 to verify.
    """
    base = f"{here.scheme}://{_authority(here)}{here.target}"
    # Servers send spaces and UTF-8 unescaped, which http.client has read as ISO-8859-1.
    location = re.sub(r"[ \x80-\xff]", lambda found: f"%{ord(found[0]):02X}", location.strip())
    try:
        there = parse(urllib.parse.urljoin(base, location))
    except (VmInvalidError, ValueError):
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why="the server redirects to a URL that is neither http nor https",
            remedy="use the image's direct URL",
        ) from None
    if here.scheme == "https" and there.scheme == "http" and not verified:
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why=f"the server redirects from https to {there.shown}, which is open to tampering",
            remedy="also pass the image's SHA-256, or use another server",
        )
    if not there.login and there[:3] == here[:3]:
        there = there._replace(login=here.login)
    return there


def _authority(address: DownloadUrl) -> str:
    usual = urls.DEFAULT_PORTS[address.scheme]
    return join_address(address.host, None if address.port == usual else address.port)


class _RetryableError(Exception):
    """The connection failed; a retry may help."""

    def __init__(self, why: str, remedy: str = "") -> None:
        super().__init__(why)
        self.remedy = remedy or "try again later, or download the file elsewhere and import it"


class _Transfer:
    """One download, resumed over as many connections as needed. All methods but ``abort`` block."""

    def __init__(self, address: DownloadUrl, verified: bool) -> None:
        self._start = address
        self._verified = verified
        self._connection: http.client.HTTPConnection | None = None
        self._response: http.client.HTTPResponse | None = None
        self._socket: socket.socket | None = None
        self._current = address
        """Where the last request went, after redirects."""
        self._proxy: proxies.Proxy | None = None
        self._aborted = False
        self._validator = ""
        self.size = 0
        """The file's total bytes; 0 if the server does not report them."""
        self.from_start = True

    def connect(self, offset: int) -> Self:
        """Request the file from *offset*. Sets ``from_start`` if the server restarts it."""
        try:
            return self._connect(offset)
        finally:
            if self._aborted:  # the caller has abandoned this thread
                self.close()

    def _connect(self, offset: int) -> Self:
        self.close()
        here = self._start
        for _ in range(MAX_REDIRECTS + 1):
            answer = self._request(here, offset)
            if answer.status not in (301, 302, 303, 307, 308):
                break
            here = follow_redirect(here, answer.getheader("Location", ""), verified=self._verified)
            self.close()
        else:
            raise self._download_error(f"more than {MAX_REDIRECTS} redirects", "use another URL")
        self._check_response(answer, offset)
        return self

    def _request(self, here: DownloadUrl, offset: int) -> http.client.HTTPResponse:
        headers = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "NovaCron"}
        if here.login:
            headers["Authorization"] = here.login
        if offset:
            headers["Range"] = f"bytes={offset}-"
            if self._validator:
                headers["If-Range"] = self._validator
        self._current = here
        try:
            # Selected again after each redirect, which may lead into or out of no_proxy.
            self._proxy = proxies.select_for_download(here.scheme, here.host, here.port)
            if self._proxy is not None:
                # Only the proxy knows a name's address, but a literal one can be refused here.
                with contextlib.suppress(ValueError):
                    _refuse_link_local(here.host, here)
            tls = ssl.create_default_context() if here.scheme == "https" else None
            self._connection, target, routing = outbound.connect_for(
                here.host, here.port, here.target, tls, self._proxy, IDLE_TIMEOUT_SECONDS
            )
            self._socket = self._connection.sock
            _refuse_link_local(self._socket.getpeername()[0], here)
            if self._aborted:
                raise _RetryableError("the download was cancelled")
            self._connection.request("GET", target, headers=headers | routing)
            self._response = self._connection.getresponse()
            return self._response
        except proxies.ProxyError as exc:
            if exc.permanent:
                raise self._download_error(str(exc), exc.remedy) from exc
            raise _RetryableError(str(exc), exc.remedy) from exc
        except ssl.SSLCertVerificationError as exc:
            raise self._download_error(
                self._describe_error(exc),
                "check the node's clock (timedatectl); if it is right, use another server"
                if outbound.is_about_dates(exc)
                else "install the server's CA certificate on this host, or use another server",
            ) from exc
        except (OSError, http.client.HTTPException) as exc:
            why = self._describe_error(exc)
            note = proxies.bypass_note(here.scheme, here.host, port=here.port)
            if self._proxy is None and note:
                why += f"; {note}"
            raise _RetryableError(why) from exc

    def _describe_error(self, exc: BaseException) -> str:
        why = outbound.reason(exc, self._current.host, IDLE_TIMEOUT_SECONDS)
        if self._current[:3] != self._start[:3]:
            why = f"after a redirect to {_authority(self._current)}: {why}"
        return f"{why} (through {self._proxy})" if self._proxy else why

    def _check_response(self, answer: http.client.HTTPResponse, offset: int) -> None:
        status, here = answer.status, self._current
        party = "the server" if here[:3] == self._start[:3] else f"the server {_authority(here)}"
        if self._proxy is not None and here.scheme == "http":
            if status == 407:
                refusal = outbound.proxy_refusal(self._proxy, status, _authority(here))
                raise self._download_error(str(refusal), refusal.remedy)
            # Without a tunnel, proxy and server responses look alike.
            party = f"{self._proxy} or {party}"
        answered = f"{party} returned {outbound.status_text(status)}"
        if status in RETRYABLE_STATUSES:
            raise _RetryableError(answered)
        if status == 206 and offset:
            found = re.fullmatch(r"bytes (\d+)-\d+/(\d+|\*)", answer.getheader("Content-Range", ""))
            if found is None or int(found[1]) != offset:
                raise _RetryableError("the server sent the wrong byte range")
            if found[2] != "*":
                self.size = int(found[2])
            self.from_start = False
        elif status == 200:
            length = answer.getheader("Content-Length", "")
            self.size = int(length) if length.isdigit() else 0
            self.from_start = True
            etag = answer.getheader("ETag", "")
            self._validator = (
                etag if etag.startswith('"') else answer.getheader("Last-Modified", "")
            )
        elif status == 416 and offset:
            raise _RetryableError(f"the server has no more than {offset} bytes")
        elif status in (401, 403, 407):
            raise self._download_error(
                answered,
                "add credentials to the URL (https://USER:PASSWORD@HOST/…), or use another URL",
            )
        else:
            raise self._download_error(answered, "correct the URL")

    def copy_chunk(self, writer: Writer) -> bool:
        """Copy the next chunk of the download to *writer*; return False at the end."""
        assert self._response is not None
        copied = 0
        while copied < CHUNK_BYTES:
            try:
                data = self._response.read(MIB)
            except (OSError, http.client.HTTPException, ValueError, AttributeError) as exc:
                raise _RetryableError(self._describe_error(exc)) from exc
            if not data:
                if self._aborted or writer.size < self.size:
                    raise _RetryableError(
                        f"the connection closed after {writer.size} of {self.size} bytes"
                    )
                return False
            writer.write(data)
            copied += len(data)
        return True

    def abort(self) -> None:
        """Shut the connection down, so that a read in another thread returns."""
        self._aborted = True
        if self._socket is not None:
            with contextlib.suppress(OSError):
                # Bypass SSLSocket.shutdown, which is not thread-safe.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        if self._response is not None:
            self._response.close()
            self._response = None
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _download_error(self, why: str, remedy: str) -> VmInvalidError:
        return VmInvalidError(f"cannot download {self._start.shown}", why=why, remedy=remedy)


def _refuse_link_local(address: str, here: DownloadUrl) -> None:
    if is_link_local(address):
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why="the address is link-local, where cloud metadata services expose secrets",
            remedy="use another address of the server",
        )


def is_link_local(address: str) -> bool:
    found = ipaddress.ip_address(address.partition("%")[0])
    if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped:
        found = found.ipv4_mapped
    return found.is_link_local


async def download(
    pools: Pools,
    pool: Pool,
    url: str,
    *,
    verified: bool = False,
    progress: Progress | None = None,
) -> Received:
    """Download *url* into *pool*. *verified* means that the caller will check the SHA-256.

    Raises:
      VmInvalidError: the URL is invalid, or the server refuses the request.
      VmUnavailableError: the server is unreachable, or the connection keeps failing.
      VmCapacityError: there is not enough space.
    """
    address = parse(url)
    name = urllib.parse.unquote(address.shown.rstrip("/").rpartition("/")[2]) or address.host
    await pools.require_space(pool, 0, name)
    transfer = _Transfer(address, verified)
    try:
        async with writing(pool, name) as writer:
            await _fetch_with_retries(
                pools, pool, transfer, writer, address, progress or (lambda *_: None)
            )
            digest = await trio.to_thread.run_sync(writer.finish)
    finally:
        transfer.abort()
        transfer.close()
    return Received(pool.name, writer.path, name, address.shown, digest, writer.size)


async def _fetch_with_retries(
    pools: Pools,
    pool: Pool,
    transfer: _Transfer,
    writer: Writer,
    address: DownloadUrl,
    progress: Progress,
) -> None:
    furthest = stalled = 0
    for _ in range(MAX_ATTEMPTS):
        try:
            # DNS resolution cannot be interrupted, so the thread is abandoned.
            await trio.to_thread.run_sync(transfer.connect, writer.size, abandon_on_cancel=True)
            if transfer.from_start and writer.size:
                await trio.to_thread.run_sync(writer.restart)
            await pools.require_space(pool, max(0, transfer.size - writer.size), address.shown)
            checked_at = writer.size
            while await _copy_in_thread(transfer, writer):
                progress(writer.size, transfer.size)
                if writer.size - checked_at >= SPACE_CHECK_INTERVAL_BYTES:
                    checked_at = writer.size
                    await pools.require_space(pool, 0, address.shown)
            progress(writer.size, transfer.size or writer.size)
            return
        except _RetryableError as exc:
            stalled = 0 if writer.size > furthest else stalled + 1
            furthest = max(furthest, writer.size)
            if stalled >= MAX_STALLED_ATTEMPTS or (
                not furthest and transfer.size == 0 and stalled >= 2
            ):
                broken = exc
                break
        await trio.sleep(RETRY_DELAY_SECONDS * 2**stalled)
    else:
        broken = _RetryableError(f"the connection failed {MAX_ATTEMPTS} times")
    raise VmUnavailableError(
        f"cannot download {address.shown}", why=str(broken), remedy=broken.remedy
    )


async def _copy_in_thread(transfer: _Transfer, writer: Writer) -> bool:
    """Copy one chunk in a worker thread, which always ends before this returns."""
    ended = trio.Event()
    token = trio.lowlevel.current_trio_token()

    def work() -> bool:
        try:
            return transfer.copy_chunk(writer)
        finally:
            token.run_sync_soon(ended.set)

    # From here on the thread is certain to start: no cancellation point precedes it.
    await trio.lowlevel.checkpoint_if_cancelled()
    try:
        return await trio.to_thread.run_sync(
            work, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
        )
    except trio.Cancelled:
        transfer.abort()
        with trio.CancelScope(shield=True):
            await ended.wait()
        raise
