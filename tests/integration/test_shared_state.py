"""The state that nodes share, on nodes as an operator starts them."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

from tests.integration.joining_nodes import Machine
from tests.waiting import wait_until


def test_the_second_node_gets_a_copy_and_says_what_the_loss_of_the_first_means(
    tmp_path: Path,
) -> None:
    first, second = (
        Machine(tmp_path, name, **{"system.name": name, "dwcp.ass.port": "0"})
        for name in ("first", "second")
    )

    def voters() -> dict[str, Any]:
        return {row["name"]: (row["role"], row["state"]) for row in second.ask("cluster")["voters"]}

    try:
        first.run("pki", "init")
        first.start()
        assert "this is the only node" in first.run("cluster", "status")
        second.join(first)
        second.start(first)
        wait_until(
            lambda: voters() == {"first": ("voter", "serves"), "second": ("copy", "serves")},
            every=0.2,
        )
        assert "second has a replica of the cluster state" in first.run("cluster", "status")
        assert re.search(r"first .*still running", second.run("cluster", "recover", fails=1))
        first.kill()
        wait_until(lambda: voters()["first"][1] == "does not answer", every=0.2)
        wait_until(lambda: second.ask("cluster")["mode"] == "gossip", every=0.5)
        assert second.run("cluster", "status").startswith("gossip: no leader has responded for 5 s")
        assert "Bring back one of first" in second.run("cluster", "status")
        assert "--others-stay-off" in second.run("cluster", "recover", fails=1)
        said = second.run("cluster", "recover", "--others-stay-off")
        assert said.startswith("embedded: the cluster state is in a file on one node")
    finally:
        for machine in (first, second):
            machine.kill()
