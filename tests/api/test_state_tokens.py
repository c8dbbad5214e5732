"""Cluster tokens without PostgreSQL, on two nodes with a real shared state.

With ``voters=1``: otherwise the state would move into etcd in the middle of some call.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import trio

from novacron.api.websocket import streams
from novacron.cluster.state.component import StateComponent
from novacron.cluster.tokens import state_tokens
from novacron.cluster.tokens.lookups import LookupsLimitedError
from novacron.cluster.tokens.state_tokens import API_TOKENS, ClusterStateTokens
from novacron.log.redaction import mask
from novacron.pacing.rates import Buckets
from novacron.security import Role
from novacron.security.access.token_policy import RETENTION_SECONDS
from novacron.security.errors import TokenLimitError
from tests.api.calling import calling
from tests.api.grpc.client import Client, connected, failure, waited
from tests.api.nodes import Node, Pair
from tests.cluster.state.nodes import StateNode, state_nodes
from tests.network.conftest import until

UNKNOWN = "ncs_0123456789abcdef_x"


class StateOf:
    """The component ``State`` of a node that runs in this process."""

    is_standalone = False

    def __init__(self, node: StateNode) -> None:
        self._node = node
        self.started_service = node.service

    async def service(self) -> Any:
        return self._node.service

    async def collections(self) -> Any:
        return self._node.service.collections


async def whoami(client: Any, secret: str) -> int:
    bearer = {"authorization": f"Bearer {secret}"}
    return (await client.get("/api/v1/whoami", headers=bearer)).status_code


async def test_a_token_of_a_voter_works_on_another_node_even_without_a_quorum(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wanted = {"name": "ci", "role": "operator", "scope": "cluster"}
    async with (
        state_nodes(tmp_path, 2, voters=1) as (first, second),
        trio.open_nursery() as nursery,
    ):
        await second.service.collections.synchronized.wait()
        node.injected[StateComponent] = StateOf(first)
        async with calling(node, Role.ADMIN) as voter:
            node.injected[StateComponent] = StateOf(second)
            async with calling(node, Role.ADMIN) as other:
                made = (await voter.post("/api/v1/tokens", json=wanted)).json()
                route, old = f"/api/v1/tokens/{made['id']}", made["secret"]
                assert await whoami(other, old) == 200
                assert await whoami(other, UNKNOWN) == 401
                assert old not in mask(old)
                async with calling(node) as browser:
                    await browser.post(
                        "/api/v1/session", headers={"authorization": f"Bearer {old}"}
                    )
                    assert (await browser.get("/api/v1/whoami")).json()["name"] == made["id"]
                for refused in (
                    await other.post("/api/v1/tokens", json=wanted),
                    await other.delete(route),
                ):
                    assert refused.json()["code"] == "state.voter_required"
                    assert second.service.display_name(first.id) in refused.json()["remedy"]
                for client in voter, other:
                    missing = await client.delete("/api/v1/tokens/0123456789abcdef")
                    assert missing.status_code == 404

                new = (await voter.post(f"{route}/rotate", json={"grace": 0})).json()["secret"]
                assert (await whoami(other, new), await whoami(other, old)) == (200, 401)

                gone = (await voter.post("/api/v1/tokens", json=wanted)).json()
                assert await whoami(other, gone["secret"]) == 200
                await voter.delete(f"/api/v1/tokens/{gone['id']}")
                await until(lambda: second.service.collections.view(API_TOKENS)[gone["id"]].revoked)

        await first.stop()
        await second.stop()
        await second.start(nursery)
        monkeypatch.setattr(state_tokens, "LOOKUP_TIMEOUT_SECONDS", 0.05)
        async with calling(node, Role.ADMIN) as alone:
            statuses = [await whoami(alone, each) for each in (new, old, gone["secret"], UNKNOWN)]
            listed = (await alone.get("/api/v1/tokens")).json()["tokens"]
        await second.stop()
    assert statuses == [200, 401, 401, 503]
    assert [row["state"] for row in listed if row["scope"] == "cluster"] == ["active", "revoked"]
    stored = b"".join(path.read_bytes() for path in tmp_path.glob("n*/**/state/*.db*"))
    assert made["id"].encode() in stored
    assert new.encode() not in stored


async def test_a_revocation_ends_a_grpc_stream_on_another_node(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streams, "TOKEN_RECHECK_SECONDS", 0.05)
    async with pair.a.client() as voter, connected(pair.b) as client:
        wanted = {"name": "watcher", "role": "viewer", "scope": "cluster"}
        made = (await voter.post("/tokens", json=wanted)).json()
        watch = await Client(client.channel, made["secret"]).call("EventWatch", kind="vm")
        await waited(next, watch)
        await voter.delete(f"/tokens/{made['id']}")
        assert (await failure(waited(next, watch)))[0] == "UNAUTHENTICATED"


async def test_lookups_and_the_number_of_tokens_are_bounded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1e9]
    monkeypatch.setattr(state_tokens, "MAX_TOKENS", 1)
    async with state_nodes(tmp_path, 1) as [only]:
        tokens = ClusterStateTokens(StateOf(only), now=lambda: now[0])
        made = await tokens.create("short", "viewer", 60, created_by="test")
        with pytest.raises(TokenLimitError):
            await tokens.create("one too many", "viewer", created_by="test")

        tokens._lookups.buckets = Buckets(0.001, 1)
        assert await tokens.authenticate(UNKNOWN, "192.0.2.7") is None
        with pytest.raises(LookupsLimitedError):
            await tokens.authenticate(UNKNOWN, "192.0.2.7")
        assert await tokens.authenticate(made.secret, "192.0.2.7")
        assert await tokens.authenticate(made.secret + "x", "192.0.2.7") is None

        now[0] += 61 + RETENTION_SECONDS
        assert await tokens.authenticate(made.secret, "192.0.2.7") is None
        await tokens.create("next", "viewer", created_by="test")
        assert [row["name"] for row in await tokens.list()] == ["next"]


async def test_a_node_that_knows_no_other_does_not_start_the_state_for_a_guess(node: Node) -> None:
    async with calling(node, Role.ADMIN) as admin:
        assert await whoami(admin, UNKNOWN) == 401
        assert (await admin.delete("/api/v1/tokens/0123456789abcdef")).status_code == 404
    assert node.real[StateComponent].started_service is None
