"""Image downloads from servers that disconnect, redirect and misbehave."""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import logging
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import trio

from novacron.data_directory import DataDirectory
from novacron.egress import proxies
from novacron.vm.errors import VmCapacityError, VmError, VmInvalidError, VmUnavailableError
from novacron.vm.storage.images import download as module
from novacron.vm.storage.images.download import (
    download,
    follow_redirect,
    is_link_local_address,
    parse,
)
from novacron.vm.storage.images.store import accept
from tests.forward_proxy import clear_variables, forward_proxy
from tests.vm.disk_files import raw_disk, ready_pools
from tests.waiting import DEADLINE

BODY = hashlib.shake_256(b"x").digest(3_000_000)

Answer = Callable[["Handler"], None]


class Handler(BaseHTTPRequestHandler):
    """Answers as the test says, and keeps what it was asked."""

    server: Server

    def do_GET(self) -> None:
        self.server.asked.append((self.path, dict(self.headers)))
        with contextlib.suppress(OSError):
            self.server.answer(self)

    def log_message(self, format: str, *args: object) -> None:
        pass

    def send(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"Content_Length": str(len(body)), **headers}.items():
            if value:
                self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def part(self, most: int) -> None:
        """As a good server whose connections break after *most* bytes."""
        start = int(self.headers.get("Range", "bytes=0-")[6:-1])
        assert not start or self.headers["If-Range"] == '"v1"'
        rest = BODY[start:]
        headers = {"Content_Length": str(len(rest)), "ETag": '"v1"'}
        if start:
            headers["Content_Range"] = f"bytes {start}-{len(BODY) - 1}/{len(BODY)}"
        self.send(206 if start else 200, rest[:most], **headers)


class Server(ThreadingHTTPServer):
    daemon_threads = True
    block_on_close = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.asked: list[tuple[str, dict[str, str]]] = []
        self.answer: Answer = lambda handler: handler.send(200, BODY)
        self.url = f"http://127.0.0.1:{self.server_port}"


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr(module, "RETRY_DELAY_SECONDS", 0.001)
    clear_variables(monkeypatch)
    with Server() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


async def test_a_download_is_complete_and_hides_its_credentials(
    server: Server, data_directory: DataDirectory, no_leaks: None
) -> None:
    pools = await ready_pools(data_directory)
    reports: list[tuple[int, int]] = []
    url = server.url.replace("//", "//me:pass%40word@") + "/a/debian%2012.qcow2?token=secret"
    received = await download(
        pools, pools.get("local"), url, progress=lambda done, total: reports.append((done, total))
    )
    assert received.path.read_bytes() == BODY
    assert received.sha256 == hashlib.sha256(BODY).hexdigest()
    assert received.name == "debian 12.qcow2"
    assert received.source == server.url + "/a/debian%2012.qcow2"
    assert reports[-1] == (len(BODY), len(BODY))
    path, headers = server.asked[0]
    assert path == "/a/debian%2012.qcow2?token=secret"
    assert headers["Authorization"] == "Basic bWU6cGFzc0B3b3Jk"


async def test_an_image_is_taken_from_a_url(
    server: Server, data_directory: DataDirectory, tmp_path: Path
) -> None:
    pools = await ready_pools(data_directory)
    body = raw_disk(tmp_path / "a").read_bytes()
    server.answer = lambda handler: handler.send(200, body)
    image = await accept(
        pools, await download(pools, pools.get("local"), server.url + "/debian.raw?signature=x")
    )
    assert (image.name, image.source) == ("debian", server.url + "/debian.raw")
    assert len(server.asked) == 1


@pytest.mark.parametrize("ranges", [True, False])
async def test_a_broken_download_resumes(
    ranges: bool, server: Server, data_directory: DataDirectory
) -> None:
    pools = await ready_pools(data_directory)

    def answer(handler: Handler) -> None:
        if ranges:
            handler.part(1_000_000)
        else:
            most = len(BODY) if len(server.asked) > 2 else 1_000_000
            handler.send(200, BODY[:most], Content_Length=str(len(BODY)))

    server.answer = answer
    received = await download(pools, pools.get("local"), server.url + "/a")
    assert received.path.read_bytes() == BODY
    assert received.sha256 == hashlib.sha256(BODY).hexdigest()
    assert len(server.asked) == 3


