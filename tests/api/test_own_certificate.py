"""The operator's own certificate on a real node, with real handshakes."""

from __future__ import annotations

import io
import socket
import ssl
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
import trio
from cryptography.hazmat.primitives.asymmetric import rsa
from trio_websocket import open_websocket_url

from novacron import observe
from novacron.api import Api
from novacron.cli import main
from novacron.cli.client import context_client
from novacron.cli.context_file import Context
from novacron.cluster.errors import JoinRefusedError
from novacron.cluster.trust.authority_client import request_join
from novacron.component import NodeState
from novacron.errors import ApiError
from novacron.orchestration.checks.doctor.api_certificate import check_api_certificate
from novacron.security.errors import CertificateError
from novacron.security.pki import api_certificate, api_certificate_files
from novacron.security.pki.join_tokens import JoinTokenText
from tests.api.grpc.client import DIRECT, Client
from tests.api.logins.people import PASSWORD
from tests.api.logins.people import cheap_hashes as cheap_hashes
from tests.api.logins.people import patience as patience
from tests.api.nodes import Node, running
from tests.security.issuing import der
from tests.security.own_certificate import NAME, Certbot
from tests.waiting import DEADLINE, until

SHARED = "localhost"
"""A name that the node's certificate from the cluster's CA has too."""


@pytest.fixture
def certbot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Certbot:
    """Its root is the system's trust store, and all names lead to loopback."""
    made, resolve = Certbot(tmp_path / "letsencrypt"), socket.getaddrinfo

    def to_loopback(host: Any, *more: Any, **named: Any) -> Any:
        return resolve("127.0.0.1", *more, **named)

    monkeypatch.setattr(socket, "getaddrinfo", to_loopback)
    monkeypatch.setenv("SSL_CERT_FILE", str(made.root_file))
    return made


@asynccontextmanager
async def booted(root: Path, **api: str) -> AsyncIterator[Node]:
    settings = {f"api.{key}": value for key, value in {"tls": "on", **api}.items()}
    async with running(root / "node", settings) as node:
        yield node


def port_of(node: Node) -> int:
    return int(node.view.addresses["rest"].rpartition(":")[2])


