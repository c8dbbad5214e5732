"""Alerts and traces through ``monitoring.proxy``."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from novacron.monitoring.delivery import DeliveryError, Endpoint
from tests.forward_proxy import ForwardProxy, clear_variables, forward_proxy


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[ForwardProxy]:
    clear_variables(monkeypatch)
    with forward_proxy() as found:
        monkeypatch.setenv("all_proxy", found.url.replace("//", "//me:hush@"))
        yield found


async def post(url: str, proxy: str | None) -> None:
    await Endpoint(url, "key", None, None, "/v1/traces", proxy=proxy).post(b"{}", "text/plain")


async def test_the_variables_count_once_the_key_says_so(
    proxy: ForwardProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    with forward_proxy() as collector:
        collector.refusal = 200
        url = f"http://127.0.0.1:{collector.port}"
        await post(url, None)
        assert proxy.asked == []
        await post(url, "env")
        monkeypatch.setenv("no_proxy", "127.0.0.0/8")
        await post(url, "env")
    assert proxy.asked == [f"POST {url}/v1/traces"]
    assert collector.asked == ["POST /v1/traces"] * 3
    assert ["Proxy-Authorization" in collector.heads[i] for i in (0, 2)] == [False, False]


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_proxy_that_refuses_is_named(proxy: ForwardProxy, scheme: str) -> None:
    proxy.refusal = 407
    with pytest.raises(DeliveryError) as raised:
        await post(f"{scheme}://collector.test", "env")
    assert raised.value.key == "monitoring.proxy"
    assert "all_proxy" in raised.value.why
    assert "hush" not in str(raised.value)


async def test_a_direct_failure_names_the_unused_variable(
    proxy: ForwardProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unknown(*arguments: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    with pytest.raises(DeliveryError, match=r"DNS .* all_proxy .*not used"):
        await post("http://collector.test", None)
