"""The values that the cache's bench reads are there for its nodes to read."""

from __future__ import annotations

from typing import Any

import pytest

from bench.backends import cache
from bench.harness import run_worker
from bench.servers.redis import RedisServer
from tests.sampling import soak_only

pytestmark = pytest.mark.slow


@soak_only
def test_nodes_find_what_was_filled_in_for_them() -> None:
    with RedisServer() as server:
        request: dict[str, Any] = {
            "subject": "redis_hits",
            "engine": "redis",
            "address": server.address,
            "prefix": cache._PREFIX,
            "tasks": 1,
            "seconds": 0.05,
        }
        cache.populate_redis(server)
        assert run_worker("bench.backends.cache_worker", request, timeout=120)["rate"] > 0
