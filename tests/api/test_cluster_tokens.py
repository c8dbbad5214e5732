"""Tokens that every node takes: looked up through the cache, and what becomes of them when the database
or the cache is away."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from novacron.cache.errors import CacheUnavailableError
from novacron.cache.memory import MemoryCache
from novacron.cluster.tokens.component import TokenConflictError
from novacron.cluster.tokens.lookups import (
    MAX_CONCURRENT_LOOKUPS,
    MAX_LOOKUP_BURST,
    ClusterTokensUnavailableError,
    LookupsLimitedError,
)
from novacron.cluster.tokens.table import MAX_TOKENS
from novacron.log.redaction import mask
from novacron.security import Principal, Role
from novacron.security.errors import TokenInvalidError, TokenLimitError, TokenNotFoundError
from tests.api.cluster import (
    BOUND,
    Cluster,
    postgresql_store,
    shared_cluster,
    table_of_tokens,
)
from tests.cache.values import put
from tests.servers import Cluster as Servers
from tests.servers import postgresql_cluster
from tests.waiting import DEADLINE

HERE = "192.0.2.7"


@pytest.fixture(scope="session")
def server() -> Iterator[Servers]:
    with postgresql_cluster() as servers:
        yield servers


@pytest.fixture(params=["sqlite", "postgresql"])
async def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Cluster]:
    with trio.fail_after(DEADLINE):
        if request.param == "sqlite":
            async with shared_cluster(tmp_path) as made:
                yield made
            return
        servers: Servers = request.getfixturevalue("server")
        settings = servers.settings(name=servers.new_database())
        async with postgresql_store(settings) as store:
            await store.execute(table_of_tokens())
            yield Cluster(store)


async def test_every_node_takes_a_token_with_its_role_and_resources(cluster: Cluster) -> None:
    id, secret = await cluster.token(resources=["tenant:acme"])
    expected = Principal("token", id, Role.OPERATOR, ("tenant:acme",))
    assert await cluster.first.authenticate(secret, HERE) == expected
    assert await cluster.second.authenticate(secret, HERE) == expected
    assert secret.startswith(f"ncc_{id}_")
    assert secret not in mask(f"Authorization: Bearer {secret}")


async def test_only_a_hash_is_in_the_database_and_not_even_that_in_the_cache(
    cluster: Cluster,
) -> None:
    id, secret = await cluster.token()
    await cluster.first.authenticate(secret, HERE)
    row = await cluster.database.real.fetch_one("SELECT * FROM api_token")
    assert secret.split("_", 2)[2] not in str(row)
    cached = await cluster.cache.get(f"api-token:{id}")
    assert cached is not None
    assert row is not None
    assert len(cached) == 32
    assert cached.hex() not in row


@pytest.mark.parametrize("wrong", ["", "x", "ncc_", "ncc__", "nct_0123456789abcdef_x", "ncc_1_2_3"])
async def test_what_is_no_token_of_the_cluster_is_nobodys(cluster: Cluster, wrong: str) -> None:
    assert await cluster.first.authenticate(wrong, HERE) is None


async def test_the_right_id_with_another_secret_is_nobodys(cluster: Cluster) -> None:
    id, secret = await cluster.token()
    for wrong in (secret + "x", secret[:-1], f"ncc_{id}_x", secret.replace("ncc_", "nct_", 1)):
        assert await cluster.first.authenticate(wrong, HERE) is None
    assert await cluster.first.authenticate(secret, HERE) is not None


async def test_a_token_that_was_read_costs_the_database_nothing_within_the_bound(
    cluster: Cluster,
) -> None:
    _, secret = await cluster.token()
    await cluster.first.authenticate(secret, HERE)
    asked = cluster.database.asked
    for _ in range(100):
        assert await cluster.first.authenticate(secret, HERE) is not None
    assert cluster.database.asked == asked
    cluster.clock.time += BOUND
    assert await cluster.first.authenticate(secret, HERE) is not None
    assert cluster.database.asked > asked


async def test_a_revocation_reaches_every_node_with_the_caches_message(cluster: Cluster) -> None:
    id, secret = await cluster.token()
    for node in (cluster.first, cluster.second):
        assert await node.authenticate(secret, HERE) is not None
    await cluster.first.revoke(id)
    for node in (cluster.first, cluster.second):
        assert await node.authenticate(secret, HERE) is None
    await cluster.second.revoke(id)


@pytest.mark.parametrize("shared", ["nothing", "memory each"])
async def test_without_a_shared_cache_it_reaches_the_others_within_the_bound(
    cluster: Cluster, shared: str
) -> None:
    make: Callable[[], Any] = (lambda: None) if shared == "nothing" else cluster.new_cache
    here, there = cluster.node(make()), cluster.node(make())
    id, secret = await cluster.token()
    assert await there.authenticate(secret, HERE) is not None
    await here.revoke(id)
    assert await here.authenticate(secret, HERE) is None
    cluster.clock.time += BOUND - 0.01
    assert await there.authenticate(secret, HERE) is not None
    cluster.clock.time += 0.01
    assert await there.authenticate(secret, HERE) is None


async def test_whoever_writes_to_the_cache_makes_no_token_and_keeps_none_past_the_bound(
    cluster: Cluster,
) -> None:
    await put(cluster.cache, "api-token:0123456789abcdef", b"\0" * 32)
    assert await cluster.first.authenticate("ncc_0123456789abcdef_x", HERE) is None
    id, secret = await cluster.token()
    assert await cluster.second.authenticate(secret, HERE) is not None
    old = await cluster.cache.get(f"api-token:{id}")
    assert old is not None
    await cluster.first.revoke(id)
    await put(cluster.cache, f"api-token:{id}", old)
    cluster.clock.time += BOUND
    await put(cluster.cache, f"api-token:{id}", old)
    assert await cluster.second.authenticate(secret, HERE) is None


async def test_a_revocation_during_a_lookup_is_not_covered_up_by_what_was_read_before(
    cluster: Cluster,
) -> None:
    id, secret = await cluster.token()
    gate = cluster.database.gate = trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.second.authenticate, secret, HERE)
        await trio.testing.wait_all_tasks_blocked()
        cluster.database.gate = None
        await cluster.first.revoke(id)
        gate.set()
    assert await cluster.second.authenticate(secret, HERE) is None


async def test_a_token_expires_on_every_node(cluster: Cluster) -> None:
    _, secret = await cluster.token(ttl=10.0)
    assert await cluster.second.authenticate(secret, HERE) is not None
    cluster.clock.time += 10.0
    assert await cluster.second.authenticate(secret, HERE) is None
    assert [entry["state"] for entry in await cluster.first.list()] == ["expired"]


async def test_while_the_database_is_away_known_tokens_work_until_the_bound(
    cluster: Cluster,
) -> None:
    _, known = await cluster.token()
    _, unknown = await cluster.token()
    assert await cluster.first.authenticate(known, HERE) is not None
    cluster.database.away = True
    assert await cluster.first.authenticate(known, HERE) is not None
    with pytest.raises(ClusterTokensUnavailableError) as caught:
        await cluster.first.authenticate(unknown, HERE)
    assert "PostgreSQL is away" in caught.value.why
    assert "connection refused" in caught.value.why
    assert "novacron token create" in caught.value.remedy
    cluster.clock.time += BOUND
    with pytest.raises(ClusterTokensUnavailableError):
        await cluster.first.authenticate(known, HERE)
    cluster.database.away = False
    for secret in (known, unknown):
        assert await cluster.first.authenticate(secret, HERE) is not None


async def test_while_the_database_is_away_only_word_of_a_change_ends_a_known_token(
    cluster: Cluster,
) -> None:
    cache = MemoryCache(max_bytes=1 << 20, ttl=300.0, max_ttl=BOUND / 4, clock=cluster.clock)
    node = cluster.node(cache)
    id, secret = await cluster.token()
    assert await node.authenticate(secret, HERE) is not None
    cluster.database.away = True
    cluster.clock.time += BOUND / 2  # the cache has nothing of it any more
    assert await node.authenticate(secret, HERE) is not None
    cache.forget(f"api-token:{id}")  # as another node's message does
    with pytest.raises(ClusterTokensUnavailableError):
        await node.authenticate(secret, HERE)


async def test_a_change_that_cannot_be_kept_says_so(cluster: Cluster) -> None:
    id, secret = await cluster.token()
    cluster.database.away = True
    with pytest.raises(ClusterTokensUnavailableError, match="create the token"):
        await cluster.token()
    with pytest.raises(ClusterTokensUnavailableError, match="cannot revoke"):
        await cluster.first.revoke(id)
    with pytest.raises(ClusterTokensUnavailableError, match="cannot list"):
        await cluster.first.list()
    cluster.database.away = False
    assert await cluster.first.authenticate(secret, HERE) is not None
    assert len(await cluster.first.list()) == 1


async def test_a_cache_that_is_away_costs_lookups_and_no_call(cluster: Cluster) -> None:
    class Away:
        async def get(self, *arguments: Any, **options: Any) -> bytes:
            raise CacheUnavailableError("the cache is not running")

        get_or_load = delete = get

        def watch(self, listener: Any) -> None:
            pass

    node = cluster.node(Away())
    id, secret = await cluster.token()
    asked = cluster.database.asked
    for _ in range(10):
        assert await node.authenticate(secret, HERE) is not None
    assert cluster.database.asked == asked + 1
    await node.revoke(id)
    assert await node.authenticate(secret, HERE) is None


async def test_guessing_is_stopped_at_the_address_it_comes_from(cluster: Cluster) -> None:
    _, secret = await cluster.token()
    asked = cluster.database.asked
    with pytest.raises(LookupsLimitedError) as caught:
        for number in range(10_000):
            await cluster.first.authenticate(f"ncc_{number:016x}_x", "198.51.100.9")
    assert caught.value.retry_after > 0
    assert cluster.database.asked - asked <= MAX_LOOKUP_BURST + 1
    assert await cluster.first.authenticate(secret, HERE) is not None


async def test_an_id_that_is_nobodys_is_not_asked_for_again_and_fills_no_cache(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await cluster.first.authenticate("ncc_0123456789abcdef_x", HERE) is None
    asked = cluster.database.asked
    for _ in range(1000):
        assert await cluster.first.authenticate("ncc_0123456789abcdef_y", HERE) is None
    assert cluster.database.asked == asked
    assert cluster.cache.statistics()["entries"] == 0
    monkeypatch.setattr("novacron.cluster.tokens.component.MAX_UNKNOWN_IDS", 3)
    for number in range(5):
        await cluster.first.authenticate(f"ncc_{number}_x", HERE)
    assert len(cluster.first._unknown) == 3


async def test_lookups_do_not_pile_up_behind_a_slow_database(cluster: Cluster) -> None:
    gate = cluster.database.gate = trio.Event()

    async def ask(number: int) -> None:
        await cluster.first.authenticate(f"ncc_{number:016x}_x", HERE)

    async with trio.open_nursery() as nursery:
        for number in range(MAX_CONCURRENT_LOOKUPS):
            nursery.start_soon(ask, number)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(ClusterTokensUnavailableError, match="cannot check"):
            await ask(MAX_CONCURRENT_LOOKUPS)
        gate.set()
    await ask(MAX_CONCURRENT_LOOKUPS)


async def test_many_calls_with_one_new_token_ask_the_database_once(cluster: Cluster) -> None:
    _, secret = await cluster.token()
    asked = cluster.database.asked
    found: list[Principal | None] = []

    async def call() -> None:
        found.append(await cluster.second.authenticate(secret, HERE))

    async with trio.open_nursery() as nursery:
        for _ in range(20):
            nursery.start_soon(call)
    assert None not in found
    assert cluster.database.asked == asked + 1


async def test_the_list_says_who_made_a_token_and_holds_no_hash(cluster: Cluster) -> None:
    id, _ = await cluster.token(resources=["tenant:acme"])
    (entry,) = await cluster.second.list()
    assert entry.pop("created").endswith("Z")
    assert entry == {
        "id": id,
        "name": "ci",
        "role": "operator",
        "resources": ["tenant:acme"],
        "expires": None,
        "state": "active",
        "created_by": "token:admin",
        "scope": "cluster",
        "former_until": None,
    }


async def test_a_token_that_makes_no_sense_is_not_made(cluster: Cluster) -> None:
    for options in (
        {"role": "node"},
        {"role": "king"},
        {"ttl": 0.5},
        {"resources": ["acme"]},
        {"resources": []},
    ):
        with pytest.raises(TokenInvalidError):
            await cluster.token(**options)  # type: ignore[arg-type]
    with pytest.raises(TokenNotFoundError):
        await cluster.first.revoke("0123456789abcdef")
    assert await cluster.first.list() == []


async def test_there_are_only_so_many_and_dead_ones_do_not_count(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert MAX_TOKENS > 2
    monkeypatch.setattr("novacron.cluster.tokens.table.MAX_TOKENS", 2)
    first, _ = await cluster.token()
    await cluster.token(ttl=60.0)
    with pytest.raises(TokenLimitError, match="2 valid"):
        await cluster.token()
    await cluster.first.revoke(first)
    await cluster.token()
    cluster.clock.time += 31 * 86400
    await cluster.token()
    assert [entry["state"] for entry in await cluster.first.list()] == ["active", "active"]


@pytest.mark.parametrize("shared", [True, False])
async def test_a_new_secret_is_taken_by_every_node_at_once_and_the_old_one_during_the_grace(
    cluster: Cluster, shared: bool
) -> None:
    there = cluster.second if shared else cluster.node(None)
    id, old = await cluster.token(resources=["tenant:acme"])
    assert await there.authenticate(old, HERE) is not None
    cluster.clock.time += 2.0
    new = (await cluster.first.rotate(id, 60.0)).secret
    for node in (cluster.first, there):
        for secret in (old, new):
            principal = await node.authenticate(secret, HERE)
            assert principal == Principal("token", id, Role.OPERATOR, ("tenant:acme",))
    cluster.clock.time += 60.0
    for node in (cluster.first, there):
        assert await node.authenticate(old, HERE) is None
        assert await node.authenticate(new, HERE) is not None


async def test_two_that_rotate_at_once_do_not_undo_each_other(cluster: Cluster) -> None:
    id, _ = await cluster.token()
    changes = cluster.database.changes = trio.Event()
    asked = cluster.database.asked
    made: list[str] = []
    refused: list[str] = []

    async def rotate() -> None:
        try:
            made.append((await cluster.first.rotate(id, 60.0)).secret)
        except TokenConflictError as exc:
            refused.append(exc.why)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(rotate)
        nursery.start_soon(rotate)
        while cluster.database.asked < asked + 4:  # both have read, and want to change
            await trio.sleep(0.001)
        changes.set()
    assert len(made) == 1
    assert "concurrently" in refused[0]
    assert await cluster.second.authenticate(made[-1], HERE) is not None


async def test_what_is_revoked_or_unknown_is_not_rotated(cluster: Cluster) -> None:
    id, _ = await cluster.token()
    await cluster.first.revoke(id)
    with pytest.raises(TokenNotFoundError, match="revoked"):
        await cluster.first.rotate(id, 60.0)
    with pytest.raises(TokenNotFoundError, match="0123456789abcdef"):
        await cluster.first.rotate("0123456789abcdef", 60.0)


async def test_wrong_secrets_of_a_known_token_are_limited_like_unknown_ones(
    cluster: Cluster,
) -> None:
    id, secret = await cluster.token()
    await cluster.first.authenticate(secret, HERE)
    asked = cluster.database.asked
    for _ in range(100):
        assert await cluster.first.authenticate(f"ncc_{id}_x", "198.51.100.9") is None
    assert cluster.database.asked == asked
    assert await cluster.first.authenticate(secret, HERE) is not None
