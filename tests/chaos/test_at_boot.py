"""A node that boots while one of its servers fails it."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from bench.backends.proxied import Backends
from bench.backends.rest_load import Client, admin_token
from tests.chaos.faults import POSTGRESQL, REDIS, Fault
from tests.chaos.nodes import ATTENTIVE, start_node
from tests.chaos.test_under_load import Loaded

pytestmark = pytest.mark.slow

BOOT = {
    **ATTENTIVE,
    "deadlines": {"core": 120.0, "total": 120.0},
    "retry": {"attempts": 2, "delay": 0.2},
}

# A node that connects for the first time meets one of each kind; those it loses later are all in
# test_under_load.
KINDS = ("refusing", "silent", "garbage", "certificate of another", "credentials refused", "full")
POSTGRESQL_AT_BOOT = [fault for fault in POSTGRESQL if fault.name in KINDS]
REDIS_AT_BOOT = [fault for fault in REDIS if fault.name in KINDS]


def fresh_database(backends: Backends, name: str) -> dict[str, Any]:
    """The settings of a database of its own."""
    backends.postgresql.create_database(name)
    database = backends.configuration()["database"]
    changed = {"connect_timeout": 3.0, "name": name}
    return {**database, "postgresql": {**database["postgresql"], **changed}}


@pytest.mark.parametrize("fault", POSTGRESQL_AT_BOOT, ids=lambda fault: fault.name)
def test_without_its_database_a_node_waits_and_runs_machines_or_is_refused_and_says_why(
    backends: Backends, tmp_path: Path, fault: Fault
) -> None:
    name = f"boot-{tmp_path.name}"
    database = fresh_database(backends, f"boot_{POSTGRESQL_AT_BOOT.index(fault)}")
    with ExitStack() as broken:
        broken.callback(fault.mend, backends)
        fault.break_(backends)
        with start_node(backends, name, boot=BOOT, database=database) as node:
            if fault.refuses:
                assert node.wait_exit() == 1, node.text()
                told = node.output() + node.text()
            else:
                told = node.wait_event("component_progress", name="database")["message"]
                node.wait_event("phase_finished", phase="post_init")
                run = json.loads((node.data / "run/node.json").read_bytes())
                client = Client(run["addresses"]["rest"], admin_token(node.data))
                assert client.call("GET", "/readyz").status == 503
                assert client.call("GET", "/api/v1/vms").status == 200
                broken.close()
                assert node.wait_ready()["degraded"] == []
    assert backends.to_postgresql.address in told, "the server is named"
    assert "database.postgresql" in told, "the key is named"


@pytest.mark.parametrize("fault", REDIS_AT_BOOT, ids=lambda fault: fault.name)
def test_without_its_cache_a_node_is_ready_and_goes_back_to_it(
    backends: Backends, tmp_path: Path, fault: Fault
) -> None:
    with ExitStack() as broken:
        broken.callback(fault.mend, backends)
        fault.break_(backends)
        with start_node(backends, f"boot-{tmp_path.name}", database={}) as node:
            loaded = Loaded(node)
            status = loaded.client.call("GET", "/api/v1/status").document
            if fault.serves:
                assert status["state"] in ("ready", "degraded")
            else:
                assert [part["name"] for part in status["degraded"]] == ["cache"]
            broken.close()
            loaded.wait_whole()
            assert (
                Client(node.wait_ready()["addresses"]["rest"], admin_token(node.data))
                .call("GET", "/readyz")
                .status
                == 200
            )