async def test_a_changed_file_is_downloaded_from_the_start(
    server: Server, data_directory: DataDirectory
) -> None:
    pools = await ready_pools(data_directory)

    def answer(handler: Handler) -> None:
        if len(server.asked) == 1:
            handler.send(200, b"old", Content_Length="2000000", ETag='"v0"')
        else:
            assert handler.headers["If-Range"] == '"v0"'
            handler.send(200, BODY)

    server.answer = answer
    received = await download(pools, pools.get("local"), server.url + "/a")
    assert received.path.read_bytes() == BODY


def _redirect(to: str) -> Answer:
    return lambda handler: handler.send(302, Location=to)


@pytest.mark.parametrize(
    ("answer", "error", "message"),
    [
        (lambda h: h.send(404), VmInvalidError, "404 Not Found"),
        (lambda h: h.send(403), VmInvalidError, "add credentials|Add credentials"),
        (lambda h: h.send(503), VmUnavailableError, "503 Service Unavailable"),
        (_redirect("/again"), VmInvalidError, "more than 10 redirects"),
        (_redirect("file:///etc/passwd"), VmInvalidError, "neither http nor https"),
        (_redirect("ftp://127.0.0.1/x"), VmInvalidError, "neither http nor https"),
        (
            lambda h: h.send(200, BODY, Content_Length="4000000"),
            VmUnavailableError,
            "3000000 of 4000000",
        ),
        (
            lambda h: h.send(200, Content_Length=str(2**60)),
            VmCapacityError,
            r"a\.img",
        ),
        (lambda h: h.wfile.write(b"SSH-2.0-OpenSSH_9.2\r\n"), VmUnavailableError, "SSH-2.0"),
        (
            lambda h: h.wfile.write(b"HTTP/1.1 302 Found\r\nLocation /a?pw\r\n\r\n"),
            VmUnavailableError,
            "invalid",
        ),
        (
            lambda h: h.send(200, b"5\r\nab", Content_Length="", Transfer_Encoding="chunked"),
            VmUnavailableError,
            "truncated",
        ),
        (lambda h: None, VmUnavailableError, "response is missing"),
    ],
)
async def test_a_failure_names_its_cause_and_a_remedy(
    answer: Answer,
    error: type[VmError],
    message: str,
    server: Server,
    data_directory: DataDirectory,
    no_leaks: None,
) -> None:
    pools = await ready_pools(data_directory)
    server.answer = answer
    with pytest.raises(error, match=message) as caught:
        await download(pools, pools.get("local"), server.url.replace("//", "//me:pw@") + "/a.img")
    assert "pw" not in str(caught.value)
    assert caught.value.remedy
    assert not list(pools.get("local").incoming.iterdir())


async def test_a_stalled_download_can_be_cancelled_and_times_out(
    server: Server,
    data_directory: DataDirectory,
    monkeypatch: pytest.MonkeyPatch,
    no_leaks: None,
) -> None:
    pools = await ready_pools(data_directory)
    over = threading.Event()

    def answer(handler: Handler) -> None:
        handler.send(200, BODY[:1000], Content_Length=str(len(BODY)))
        handler.wfile.flush()
        over.wait(DEADLINE)

    server.answer = answer
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(download, pools, pools.get("local"), server.url + "/a")
            while not server.asked:
                await trio.sleep(0.01)
            await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        assert not over.is_set()
        assert not list(pools.get("local").incoming.iterdir())
        monkeypatch.setattr(module, "IDLE_TIMEOUT_SECONDS", 0.05)
        with pytest.raises(VmUnavailableError, match=r"timed out after 0\.05 s"):
            await download(pools, pools.get("local"), server.url + "/a")
    finally:
        over.set()


