"""A node's URL, the proxy of a context, and who is named when a connection fails."""

from __future__ import annotations

import datetime
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from novacron.cli import streams
from novacron.cli.certificate_dates import explain
from novacron.cli.client import NodeClient, context_client
from novacron.cli.context_file import Context
from novacron.cluster.errors import AuthorityUnreachableError
from novacron.errors import ApiError
from novacron.security.pki.join_tokens import JoinTokenText
from tests.cli.conftest import Answers, Server
from tests.cli.streams import Peer
from tests.forward_proxy import ForwardProxy, clear_variables, forward_proxy
from tests.waiting import DEADLINE

Run = Callable[..., tuple[int, str, str]]
HOUR = 3600


@pytest.fixture(autouse=True)
def _home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A token file, and a DNS that knows no name."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    clear_variables(monkeypatch)
    monkeypatch.chdir(tmp_path)
    Path("token").write_text("nct_1\n")
    resolve = socket.getaddrinfo

    def loopback_only(host: str, port: int, family: int = 0, kind: int = 0) -> object:
        if host != "127.0.0.1":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(host, port, family, kind)

    monkeypatch.setattr(socket, "getaddrinfo", loopback_only)


@pytest.fixture
def proxy() -> Iterator[ForwardProxy]:
    with forward_proxy() as found:
        yield found


def client(address: str, proxy: str = "", ca_file: str = "") -> NodeClient:
    return context_client(Context(address, "token", ca_file, proxy))


def error_of(client: NodeClient) -> ApiError:
    with pytest.raises(ApiError) as raised:
        client.get("status")
    return raised.value


async def first_message(client: NodeClient) -> object:
    async with streams.open_stream(client, "console", "the console") as stream:
        return await stream.receive()


