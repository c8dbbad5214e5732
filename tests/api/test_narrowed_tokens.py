"""What a token that is narrowed to resources sees and may do."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from novacron.dwcp import Dwcp
from novacron.security import Role
from tests.api.calling import calling, concluded, records
from tests.api.nodes import Node
from tests.api.transfers import SLOW_BPS, Sender, request


@pytest.fixture
async def ids(sender: Sender) -> tuple[str, str]:
    """Of a transfer of the tenant acme, and of one of the tenant other."""
    return await sender.moving("acme/a", tenant="acme"), await sender.moving(
        "other/b", tenant="other"
    )


@asynccontextmanager
async def narrowed(
    node: Node, *resources: str, role: Role = Role.OPERATOR
) -> AsyncIterator[httpx.AsyncClient]:
    created = await trio.to_thread.run_sync(
        node.security.tokens.create_blocking, "narrowed", role, None, resources
    )
    async with calling(node) as client:
        client.headers["authorization"] = f"Bearer {created.secret}"
        yield client


async def listed(client: httpx.AsyncClient) -> list[str]:
    answer = await client.get("/api/v1/transfers")
    return [transfer["id"] for transfer in answer.json()["transfers"]]


async def test_it_is_made_over_the_interface_listed_and_known_by(node: Node) -> None:
    wanted = {"name": "acme", "role": "operator", "resources": ["tenant:acme"]}
    async with calling(node, Role.ADMIN) as client:
        made = (await client.post("/api/v1/tokens", json=wanted)).json()
        tokens = (await client.get("/api/v1/tokens")).json()["tokens"]
        client.headers["authorization"] = f"Bearer {made['secret']}"
        known = (await client.get("/api/v1/whoami")).json()
    assert made["resources"] == known["resources"] == ["tenant:acme"]
    assert [token["resources"] for token in tokens if token["name"] == "acme"] == [["tenant:acme"]]


async def test_a_resource_that_is_none_is_refused(node: Node) -> None:
    async with calling(node, Role.ADMIN) as client:
        for resources in (["acme"], [], ["tenant:a"] * 33):
            wanted = {"name": "x", "role": "viewer", "resources": resources}
            assert (await client.post("/api/v1/tokens", json=wanted)).status_code == 422


async def test_it_sees_its_own_transfers_alone(sender: Sender, ids: tuple[str, str]) -> None:
    node, inside, (own, foreign) = sender.node, sender.inside, ids
    async with narrowed(node, "tenant:acme") as client:
        assert await listed(client) == [own]
        assert (await client.get(f"/api/v1/transfers/{own}")).status_code == 200
        other = await client.get(f"/api/v1/transfers/{foreign}")
    assert other.status_code == 403
    assert re.search("tenant:acme.*not include tenant:other", other.json()["detail"])
    assert "unrestricted token" in other.json()["remedy"]
    async with narrowed(node, f"directory:{inside}/other") as client:
        assert await listed(client) == [foreign]
    async with narrowed(node, "tenant:acme", f"directory:{inside}/other") as client:
        assert await listed(client) == []


async def test_a_transfer_whose_tenant_nobody_said_is_nobodys(
    sender: Sender, ids: tuple[str, str]
) -> None:
    transfer = sender.node.real[Dwcp].transfers.registry.find(ids[0])
    transfer.tenant = ""
    async with narrowed(sender.node, "tenant:*") as client:
        assert await listed(client) == [ids[1]]


async def test_it_steers_its_own_transfers_alone(sender: Sender, ids: tuple[str, str]) -> None:
    node, (own, foreign), body = sender.node, ids, {"limit_bps": 7000}
    async with narrowed(node, "tenant:acme") as client:
        for verb in ("pause", "resume", "limit", "cancel"):
            assert (await client.post(f"/api/v1/transfers/{own}/{verb}", json=body)).is_success
            refused = await client.post(f"/api/v1/transfers/{foreign}/{verb}", json=body)
            assert refused.status_code == 403
            untouched = await node.get(f"/transfers/{foreign}")
            assert untouched["state"] not in ("paused", "cancelled")
            assert untouched["limit_bps"] == SLOW_BPS
            *_, before, after = await concluded(node, f"transfer.{verb}")
            assert (before["outcome"], after["outcome"]) == ("started", "denied")
            assert after["target"] == foreign


async def test_it_starts_transfers_of_its_own_tenant_alone(sender: Sender) -> None:
    async with narrowed(sender.node, "tenant:acme") as client:
        for tenant, status in (("acme", 201), ("other", 403), (None, 403)):
            body = request(paths=[sender.file("a", 10)], tenant=tenant)
            assert (await client.post("/api/v1/transfers", json=body)).status_code == status
    assert [options.tenant for _, _, options, _ in sender.requests] == ["acme"]


@pytest.mark.parametrize("role", [Role.OPERATOR, Role.ADMIN])
async def test_it_moves_files_of_its_own_directory_alone(sender: Sender, role: Role) -> None:
    node, inside = sender.node, sender.inside
    sender.file("acme/a", 10)
    async with narrowed(node, f"directory:{inside}/acme", role=role) as client:
        for path, status in (
            (f"{inside}/acme/a", 201),
            (f"{inside}/acme", 201),
            (f"{inside}/acme-2/a", 403),
            (f"{inside}/acme/../other/a", 403),
            (f"{sender.outside}/a", 403),
        ):
            for body in (
                request(paths=[path], recursive=True),
                request(direction="receive", paths=["x"], path=path),
            ):
                answer = await client.post("/api/v1/transfers", json=body)
                assert (path, answer.status_code) == (path, status)
    assert not any(anywhere for *_, anywhere in sender.requests)


async def test_one_narrowed_to_directories_stays_in_those_for_transfers_whatever_its_role(
    node: Node, tmp_path: Path
) -> None:
    async with narrowed(node, f"directory:{tmp_path}", role=Role.ADMIN) as client:
        refused = await client.post("/api/v1/transfers", json=request(paths=[f"{tmp_path}/a"]))
    assert refused.status_code == 403
    assert refused.json()["key"] == "dwcp.amst.directories"


STATUSES = [
    ("GET", "status", 200),
    ("GET", "peers", 200),
    ("GET", "configuration", 403),
    ("GET", "tokens", 403),
    ("POST", "tokens", 403),
    ("POST", "environment/refresh", 403),
]


async def test_it_looks_at_what_any_viewer_may_and_changes_nothing_of_the_node(node: Node) -> None:
    async with narrowed(node, "tenant:acme", role=Role.ADMIN) as client:
        for method, path, status in STATUSES:
            answer = await client.request(method, f"/api/v1/{path}", json={})
            assert answer.status_code == status, (method, path)
            if status == 403:
                denied: dict[str, Any] = records(node)[-1]
                assert (denied["outcome"], denied["target"]) == ("denied", f"/api/v1/{path}")
                assert denied["action"] != "api.call"
                assert "restricted to tenant:acme" in denied["details"]["why"]