async def test_a_server_must_show_a_certificate_that_this_host_trusts(
    server: Server,
    data_directory: DataDirectory,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    no_leaks: None,
) -> None:
    pools = await ready_pools(data_directory)
    certificate, key = tmp_path / "certificate", tmp_path / "key"
    _certify(certificate, key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    server.handle_error = lambda request, address: None  # type: ignore[method-assign, assignment]
    url = server.url.replace("http:", "https:")
    with pytest.raises(VmInvalidError, match="not trusted"):
        await download(pools, pools.get("local"), url)
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    server.answer = lambda handler: handler.part(1_000_000)
    received = await download(pools, pools.get("local"), url)
    assert received.path.read_bytes() == BODY
    with forward_proxy() as proxy:
        monkeypatch.setenv("https_proxy", proxy.url.replace("//", "//me:pw@"))
        received = await download(pools, pools.get("local"), url)
    assert received.path.read_bytes() == BODY
    assert set(proxy.asked) == {f"CONNECT 127.0.0.1:{server.server_port}"}
    assert "Proxy-Authorization: Basic bWU6cHc=" in proxy.heads[0]
    assert "Proxy-Authorization" not in server.asked[-1][1]
    monkeypatch.setenv("http_proxy", url)
    received = await download(pools, pools.get("local"), "http://images.test/a")
    assert received.path.read_bytes() == BODY
    assert server.asked[-1][0] == "http://images.test/a"


def _certify(certificate: Path, key: Path) -> None:
    subprocess.run(
        ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1",
         "-nodes", "-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1",
         "-keyout", key, "-out", certificate],
        check=True,
        capture_output=True,
    )  # fmt: skip


