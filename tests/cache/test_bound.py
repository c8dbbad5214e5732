"""The bound: nobody who asks later than max_staleness after a loader began gets its value.

Three nodes work on a few keys at random while server and connections fail at random, and no node is
told what another changes. Each value is the time at which it was made, on the clock the caches live by,
so that a slow machine makes nothing look staler than it was: a failure here is the cache's. Delays that
only a busy machine brings about are chosen in test_bound_on_a_controlled_clock.py.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import ExitStack

import pytest
import trio

from bench.backends.proxy import Proxy
from bench.servers.redis import RedisServer
from novacron.cache.redis_client import POOL_SIZE
from novacron.pacing import clock
from tests.cache.redis_nodes import Node, new_prefix
from tests.waiting import DEADLINE

pytestmark = pytest.mark.slow

BOUND = 0.4
KEYS = [f"key {number}" for number in range(4)]


class Reader:
    def __init__(self, node: Node, seed: int) -> None:
        self.cache = node.cache
        self.random = random.Random(seed)
        self.reads = 0

    def check(self, value: bytes | None, asked: float, how: str) -> None:
        if value is not None:
            self.reads += 1
            age = asked - float(value)
            assert age <= BOUND, f"{how}: what was made {age:.3f} s ago"

    async def step(self) -> None:
        key, asked = self.random.choice(KEYS), clock.boot()
        match self.random.randrange(12):
            case 0 | 1:
                await self.cache.delete(key)
            case 2 | 3 | 4 | 5:
                self.check(await self.cache.get(key), asked, "get")
            case _:
                self.check(await self.cache.get_or_load(key, self.load), asked, "get_or_load")
        asked = clock.boot()
        self.check(self.cache.get_nowait(key), asked, "get_nowait")

    async def load(self) -> bytes:
        made = clock.boot()
        await trio.sleep(self.random.choice([0, 0.01, BOUND * 1.5 * self.random.random()]))
        return b"%f" % made


async def again_and_again(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        await step()
        await trio.sleep(0.001)


async def faults(server: RedisServer, proxies: list[Proxy], chance: random.Random) -> None:
    kinds = ["pause", "restart", "cut", "silent", "flush"]
    for kind in chance.sample(kinds, len(kinds)):
        await trio.sleep(chance.uniform(0.1, 0.4))
        proxy = chance.choice(proxies)
        match kind:
            case "pause":
                server.pause()
                await trio.sleep(BOUND * 1.5)
                server.resume()
            case "restart":
                await trio.to_thread.run_sync(server.restart)  # with what it had
            case "cut":
                proxy.reset_connections()
            case "silent":
                # Half open: the connection stands, and nothing comes through.
                proxy.mode("silent")
                await trio.sleep(BOUND)
                proxy.mode("pass")
            case _:
                server.command("FLUSHALL")


@pytest.mark.parametrize("seed", [0, 1])
async def test_no_value_is_served_longer_after_its_loader_began(seed: int) -> None:
    with trio.fail_after(DEADLINE), ExitStack() as stack:
        server = stack.enter_context(RedisServer(durable=True))
        proxies = [stack.enter_context(Proxy(("127.0.0.1", server.port))) for _ in range(3)]
        prefix = new_prefix()
        nodes = [
            Node(prefix, proxy.port, max_staleness=BOUND, timeout=0.15, connect_timeout=2)
            for proxy in proxies
        ]
        async with trio.open_nursery() as nursery:
            for node in nodes:
                await node.start(nursery)
            readers = [Reader(node, seed * 100 + each) for each in range(4) for node in nodes]
            for reader in readers:
                nursery.start_soon(again_and_again, reader.step)
            await faults(server, proxies, random.Random(seed))
            for node in nodes:
                await node.wait_usable()
            await trio.sleep(BOUND)
            nursery.cancel_scope.cancel()
        assert all(reader.reads for reader in readers)
        assert all(node.client.connections > POOL_SIZE for node in nodes)