@contextmanager
def tls_node(begins_in_hours: int, clock_ahead_hours: int = 0) -> Iterator[int]:
    """The port of a server for node.test, whose certificate in ca.pem is valid for two hours."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "node.test")])
    start = datetime.datetime.now(datetime.UTC) + datetime.timedelta(hours=begins_in_hours)
    certificate = (
        x509.CertificateBuilder(
            name, name, key.public_key(), 1, start, start + datetime.timedelta(hours=2)
        )
        .add_extension(x509.SubjectAlternativeName([x509.DNSName("node.test")]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    Path("ca.pem").write_bytes(certificate.public_bytes(pem))
    Path("key.pem").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("ca.pem", "key.pem")

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.headers["Upgrade"]:
                peer = Peer(self)
                peer.send(b"over TLS")
                peer.close()
                return
            self.send_response_only(200)
            self.send_header("Date", self.date_time_string(time.time() + clock_ahead_hours * HOUR))
            self.end_headers()
            self.wfile.write(json.dumps(dict(self.headers)).encode())

        def log_message(self, *args: object) -> None:
            """Nothing."""

    with Server(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join(DEADLINE)


@pytest.mark.parametrize(
    ("given", "url", "host_header"),
    [
        ("https://a.test", "https://a.test:443", "a.test"),
        ("HTTP://A.Test/", "http://a.test:80", "a.test"),
        (" a.test\r\n", "https://a.test:7400", "a.test:7400"),
        ("https://[FD00::1]/Vms//#/images", "https://[fd00::1]:443/Vms", "[fd00::1]"),
        ("[fd00::1%25eth0]:1", "https://[fd00::1%eth0]:1", "[fd00::1]:1"),
        ("[::1]", "http://[::1]:7400", "[::1]:7400"),
        ("LOCALHOST:1/a/../b/api/v1/", "http://localhost:1/b", "localhost:1"),
        ("https://bü.test:/ü%20", "https://bü.test:443/%C3%BC%20", "xn--b-eha.test"),
    ],
)
def test_an_address_is_read_as_a_url(given: str, url: str, host_header: str) -> None:
    assert (client(given).url, client(given).host_header) == (url, host_header)


@pytest.mark.parametrize(
    ("given", "tried"),
    [
        ("A.test", [("a.test", 7400, "")]),
        ("fd00::1", [("fd00::1", 7400, "")]),
        ("HTTPS://[fd00::1]:1/", [("fd00::1", 1, "")]),
        ("https://a.test/vms/", [("a.test", 7400, "/vms"), ("a.test", 443, "/vms")]),
    ],
)
def test_join_takes_the_same_addresses(
    run: Run, monkeypatch: pytest.MonkeyPatch, given: str, tried: list[tuple[str, int, str]]
) -> None:
    seen = []

    def unreachable(*arguments: Any, path_prefix: str, **options: object) -> None:
        seen.append((*arguments[2], path_prefix))
        raise AuthorityUnreachableError("nobody answers")

    monkeypatch.setattr("novacron.cluster.trust.join.join", unreachable)
    monkeypatch.setattr(
        "novacron.cluster.trust.addressed_token.parse_join_token",
        lambda text: JoinTokenText("id", "the secret of a join token", "hash"),
    )
    assert run("join", given, "--token", "any", "--data-dir", "data")[0] == 1
    assert seen == tried


def test_a_password_in_an_address_is_refused_and_not_repeated(run: Run) -> None:
    status, _, err = run("context", "add", "a", "https://me:hush@a.test", "--token-file", "token")
    assert status == 1
    assert "hush" not in err


def test_calls_uploads_and_websockets_take_the_proxy_and_the_path(
    run: Run, rest: Answers, proxy: ForwardProxy
) -> None:
    address = rest.address.replace("127.0.0.1", "node.test")
    rest.by_path["/vms/api/v1/whoami"] = (200, {"role": "admin"})
    rest.by_path["/vms/api/v1/upload"] = (200, {})
    rest.streams["/vms/api/v1/console"] = lambda peer: peer.send(b"login:")
    login = proxy.url.replace("//", "//me:hush@")
    url = f"http://{address}/vms/"
    said = [run("context", "add", "far", url, "--token-file", "token", "--proxy", login)]
    said += [run("context"), run("context", "--json")]
    assert [status for status, _, _ in said] == [0, 0, 0]
    assert "hush" not in str(said)
    assert json.loads(said[2][1])["contexts"][1]["proxy"] == proxy.url
    rest.by_path["/vms/api/v1/status"] = (200, {})
    assert run("status", "--context", "far")[0] == 0
    client(url, login).put("upload", [b"disk"], 4)
    assert rest.uploaded == [("/vms/api/v1/upload", {}, b"disk")]
    assert streams.run(first_message, client(url, login)) == b"login:"
    assert proxy.asked == [f"CONNECT {address}"] * 5
    assert all("Proxy-Authorization: Basic bWU6aHVzaA==" in head for head in proxy.heads)
    assert "nct_1" not in str(proxy.heads)


def test_the_proxy_of_the_environment_is_used_only_if_the_context_says_so(
    proxy: ForwardProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", proxy.url.replace("//", "//me:hush@"))
    with tls_node(-1) as port:
        address = f"node.test:{port}"
        error = error_of(client(address, "", "ca.pem"))
        assert error.code == "cli.unreachable"
        assert "resolve node.test" in error.why
        assert "HTTPS_PROXY was not used" in error.why
        assert "hush" not in str(error)
        assert proxy.asked == []
        through = client(address, "env", "ca.pem")
        headers = through.get("status")
        assert (headers["Host"], "Proxy-Authorization" in headers) == (address, False)
        assert streams.run(first_message, through) == b"over TLS"
        monkeypatch.setenv("no_proxy", ".test")
        assert "no_proxy matches" in error_of(through).why


def test_loopback_behind_a_proxy_has_tls_unless_the_address_says_otherwise(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert client("localhost", "proxy.test").tls
    assert not client("http://localhost", "proxy.test").tls
    assert not client("localhost", "env").tls
    monkeypatch.setenv("http_proxy", "proxy.test")
    assert client("localhost", "env").tls
    monkeypatch.setenv("no_proxy", "localhost")
    assert not client("localhost", "env").tls


@pytest.mark.parametrize(
    ("status", "code"), [(407, "cli.proxy"), (403, "cli.proxy"), (503, "cli.unreachable")]
)
def test_a_proxy_that_refuses_is_named(proxy: ForwardProxy, status: int, code: str) -> None:
    proxy.refusal = status
    through = client("node.test", proxy.url.replace("//", "//me:hush@"))
    with pytest.raises(ApiError) as raised:
        streams.run(first_message, through)
    for error in (error_of(through), raised.value):
        assert error.code == code
        assert error.why.startswith(f"the proxy {proxy.url} ")
        assert "hush" not in str(error)


def test_a_proxy_that_cannot_be_reached_is_named() -> None:
    error = error_of(client("node.test", "proxy.test:3128"))
    assert error.code == "cli.unreachable"
    assert "http://proxy.test:3128" in error.why
    assert "resolve proxy.test" in error.why


@pytest.mark.parametrize(
    ("status", "remedy"), [(301, "redirect"), (404, "path"), (413, "client_max_body_size")]
)
def test_a_gateway_that_answers_itself_is_named(rest: Answers, status: int, remedy: str) -> None:
    rest.by_path["/api/v1/status"] = (status, b"<html>")
    error = error_of(client(rest.address))
    assert (error.code, "gateway" in error.what) == ("cli.answer", True)
    assert remedy in error.remedy


@pytest.mark.parametrize(
    ("begins_in_hours", "clock_ahead_hours", "why", "remedy"),
    [
        (2, 0, "issued while a clock was ahead", "certificate renew"),
        (2, 3, "but the node's clock reads", "timedatectl"),
        (-3, 0, "expired at", "expired-certificate"),
    ],
)
def test_dates_are_blamed_on_a_clock_or_the_certificate_and_not_on_the_ca_file(
    proxy: ForwardProxy, begins_in_hours: int, clock_ahead_hours: int, why: str, remedy: str
) -> None:
    with tls_node(begins_in_hours, clock_ahead_hours) as port:
        through = client(f"node.test:{port}", proxy.url, "ca.pem")
        error = error_of(through)
        # Looking at the dates has not made the next connection more lenient.
        with pytest.raises(ApiError, match=why):
            streams.run(first_message, through)
    assert why in error.why
    assert remedy in error.remedy
    assert "--ca-file" not in str(error)


def test_where_the_nodes_certificate_is_valid_its_ca_is_named() -> None:
    assert "the CA certificate" in explain(0, 2 * HOUR, HOUR, HOUR)[0]


def test_a_name_that_the_certificate_lacks_is_not_blamed_on_the_ca_file() -> None:
    with tls_node(-1) as port:
        error = error_of(client(f"https://127.0.0.1:{port}", "", "ca.pem"))
    assert "mismatch" in error.why
    assert "--ca-file" not in error.remedy