async def test_a_proxy_of_the_environment_is_used(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    pools = await ready_pools(data_directory)
    monkeypatch.setenv("http_proxy", server.url.replace("//", "//me:pw@"))
    monkeypatch.setenv("no_proxy", "")
    received = await download(pools, pools.get("local"), "http://images.invalid/a.img")
    assert received.path.read_bytes() == BODY
    path, headers = server.asked[0]
    assert path == "http://images.invalid/a.img"
    assert headers["Host"] == "images.invalid"
    assert headers["Proxy-Authorization"] == "Basic bWU6cHc="


async def test_the_proxy_is_chosen_anew_after_a_redirect(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    pools = await ready_pools(data_directory)
    named = server.url.replace("127.0.0.1", "images.test")
    # http.server sends a header's characters as ISO-8859-1: these are the bytes of a UTF-8 ü.
    next_of = {"/a": f"{server.url}/b \xc3\xbc", "/b%20%C3%BC": f"{named}/c"}
    server.answer = lambda handler: (
        handler.send(302, Location=next_of[handler.path])
        if handler.path in next_of
        else handler.send(200, BODY)
    )
    with forward_proxy() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url.replace("//", "//me:pw@"))
        monkeypatch.setenv("no_proxy", "localhost,127.0.0.0/24")
        received = await download(pools, pools.get("local"), f"{named}/a")
    assert received.path.read_bytes() == BODY
    assert proxy.asked == [f"GET {named}/a", f"GET {named}/c"]
    assert "Proxy-Authorization" not in server.asked[1][1]


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_proxy_that_wants_a_login_is_not_taken_for_the_server(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch, scheme: str
) -> None:
    pools = await ready_pools(data_directory)
    with forward_proxy() as proxy:
        proxy.refusal = 407
        monkeypatch.setenv("ALL_PROXY", proxy.url)
        with pytest.raises(VmInvalidError, match=r"\(from ALL_PROXY\) requires a login"):
            await download(pools, pools.get("local"), f"{scheme}://images.test/a")


async def test_an_address_that_is_refused_is_not_reached_through_a_proxy_either(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    pools = await ready_pools(data_directory)
    monkeypatch.setattr(module, "is_link_local_address", lambda address: address == "127.0.0.2")
    monkeypatch.setenv("http_proxy", server.url)
    with pytest.raises(VmInvalidError, match="link-local"):
        await download(pools, pools.get("local"), "http://127.0.0.2/a")
    assert server.asked == []


@pytest.mark.parametrize(
    "url",
    ["", "debian.qcow2", "/tmp/a", "file:///etc/passwd", "http://", "http://a:b/", "http://a/\r\nX: y",
     "ftp://a/b", "http://a b/", "http://[::1/"],
)  # fmt: skip
def test_what_is_no_url_is_refused(url: str) -> None:
    with pytest.raises(VmInvalidError, match="invalid image URL"):
        parse(url)


def test_credentials_follow_a_redirect_to_the_same_server_alone() -> None:
    here = parse("https://me:pw@example.com/a?b=c")
    assert follow_redirect(here, "../d", verified=False).userinfo == here.userinfo
    assert follow_redirect(here, "https://example.com:444/d", verified=False).userinfo == ""
    assert follow_redirect(here, "//other.example.com/d", verified=False).userinfo == ""


def test_a_redirect_to_http_requires_a_checksum() -> None:
    here = parse("https://example.com/a")
    with pytest.raises(VmInvalidError, match="from https to"):
        follow_redirect(here, "http://example.com/a", verified=False)
    assert follow_redirect(here, "http://example.com/a", verified=True) == parse(
        "http://example.com/a"
    )


def test_link_local_addresses_are_recognised() -> None:
    assert is_link_local_address("169.254.1.1")
    assert is_link_local_address("::ffff:169.254.1.1")
    assert is_link_local_address("fe80::1%eth0")
    assert not is_link_local_address("127.0.0.1")
    assert not is_link_local_address("192.168.1.1")


async def test_the_connected_address_is_checked_before_a_request_is_sent(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch, no_leaks: None
) -> None:
    pools = await ready_pools(data_directory)
    monkeypatch.setattr(module, "is_link_local_address", lambda address: address == "127.0.0.1")
    with pytest.raises(VmInvalidError, match="link-local"):
        await download(pools, pools.get("local"), server.url.replace("127.0.0.1", "localhost"))
    assert server.asked == []


async def test_content_is_not_decoded_and_signed_urls_are_not_logged(
    server: Server, data_directory: DataDirectory, caplog: pytest.LogCaptureFixture
) -> None:
    pools, body = await ready_pools(data_directory), gzip.compress(b"image")
    server.answer = lambda handler: (
        handler.send(302, Location="/b?signature=secret")
        if handler.path.startswith("/a")
        else handler.send(200, body, Content_Encoding="gzip")
    )
    with caplog.at_level(logging.DEBUG):
        received = await download(pools, pools.get("local"), server.url + "/a?token=secret")
    assert received.path.read_bytes() == body
    assert server.asked[1][1]["Accept-Encoding"] == "identity"
    assert "secret" not in caplog.text


async def test_a_full_disk_is_not_retried_as_a_network_error(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch, no_leaks: None
) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(28, "No space left on device")

    pools = await ready_pools(data_directory)
    monkeypatch.setattr(module, "CHUNK_BYTES", 1)
    monkeypatch.setattr(module.SparseFileWriter, "write", fail)
    with pytest.raises(VmCapacityError):
        await download(pools, pools.get("local"), server.url + "/a")
    assert len(server.asked) == 1


async def test_a_refused_connection_is_reported_and_a_portless_proxy_falls_back(
    server: Server, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    pools = await ready_pools(data_directory)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        with pytest.raises(VmUnavailableError, match="Connection refused"):
            await download(pools, pools.get("local"), f"http://127.0.0.1:{port}/a")
        monkeypatch.setitem(proxies._DEFAULT_PORTS, "http", port)
        monkeypatch.setattr(proxies, "FALLBACK_PORT", server.server_port)
        monkeypatch.setenv("http_proxy", "127.0.0.1")
        await download(pools, pools.get("local"), "http://images.test/a")
        monkeypatch.setenv("http_proxy", f"127.0.0.1:{port}")
        with pytest.raises(VmUnavailableError, match=r"http_proxy\) is unreachable"):
            await download(pools, pools.get("local"), "http://images.test/a")
    assert [path for path, _ in server.asked] == ["http://images.test/a"]