async def served(node: Node, name: str, *, as_command_line: bool = False) -> bytes:
    """Return the certificate that a client gets under *name*."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if as_command_line:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    transport = await trio.open_tcp_stream("127.0.0.1", port_of(node))
    async with trio.SSLStream(
        transport, context, server_hostname=name, https_compatible=True
    ) as tls:
        await tls.do_handshake()
        return tls.getpeercert(binary_form=True)


def gauge(name: str) -> float | None:
    [family] = [one for one in observe.collect() if one.name == f"novacron_api_certificate_{name}"]
    return family.values.get(())


def warnings(node: Node) -> list[str]:
    return [one for one in node.view.warnings() if "the API" in one]


async def diagnosis(node: Node) -> tuple[str, str]:
    finding = await check_api_certificate(node.security.api_certificate)
    return finding.status, finding.code


async def test_the_page_rest_websockets_and_grpc_serve_it(tmp_path: Path, certbot: Certbot) -> None:
    certbot.issue(NAME, SHARED)
    trust = ssl.create_default_context(cafile=certbot.root_file)
    async with booted(tmp_path, **certbot.settings) as node:
        token, port = node.real.admin_token, port_of(node)
        headers = {"authorization": f"Bearer {token}"}
        async with httpx.AsyncClient(verify=trust, trust_env=False, timeout=DEADLINE) as client:
            for name in (NAME, SHARED):
                page = await client.get(f"https://{name}:{port}/")
                assert "text/html" in page.headers["content-type"]
            who = await client.get(f"https://{NAME}:{port}/api/v1/whoami", headers=headers)
            assert who.json()["role"] == "admin"
        url, extra = f"wss://{NAME}:{port}/api/v1/events", list(headers.items())
        async with open_websocket_url(url, trust, extra_headers=extra) as events:
            await events.ping()
        material = node.security.certificates.material
        files = [certbot.root_file, material.private_key, material.certificate]
        options = [*DIRECT, ("grpc.ssl_target_name_override", SHARED)]
        for shown, secret, role in [(files[:1], token, "admin"), (files, "", "node")]:
            credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in shown))
            with grpc.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel:
                assert (await Client(channel, secret).call("Whoami")).role == role


async def test_whoever_trusts_the_clusters_ca_keeps_getting_its_certificate(
    tmp_path: Path, certbot: Certbot
) -> None:
    own = der(certbot.issue("*.example.org", SHARED))
    async with booted(tmp_path, **certbot.settings) as node:
        material = node.security.certificates.material
        clusters = await served(node, "127.0.0.1")
        assert clusters != own
        assert await served(node, "other.example.net") == clusters
        assert await served(node, SHARED) == own
        assert await served(node, NAME, as_command_line=True) == own

        def as_an_earlier_release() -> bytes | None:
            context = ssl.create_default_context(cafile=material.authority)
            context.minimum_version = ssl.TLSVersion.TLSv1_3
            with (
                socket.create_connection((SHARED, port_of(node)), DEADLINE) as plain,
                context.wrap_socket(plain, server_hostname=SHARED) as tls,
            ):
                return tls.getpeercert(binary_form=True)

        assert await trio.to_thread.run_sync(as_an_earlier_release) == clusters

        # The token is sent only to the pinned CA, so its refusal shows that the pin held.
        token = JoinTokenText("0" * 16, f"ncj_{'0' * 16}_{'s' * 43}", material.authorities[0])
        join = partial(request_join, NAME, port_of(node), token, b"request", now=time.time)
        with pytest.raises(JoinRefusedError):
            await trio.to_thread.run_sync(join)

        await node.security.renew_certificate()
        assert await served(node, SHARED, as_command_line=True) not in (own, clusters)
        assert await served(node, SHARED) == own


async def test_the_command_line_finds_the_certificate_that_it_trusts(
    tmp_path: Path, certbot: Certbot, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NOVACRON_CONTEXT")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))

    async def run(line: str, *typed: str) -> None:
        monkeypatch.setattr("sys.stdin", io.StringIO("\n".join([*typed, ""])))
        assert await trio.to_thread.run_sync(main, line.split()) == 0, line

    certbot.issue(NAME, SHARED)
    async with booted(tmp_path, **certbot.settings) as node:
        port, pinned = port_of(node), node.directory.pki / "ca.pem"
        await run(
            f"user add ada --role viewer --no-totp --data-dir {node.directory.root}", PASSWORD
        )
        logins = {
            "system": f"{NAME}:{port}",
            "shared": f"{SHARED}:{port}",
            "company": f"{SHARED}:{port} --ca-file {certbot.root_file}",
            "pinned": f"{SHARED}:{port} --ca-file {pinned}",
        }
        for context, address in logins.items():
            await run(f"login https://{address} --context {context}", "ada", PASSWORD)
        certbot.issue(NAME, SHARED)
        assert (await node.real[Api].reread("api.certificate")).applied == ["api.certificate"]
        for context in logins:
            await run(f"whoami --context {context}")

        client = context_client(Context(f"https://{SHARED}:{port}", ""), with_token=False)
        async with await client.connect_stream() as stream:
            assert ("DNS", NAME) in stream.getpeercert()["subjectAltName"]

        stranger = Certbot(tmp_path / "stranger").root_file
        for name, ca_file in [(NAME, pinned), (SHARED, stranger)]:
            wrong = Context(f"https://{name}:{port}", "", str(ca_file))
            with pytest.raises(ApiError) as caught:
                await trio.to_thread.run_sync(context_client(wrong, with_token=False).get, "login")
            assert "api.certificate" in caught.value.remedy


async def test_a_renewal_is_loaded_once_it_is_complete(
    tmp_path: Path,
    certbot: Certbot,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(api_certificate, "POLL_SECONDS", 0.02)
    first = certbot.issue()
    async with booted(tmp_path, **certbot.settings) as node:
        assert await diagnosis(node) == ("ok", "")
        staging = Certbot(tmp_path / "staging")
        second = staging.issue(key=rsa.generate_private_key(65537, 2048))
        certbot.chain.write_bytes(staging.chain.read_bytes())
        await until(lambda: "does not match" in str(warnings(node)))
        assert "keeps the previous certificate" in warnings(node)[0]
        assert await served(node, NAME) == der(first)
        assert await diagnosis(node) == ("warning", "api_certificate.unusable")
        assert gauge("unusable") == 1
        assert sum("does not match" in one for one in caplog.messages) == 1

        certbot.key.write_bytes(staging.key.read_bytes())
        await until(lambda: not warnings(node))
        assert await served(node, NAME) == der(second)
        assert gauge("unusable") == gauge("expiring") == 0
        end = second.not_valid_after_utc.timestamp()
        assert gauge("expiry_timestamp_seconds") == end

        certificate = node.security.api_certificate
        monkeypatch.setattr(certificate, "_now", lambda: end - 86400)
        assert await diagnosis(node) == ("warning", "api_certificate.expiring")
        assert gauge("expiring") == 1
        monkeypatch.setattr(certificate, "_now", lambda: end)
        assert await diagnosis(node) == ("failed", "api_certificate.expired")
        assert f"{NAME} expired at" in warnings(node)[0]


async def test_a_node_boots_without_its_files_and_the_doctor_says_so(
    tmp_path: Path, certbot: Certbot
) -> None:
    async with booted(tmp_path, **certbot.settings) as node:
        assert node.view.state is NodeState.READY
        assert "serves only the cluster's certificate" in warnings(node)[0]
        assert await served(node, NAME) == await served(node, "127.0.0.1")
        command = ["whoami", "--data-dir", str(node.directory.root)]
        assert await trio.to_thread.run_sync(main, command) == 0
        async with node.client() as client:
            url = f"https://127.0.0.1:{port_of(node)}/api/v1/node/doctor"
            findings = (await client.post(url, json={})).json()["findings"]
        [finding] = [one for one in findings if one["check"] == "api-certificate"]
        assert (finding["status"], finding["code"]) == ("failed", "api_certificate.unusable")

        leaf = certbot.issue()
        assert await diagnosis(node) == ("ok", "")
        assert await served(node, NAME) == der(leaf)


async def test_a_node_boots_while_the_files_hang(
    tmp_path: Path, certbot: Certbot, monkeypatch: pytest.MonkeyPatch
) -> None:
    mounted = threading.Event()
    monkeypatch.setattr(api_certificate_files, "load", lambda *given: mounted.wait())
    monkeypatch.setattr(api_certificate, "BOOT_WAIT_SECONDS", 0.01)
    monkeypatch.setattr(api_certificate, "READ_TIMEOUT_SECONDS", 0.05)
    try:
        async with booted(tmp_path, **certbot.settings) as node:
            await until(lambda: "does not respond" in str(warnings(node)))
            assert await served(node, NAME) == await served(node, "127.0.0.1")
    finally:
        mounted.set()


async def test_a_reload_turns_it_on_and_off_and_refuses_unusable_files(
    tmp_path: Path, certbot: Certbot
) -> None:
    own = der(certbot.issue())
    async with booted(tmp_path) as node:
        api, off = node.real[Api], node.settings
        clusters = await served(node, NAME)
        await api.reload(off.model_copy(update=certbot.settings))
        assert await served(node, NAME) == own
        assert (await api.reread("api.certificate")).applied == []

        for wrong, cause in [
            ({"certificate": str(certbot.key), "certificate_key": str(certbot.chain)}, "swapped"),
            ({"certificate_key": str(certbot.key)}, "is not set"),
        ]:
            with pytest.raises(CertificateError, match=cause):
                await api.reload(off.model_copy(update=wrong))
            assert await served(node, NAME) == own

        certbot.key.unlink()
        with pytest.raises(CertificateError, match="No such file"):
            await api.reread("api.certificate")
        assert warnings(node)
        await api.reload(off)
        assert await served(node, NAME) == clusters
        assert (warnings(node), gauge("unusable")) == ([], None)


async def test_a_node_without_tls_says_why_it_serves_no_certificate(
    tmp_path: Path, certbot: Certbot
) -> None:
    certbot.issue()
    async with booted(tmp_path, tls="auto", **certbot.settings) as node:
        [warning] = [one for one in (await node.get("/status"))["warnings"] if "the API" in one]
        assert warning.endswith("[api.tls]")
