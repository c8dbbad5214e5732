from __future__ import annotations

from typing import cast

import httpx
import pytest

from novacron.api.rest.probes import Frontend
from novacron.component import NodeState, NodeView
from novacron.http.asgi import AsgiApp
from tests.api.stand_ins import NodeStandIn


async def get(front: Frontend, path: str, method: str = "GET") -> httpx.Response:
    transport = httpx.ASGITransport(front)
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        return await client.request(method, path)


def make() -> tuple[NodeStandIn, Frontend]:
    node = NodeStandIn()
    return node, Frontend(cast(NodeView, node), cast(AsgiApp, None))


@pytest.mark.parametrize("state", NodeState)
async def test_ready_is_what_can_take_work_degraded_or_not(state: NodeState) -> None:
    node, front = make()
    node.state = state
    answer = await get(front, "/readyz")
    serving = state in (NodeState.READY, NodeState.DEGRADED)
    assert answer.status_code == (200 if serving else 503)
    assert answer.json() == {"state": state.value}


async def test_a_draining_api_is_not_ready_whatever_the_node_says() -> None:
    _, front = make()
    front.draining = True
    answer = await get(front, "/readyz")
    assert (answer.status_code, answer.json()) == (503, {"state": "stopping"})
    assert (await get(front, "/livez")).status_code == 200


async def test_started_stays_true_once_ready_was_reached() -> None:
    node, front = make()
    node.ready_seconds = None
    node.state = NodeState.STARTING
    assert (await get(front, "/startupz")).status_code == 503
    node.ready_seconds = 0.4
    node.state = NodeState.STOPPING
    assert (await get(front, "/startupz")).status_code == 200


async def test_alive_is_what_the_engine_says() -> None:
    node, front = make()
    assert (await get(front, "/livez")).status_code == 200
    node.is_alive = False
    assert (await get(front, "/livez")).status_code == 503


async def test_probes_are_only_read() -> None:
    _, front = make()
    refused = await get(front, "/livez", "POST")
    assert (refused.status_code, refused.headers["allow"]) == (405, "GET, HEAD")
    assert refused.json()["code"] == "api.method"
    assert refused.json()["instance"] == refused.headers["x-request-id"]
    assert (await get(front, "/livez", "HEAD")).status_code == 200


async def test_a_lifespan_is_ignored() -> None:
    _, front = make()

    async def nothing(*_: object) -> None:
        raise AssertionError("there is nobody to talk to")

    await front({"type": "lifespan"}, nothing, nothing)  # type: ignore[arg-type]
