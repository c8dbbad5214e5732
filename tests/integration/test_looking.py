"""Watching real nodes over a crash, and gathering what they have to tell."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
from trio_websocket import open_websocket_url

from tests.cli.support.test_bundle import unpacked
from tests.integration.two_nodes import LocalNode, Pair

pytestmark = pytest.mark.slow

TEXT = '=<b>"a"\r\n\x1b[2J'


@contextmanager
def watched(node: LocalNode, *command: str) -> Iterator[Iterator[Any]]:
    with node.start_command(*command, "--watch", "--json") as process:
        assert process.stdout is not None
        try:
            yield map(json.loads, process.stdout)
        finally:
            process.kill()


async def first_event(node: LocalNode, of: LocalNode, token: str) -> Any:
    while not node.ask("peers")["peers"]:
        await trio.sleep(0.1)
    url = f"ws://127.0.0.1:{node.ports['api']}/api/v1/nodes/{of.id}/events?after=0&kind=node"
    headers = [(b"authorization", f"Bearer {token}".encode())]
    async with open_websocket_url(url, extra_headers=headers) as stream:
        return json.loads(await stream.get_message())


def test_a_node_is_watched_over_a_crash_and_has_a_bundle_before_and_after(
    stopped: Pair, tmp_path: Path
) -> None:
    node, other = stopped
    node.start()
    other.start(node)
    node.run("node", "cordon", "--reason", TEXT)
    [event] = node.ask("events?after=0&kind=node")["events"]
    token = (other.data / "secrets/admin.token").read_text().strip()
    assert trio.run(first_event, other, node, token) == event
    other.kill()
    [_, line] = node.run("events", "--kind", "VM, node").splitlines()
    assert line.isprintable()
    assert '=<b>"a"' in line
    for command, path in (("image", "images"), ("replica", "replicas")):
        assert node.json(command, "list") == node.ask(path)

    running = node.json("support", "bundle", "-o", str(tmp_path))
    with (
        watched(node, "events", "--kind", "node") as events,
        watched(node, "node", "capacity") as looks,
    ):
        assert (next(events), next(looks)["reason"]) == (event, TEXT)
        node.kill()
        down = node.json("support", "bundle", "-o", str(tmp_path / "down.tar.gz"))
        node.start()
        node.run("node", "uncordon")
        assert any(one["data"].get("cordoned") is False for one in events)
        assert any(not look["cordoned"] for look in looks)

    assert {"node/components.json", "node/vms.json", "node/tasks.json"} <= set(running["files"])
    assert list(down["missing"]) == ["the node's API responses"]
    for made in (running, down):
        files = unpacked(made["file"])
        assert {"log/novacron.log", "configuration.json", "versions.json"} <= set(files)
        assert any(name.startswith("boot/reports/") for name in files)
        assert (node.data / "secrets/admin.token").read_text().strip() not in str(files)
