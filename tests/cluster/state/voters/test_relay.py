"""Whom the relay for moved members serves. ``test_process.py`` has etcd dial through it."""

from __future__ import annotations

import re
from types import SimpleNamespace

import pytest
import trio

from novacron.cluster.state.voters.proxy import connect_through
from novacron.cluster.state.voters.relay import EtcdRelay
from tests.waiting import DEADLINE

OLD_ADDRESS = "127.0.1.9:7404"


async def test_only_a_request_with_the_password_and_a_route_reaches_a_member() -> None:
    async def wait_instead_of_tls(_host: str) -> None:
        await trio.sleep_forever()

    relay = EtcdRelay(None, "node", SimpleNamespace(relay=None))
    relay._tls_contexts = wait_instead_of_tls
    [member] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    relay.routes = {OLD_ADDRESS: f"127.0.0.1:{member.socket.getsockname()[1]}"}
    with trio.fail_after(DEADLINE):
        async with member, trio.open_nursery() as nursery:
            url = await nursery.start(relay.run)
            with pytest.raises(ConnectionError):
                await connect_through(re.sub(r":\w+@", ":wrong@", url), OLD_ADDRESS)
            with pytest.raises(ConnectionError):
                await connect_through(url, "127.0.1.9:7405")
            async with await connect_through(url, OLD_ADDRESS), await member.accept():
                nursery.cancel_scope.cancel()
