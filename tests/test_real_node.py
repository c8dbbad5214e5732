"""The fixture that boots a node in the test's process."""

from __future__ import annotations

import logging
from copy import deepcopy
from pathlib import Path

import httpx
import pytest
import trio

from novacron import observe
from novacron.api import Api
from novacron.component import NodeState
from novacron.config.component import Configuration
from novacron.database import Database
from novacron.environment import Identity
from novacron.log import formatters
from novacron.system import exits
from tests.real_node import BootFailedError, replacing, running_node
from tests.waiting import DEADLINE


def process_state() -> object:
    root = logging.getLogger()
    metrics = {one.name: one.values for one in observe.collect() if any(one.values.values())}
    levels = root.level, logging.getLogger("novacron").level
    return levels, list(root.handlers), dict(formatters._context), deepcopy(metrics)


@pytest.mark.usefixtures("no_leaks")
async def test_a_node_answers_stops_and_leaves_the_process_as_it_was(tmp_path: Path) -> None:
    before = process_state()
    async with running_node(tmp_path / "node", {"system.name": "one"}) as node:
        assert node[Api] is node["api"]
        assert node[Identity].node_name == "one"
        headers = {"authorization": f"Bearer {node.admin_token}"}
        async with httpx.AsyncClient(
            base_url=node.url, headers=headers, timeout=DEADLINE
        ) as client:
            assert (await client.get("/api/v1/vms")).json()["vms"] == []
    assert (node.exit_code, node.view.state) == (exits.OK, NodeState.STOPPED)
    assert process_state() == before


async def test_a_subset_of_the_components_boots_alone(tmp_path: Path) -> None:
    async with running_node(tmp_path / "node", components=[Configuration, Identity]) as node:
        assert [one.name for one in node.view.components()] == ["configuration", "identity"]


async def test_a_subclass_takes_the_place_of_its_component(tmp_path: Path) -> None:
    class BrokenDatabase(Database):
        async def initialize(self, nursery: trio.Nursery) -> None:
            raise RuntimeError("injected")

    with pytest.raises(BootFailedError) as raised:
        async with running_node(tmp_path / "node", components=replacing(BrokenDatabase)):
            pytest.fail("the node became READY")
    assert raised.value.node.view.failure["component"] == "database"
    assert raised.value.node.exit_code == exits.FAILED
