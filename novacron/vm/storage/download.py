"""Images from web servers: few of them are near, and connections break.

http.client blocks, so each piece is fetched in a worker thread; a caller who is cancelled has the
connection cut, which ends the thread.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import ipaddress
import re
import socket
import ssl
import urllib.parse
import urllib.request
from typing import Self

import trio

from novacron.address import join_address
from novacron.record import Record
from novacron.units import MIB
from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.storage.incoming import LOOK_AFTER, Progress, Received, Writer, writing
from novacron.vm.storage.pools import Pool, Pools

SILENCE = 30.0
"""Seconds without a byte after which a connection counts as broken."""
TRIES = 5
"""Connections in a row that may break without bringing anything new."""
MOST_BREAKS = 100
FIRST_DELAY = 1.0
"""Seconds before the second try; doubled each time."""
REDIRECTS = 10
PIECE = 4 * MIB
LATER = {408, 425, 429, 500, 502, 503, 504}


class Address(Record):
    """A URL taken apart. Only ``shown`` may be told or stored."""

    scheme: str
    host: str
    port: int
    target: str
    login: str
    shown: str

    @property
    def has_credentials(self) -> bool:
        """A login, or a query, which may be a signature."""
        return bool(self.login) or "?" in self.target


def parse(url: str) -> Address:
    """Raises VmInvalidError: it is no http or https URL."""
    url = url.strip().strip("<>\"'")
    try:
        parts = urllib.parse.urlsplit(url)
        host, port = parts.hostname or "", parts.port
        host.encode("idna")
    except ValueError:
        raise _no_url() from None
    if parts.scheme not in ("http", "https") or not host or re.search(r"[\x00-\x20\x7f]", url):
        raise _no_url()
    target = urllib.parse.quote(parts.path or "/", safe="/%:@!$&'()*+,;=~")
    if parts.query:
        target += "?" + urllib.parse.quote(parts.query, safe="/?%:@!$&'()*+,;=~[]")
    login = ""
    if parts.username is not None:
        words = (
            f"{urllib.parse.unquote(parts.username)}:{urllib.parse.unquote(parts.password or '')}"
        )
        login = "Basic " + base64.b64encode(words.encode()).decode()
    place = join_address(host, port or None)
    # A signed URL has its credentials in the query.
    shown = f"{parts.scheme}://{place}{parts.path}"
    return Address(
        parts.scheme, host, port or (443 if parts.scheme == "https" else 80), target, login, shown
    )


def _no_url() -> VmInvalidError:
    # What was given is not repeated: it may hold a password.
    return VmInvalidError(
        "cannot read the URL of the image",
        why="it does not begin with http:// or https:// and a host, or has a space in it",
        remedy="give a URL such as https://example.com/debian.qcow2",
    )


def follow(here: Address, location: str, *, verified: bool) -> Address:
    """Where a redirect leads. Credentials go along to the same server alone.

    Raises:
      VmInvalidError: not to http or https, or out of https where no SHA-256 protects the content.
    """
    base = f"{here.scheme}://{_place(here)}{here.target}"
    try:
        there = parse(urllib.parse.urljoin(base, location))
    except VmInvalidError:
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why="the server redirects to what is neither http nor https",
            remedy="use the URL of the image itself",
        ) from None
    if here.scheme == "https" and there.scheme == "http" and not verified:
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why=f"the server redirects to {there.shown}, where anybody on the way could change it",
            remedy="give the image's SHA-256 too, or use another server",
        )
    if not there.login and there[:3] == here[:3]:
        there = there._replace(login=here.login)
    return there


def _place(address: Address) -> str:
    usual = 443 if address.scheme == "https" else 80
    return join_address(address.host, None if address.port == usual else address.port)


class _Broken(Exception):
    """The connection; trying again may help."""


class _Transfer:
    """One download over as many connections as it takes. All methods but ``cut`` block."""

    def __init__(self, address: Address, verified: bool) -> None:
        self._start = address
        self._verified = verified
        self._connection: http.client.HTTPConnection | None = None
        self._answer: http.client.HTTPResponse | None = None
        self._socket: socket.socket | None = None
        self._is_cut = False
        self._validator = ""
        self.size = 0
        """Bytes of the whole file; 0: the server does not tell."""
        self.from_start = True

    def connect(self, offset: int) -> Self:
        """Ask for what comes after *offset*. Sets ``from_start`` where all comes again."""
        try:
            return self._connect(offset)
        finally:
            if self._is_cut:  # nobody waits for this thread any more
                self.close()

    def _connect(self, offset: int) -> Self:
        self.close()
        here = self._start
        for _ in range(REDIRECTS + 1):
            answer = self._ask(here, offset)
            if answer.status not in (301, 302, 303, 307, 308):
                break
            here = follow(here, answer.getheader("Location", ""), verified=self._verified)
            self.close()
        else:
            raise self._refused(f"it redirects more than {REDIRECTS} times", "use another URL")
        self._judge(answer, offset)
        return self

    def _ask(self, here: Address, offset: int) -> http.client.HTTPResponse:
        headers = {"Accept": "*/*", "Accept-Encoding": "identity", "User-Agent": "NovaCron"}
        if here.login:
            headers["Authorization"] = here.login
        if offset:
            headers["Range"] = f"bytes={offset}-"
            if self._validator:
                headers["If-Range"] = self._validator
        try:
            self._connection, target = _connection(here, headers)
            self._connection.connect()
            self._socket = self._connection.sock
            _refuse_link_local(self._socket, here)
            if self._is_cut:
                raise _Broken("it was cut")
            self._connection.request("GET", target, headers=headers)
            self._answer = self._connection.getresponse()
            return self._answer
        except ssl.SSLCertVerificationError as exc:
            raise self._refused(
                f"its certificate is not trusted: {exc.verify_message}",
                "install its authority's certificate on this host, or use another server",
            ) from exc
        except (OSError, http.client.HTTPException) as exc:
            raise _Broken(_reason(exc)) from exc

    def _judge(self, answer: http.client.HTTPResponse, offset: int) -> None:
        status = answer.status
        if status in LATER:
            raise _Broken(f"the server answers {status} {answer.reason}")
        if status == 206 and offset:
            found = re.fullmatch(r"bytes (\d+)-\d+/(\d+|\*)", answer.getheader("Content-Range", ""))
            if found is None or int(found[1]) != offset:
                raise _Broken("the server sent another part than was asked for")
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
            raise _Broken(f"the server has no more than {offset} bytes")
        elif status in (401, 403, 407):
            raise self._refused(
                f"the server answers {status} {answer.reason}",
                "give a login in it, https://USER:PASSWORD@HOST/…, or another URL",
            )
        else:
            raise self._refused(f"the server answers {status} {answer.reason}", "correct the URL")

    def some(self, writer: Writer) -> bool:
        """Write the next piece. False: that was all."""
        assert self._answer is not None
        come = 0
        while come < PIECE:
            try:
                data = self._answer.read(MIB)
            except (OSError, http.client.HTTPException, ValueError, AttributeError) as exc:
                raise _Broken(_reason(exc)) from exc
            if not data:
                if self._is_cut or writer.size < self.size:
                    raise _Broken(f"it broke off after {writer.size} of {self.size} bytes")
                return False
            writer.write(data)
            come += len(data)
        return True

    def cut(self) -> None:
        """Let whoever reads in another thread end now."""
        self._is_cut = True
        if self._socket is not None:
            with contextlib.suppress(OSError):
                # Not TLS's own, which is no method for two threads.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        if self._answer is not None:
            self._answer.close()
            self._answer = None
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _refused(self, why: str, remedy: str) -> VmInvalidError:
        return VmInvalidError(f"cannot download {self._start.shown}", why=why, remedy=remedy)


def _connection(here: Address, headers: dict[str, str]) -> tuple[http.client.HTTPConnection, str]:
    """A connection that is not open, through the proxy of the environment if there is one."""
    proxy = None
    if not urllib.request.proxy_bypass(f"{here.host}:{here.port}"):
        proxy = urllib.request.getproxies().get(here.scheme)
    if not proxy:
        return _plain(here), here.target
    through = parse(proxy if "://" in proxy else f"http://{proxy}")
    connection = _plain(through)
    login = {"Proxy-Authorization": through.login} if through.login else {}
    if here.scheme == "https":
        connection = http.client.HTTPSConnection(
            through.host, through.port, timeout=SILENCE, context=ssl.create_default_context()
        )
        connection.set_tunnel(here.host, here.port, login)
        return connection, here.target
    headers |= login | {"Host": _place(here)}
    return connection, f"http://{_place(here)}{here.target}"


def _plain(there: Address) -> http.client.HTTPConnection:
    if there.scheme == "http":
        return http.client.HTTPConnection(there.host, there.port, timeout=SILENCE)
    context = ssl.create_default_context()
    return http.client.HTTPSConnection(there.host, there.port, timeout=SILENCE, context=context)


def _refuse_link_local(peer: socket.socket, here: Address) -> None:
    if is_link_local(peer.getpeername()[0]):
        raise VmInvalidError(
            f"cannot download {here.shown}",
            why="its address is link-local, where clouds keep the secrets of their hosts",
            remedy="use the server's other address",
        )


def is_link_local(address: str) -> bool:
    found = ipaddress.ip_address(address.partition("%")[0])
    if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped:
        found = found.ipv4_mapped
    return found.is_link_local


def _reason(exc: BaseException) -> str:
    if isinstance(exc, TimeoutError):
        return f"nothing came for {SILENCE:g} s"
    if isinstance(exc, socket.gaierror):
        return "no name server knows its host"
    return getattr(exc, "strerror", None) or str(exc) or type(exc).__name__


async def download(
    pools: Pools,
    pool: Pool,
    url: str,
    *,
    verified: bool = False,
    progress: Progress | None = None,
) -> Received:
    """Fetch *url* into *pool*. *verified*: the caller knows the content's SHA-256.

    Raises:
      VmInvalidError: it is no URL, or the server does not give the file.
      VmUnavailableError: the server does not answer, or breaks off again and again.
      VmCapacityError: there is too little space.
    """
    address = parse(url)
    name = urllib.parse.unquote(address.shown.rstrip("/").rpartition("/")[2]) or address.host
    await pools.require(pool, 0, name)
    transfer = _Transfer(address, verified)
    try:
        async with writing(pool, name) as writer:
            await _fetch(pools, pool, transfer, writer, address, progress or (lambda *_: None))
            digest = await trio.to_thread.run_sync(writer.finish)
    finally:
        transfer.cut()
        transfer.close()
    return Received(pool.name, writer.path, name, address.shown, digest, writer.size)


async def _fetch(
    pools: Pools,
    pool: Pool,
    transfer: _Transfer,
    writer: Writer,
    address: Address,
    progress: Progress,
) -> None:
    furthest = fruitless = 0
    for _ in range(MOST_BREAKS):
        try:
            # Finding a host's address cannot be cut off; the thread is left to end by itself.
            await trio.to_thread.run_sync(transfer.connect, writer.size, abandon_on_cancel=True)
            if transfer.from_start and writer.size:
                await trio.to_thread.run_sync(writer.restart)
            await pools.require(pool, max(0, transfer.size - writer.size), address.shown)
            looked = writer.size
            while await _some(transfer, writer):
                progress(writer.size, transfer.size)
                if writer.size - looked >= LOOK_AFTER:
                    looked = writer.size
                    await pools.require(pool, 0, address.shown)
            progress(writer.size, transfer.size or writer.size)
            return
        except _Broken as exc:
            fruitless = 0 if writer.size > furthest else fruitless + 1
            furthest = max(furthest, writer.size)
            if fruitless >= TRIES or (not furthest and transfer.size == 0 and fruitless >= 2):
                why = str(exc)
                break
        await trio.sleep(FIRST_DELAY * 2**fruitless)
    else:
        why = f"the connection broke {MOST_BREAKS} times"
    raise VmUnavailableError(
        f"cannot download {address.shown}",
        why=why,
        remedy="try again later, or download the file elsewhere and import it",
    )


async def _some(transfer: _Transfer, writer: Writer) -> bool:
    """``transfer.some`` in a thread that has ended when this returns, whatever happens."""
    ended = trio.Event()
    token = trio.lowlevel.current_trio_token()

    def work() -> bool:
        try:
            return transfer.some(writer)
        finally:
            token.run_sync_soon(ended.set)

    # From here on the thread does start: nothing is waited for that could be cancelled before.
    await trio.lowlevel.checkpoint_if_cancelled()
    try:
        return await trio.to_thread.run_sync(
            work, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1)
        )
    except trio.Cancelled:
        transfer.cut()
        with trio.CancelScope(shield=True):
            await ended.wait()
        raise
