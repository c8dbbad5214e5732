"""Which proxy is chosen, held against the real curl."""

from __future__ import annotations

import os
import socket
import subprocess
from collections.abc import Iterator

import pytest

from novacron.egress import outbound, proxies
from novacron.parsing import urls
from tests.forward_proxy import ForwardProxy, forward_proxy
from tests.waiting import DEADLINE

Servers = dict[str, ForwardProxy]


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    with forward_proxy() as a, forward_proxy() as b, forward_proxy() as direct:
        a.refusal = b.refusal = direct.refusal = 403
        yield {"A": a, "B": b, "direct": direct}


def choices(servers: Servers, url: str, variables: dict[str, str], option: str = "") -> set[str]:
    """Where curl connects and where we would. A and B stand for the two proxies."""
    environ = {
        name: servers[value].url if value in servers else value for name, value in variables.items()
    }
    option = option and servers[option].url
    for server in servers.values():
        server.heads.clear()
    # Without a proxy it ends at our server too, whatever the URL's host.
    command = ["curl", "-q", "-s", "--connect-to", f"::127.0.0.1:{servers['direct'].port}", url]
    command += ["--proxy", option] if option else []
    subprocess.run(
        command, env={"PATH": os.environ["PATH"], **environ}, timeout=DEADLINE, check=False
    )
    [curls] = [name for name, server in servers.items() if server.heads]
    parts = urls.parse(url)
    proxy = proxies.select(option or proxies.FROM_ENVIRONMENT, parts.scheme, parts.host, environ)
    ours = next((name for name in "AB" if proxy and proxy.port == servers[name].port), "direct")
    return {curls, ours}


@pytest.mark.parametrize(
    ("host", "no_proxy", "expected"),
    [
        ("a.test", "*", "direct"),
        ("a.test", "b.test,*", "A"),
        ("x.a.test", "*.a.test", "A"),
        ("x.a.test", "a.test", "direct"),
        ("a.test", ".a.test", "direct"),
        ("xa.test", "a.test", "A"),
        ("X.A.test.", "b.test , a.TEST", "direct"),
        ("a.test", ",,a.test.", "direct"),
        ("a.test:8080", "a.test:8080", "A"),
        ("localhost", "127.0.0.1", "A"),
        ("127.0.0.5", "localhost,127.0.0.0/24", "direct"),
        ("127.0.1.5", "127.0.0.0/24", "A"),
        ("127.0.0.130", "127.0.0.129/25", "direct"),
        ("127.0.0.5", "127.0.0.5", "direct"),
        ("127.0.0.5", "0.5,127.0.0.0/33,::1", "A"),
        ("127.0.0.5", "0.0.0.0/0", "A"),
        ("[::1]:8080", "::1", "direct"),
        ("[::1]", "fd00::/8", "A"),
    ],
)
def test_no_proxy_is_read_as_curl_reads_it(
    servers: Servers, host: str, no_proxy: str, expected: str
) -> None:
    variables = {"http_proxy": "A", "no_proxy": no_proxy}
    assert choices(servers, f"http://{host}/", variables) == {expected}


@pytest.mark.parametrize(
    ("scheme", "variables", "option", "expected"),
    [
        ("http", {"HTTP_PROXY": "A", "https_proxy": "B"}, "", "direct"),
        ("https", {"http_proxy": "A", "HTTPS_PROXY": "B"}, "", "B"),
        ("https", {"https_proxy": "A", "HTTPS_PROXY": "B"}, "", "A"),
        ("http", {"http_proxy": "", "ALL_PROXY": "B"}, "", "B"),
        ("http", {"http_proxy": "A", "all_proxy": "B"}, "", "A"),
        ("http", {"http_proxy": "A", "NO_PROXY": "a.test"}, "", "direct"),
        ("http", {"http_proxy": "A", "no_proxy": "b.test", "NO_PROXY": "a.test"}, "", "A"),
        ("http", {"http_proxy": "A"}, "B", "B"),
        ("http", {"no_proxy": "a.test"}, "B", "direct"),
    ],
)
def test_proxy_variables_have_the_same_precedence_as_in_curl(
    servers: Servers, scheme: str, variables: dict[str, str], option: str, expected: str
) -> None:
    assert choices(servers, f"{scheme}://a.test/", variables, option) == {expected}


@pytest.mark.parametrize(
    ("scheme", "environ", "expected"),
    [
        ("http", {"HTTP_PROXY": "p:1", "all_proxy": "q:2"}, "http://p:1"),
        ("http", {"HTTP_PROXY": "p:1", "http_proxy": "q:2"}, "http://q:2"),
        ("http", {"http_proxy": "p:1", "no_proxy": "a.test:8080"}, None),
        ("http", {"http_proxy": "p:1", "no_proxy": "a.test:8081"}, "http://p:1"),
        ("https", {"https_proxy": "https://p:1"}, "http://p:1"),
        ("http", {"http_proxy": "https://p:1"}, "https://p:1"),
        ("https", {"all_proxy": "socks5://p:1"}, None),
        ("https", {"ALL_PROXY": "p:1"}, "http://p:1"),
    ],
)
def test_downloads_accept_the_proxy_settings_of_earlier_releases(scheme, environ, expected) -> None:
    proxy = proxies.select_for_download(scheme, "a.test", 8080, environ)
    assert (proxy and proxy.url_without_credentials) == expected


def test_a_proxy_without_a_port_falls_back_to_the_former_default_port(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Not a shared one: nothing waits for it to note this connection, which a later test would count.
    with forward_proxy() as earlier, socket.socket() as closed:
        monkeypatch.setattr(proxies, "FALLBACK_PORT", earlier.port)
        closed.bind(("127.0.0.1", 0))
        proxy = proxies.parse("127.0.0.1")._replace(port=closed.getsockname()[1])
        earlier.refusal = 200
        with outbound.dial("a.test", 80, proxy, 60) as connection:
            assert connection.getpeername()[1] == earlier.port


def test_the_bypass_note_names_no_proxy_when_it_matches_host_and_port() -> None:
    environ = {"HTTP_PROXY": "p:1", "no_proxy": "a.test:8080"}
    assert "no_proxy matches" in proxies.bypass_note("http", "a.test", environ, port=8080)


def test_no_proxy_matches_ipv6_ranges_as_curl_documents() -> None:
    """curl 7.88 itself compares IPv6 addresses as text."""
    assert proxies.matches_no_proxy("fd00::1%eth0", "10.0.0.0/8,FC00::/7")
    assert proxies.matches_no_proxy("::1", "0:0::1")
    assert not proxies.matches_no_proxy("fe00::1", "fc00::/7")


def test_a_proxy_has_curls_defaults_and_shows_no_login() -> None:
    proxy = proxies.parse("me:s%40cret@Proxy.test", "https_proxy")
    assert str(proxy) == "the proxy http://proxy.test:1080 (from https_proxy)"
    assert proxy.headers == {"Proxy-Authorization": "Basic bWU6c0BjcmV0"}
    assert "cret" not in repr(proxy)


@pytest.mark.parametrize(
    "text",
    [
        "socks5://me:4711@a.test",
        "http://me:4711/x@a.test",
        "http://me:4711@a.test:x",
        "me:x@4711/x@a.test",
    ],
)
def test_an_invalid_proxy_error_names_the_variable_and_hides_the_password(text: str) -> None:
    with pytest.raises(proxies.ProxyError, match="in all_proxy") as raised:
        proxies.select("env", "https", "b.test", {"all_proxy": text})
    assert raised.value.permanent
    assert "4711" not in str(raised.value)
