"""The projects shop and blog on real nodes, and clients of their members."""

from __future__ import annotations

import json
import sys
from typing import Any

import httpx
import trio

from novacron.orchestration.component import Orchestration
from novacron.orchestration.frame.records.projects import PROJECTS
from tests.api.nodes import Node
from tests.api.vm_layer import done
from tests.waiting import until

Json = dict[str, Any]


async def call(node: Node, method: str, path: str, body: Json | None = None) -> Json:
    """Make a change as the administrator, and wait for its task if it has one."""
    async with node.client() as client:
        response = await client.request(method, path, json=body)
    assert response.is_success, response.text
    return await done(node, response) if response.status_code == 202 else response.json()


async def novacron(node: Node, *arguments: str) -> Json:
    """Run a command on the node's host, and return what it prints."""
    command = [sys.executable, "-m", "novacron", *arguments, "--json"]
    ran = await trio.run_process(
        [*command, "--data-dir", str(node.directory.root)], capture_stdout=True, check=False
    )
    return json.loads(ran.stdout)


async def add_project(name: str, *nodes: Node, **settings: Any) -> None:
    await call(nodes[0], "POST", "/projects", {"name": name, **settings})
    for node in nodes:
        cluster = node.real[Orchestration].context.cluster
        await until(lambda cluster=cluster: name in cluster.view(PROJECTS))


async def token(node: Node, *projects: str, role: str = "operator", scope: str = "node") -> str:
    resources = [f"project:{name}" for name in projects]
    body = {"name": "member", "role": role, "resources": resources, "scope": scope}
    return (await call(node, "POST", "/tokens", body))["secret"]


async def upload(node: Node, name: str, kind: str = "disk") -> Json:
    async with node.client() as client:
        content = name.encode().ljust(4096, b"\0")
        if kind == "iso":
            content = (content.ljust(32768, b"\0") + b"\1CD001\1").ljust(65536, b"\0")
        await done(
            node, await client.put(f"/images/upload?name={name}&kind={kind}", content=content)
        )
    return await node.get(f"/images/{name}")


def answer(response: httpx.Response, reference: str = "") -> str:
    """Return what a response says, without its request id and the *reference* that it repeats."""
    document = {key: value for key, value in response.json().items() if key != "instance"}
    text = json.dumps([response.status_code, document])
    return text.replace(reference.removeprefix("default_"), "REFERENCE") if reference else text


async def assert_like_nonexistent(
    client: httpx.AsyncClient,
    method: str,
    path: str,
    body: Json | None,
    foreign: str,
    missing: str,
    status: int = 404,
) -> None:
    """Call with *foreign* and with *missing* in place of REF: both must be equally not found."""
    answers = []
    for reference in (foreign, missing):
        filled = body and json.loads(json.dumps(body).replace("REF", reference))
        response = await client.request(method, path.replace("REF", reference), json=filled)
        assert response.status_code == status, (method, path, body, reference, response.text)
        answers.append(answer(response, reference))
    assert answers[0] == answers[1], (method, path, body, answers)


def other_id(id: str) -> str:
    """Return an id or id prefix of the same form that differs in every digit."""
    return id.translate(str.maketrans("0123456789abcdef", "123456789abcdef0"))
