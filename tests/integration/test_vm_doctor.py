"""``novacron doctor`` on real nodes."""

from __future__ import annotations

import json
import uuid
from contextlib import ExitStack
from pathlib import Path

from novacron.data_directory import DataDirectory
from novacron.orchestration.checks.doctor.trial_vm import ID_NAMESPACE
from tests.integration.commands import run_here
from tests.integration.joining_nodes import Machine
from tests.vm.launching import nothing_left
from tests.waiting import wait_until


def findings(node: Machine, *options: str) -> tuple[str, dict[str, str]]:
    done = run_here(*node._words("doctor", "--json", "--timeout", "5m", *options))
    report = json.loads(done.out)
    assert done.status == (report["status"] == "failed")
    return report["node"], {one["check"]: one["code"] for one in report["findings"]}


def test_a_node_checks_itself_and_another(tmp_path: Path) -> None:
    settings = {"dwcp.ass.port": "0", "vm.reserved_disk_bytes": "0"}
    first = Machine(tmp_path, "first", **settings, **{"system.name": "first"})
    settings |= {"system.name": "second", "vm.pools": '{"gone": "/absent/pool"}'}
    second = Machine(tmp_path, "second", **settings)
    with ExitStack() as stack:
        for node in (first, second):
            stack.enter_context(nothing_left(DataDirectory(node.data)))
            stack.callback(node.kill)
        first.run("pki", "init")
        first.start()
        second.join(first)
        # As a node leaves it that is killed during the checks.
        left = second.data / "vm" / "run" / str(uuid.uuid5(ID_NAMESPACE, second.id))
        left.mkdir(parents=True)
        second.start(first)
        wait_until(lambda: second.ask("vms") and not left.exists())
        wait_until(lambda: second.ask("cluster")["leader"] == "first", every=0.2)

        name, found = findings(first, "--node", "second")
        assert name == "second"
        assert (found["vm"], found["peers"], found["pool gone"]) == ("", "", "pool.missing")
        assert "absent" in second.run("pool", "list").split()
        assert found["quorum"] == "quorum.too_few_voters"
        assert not [code for code in found.values() if code.startswith("check.")]
        assert second.ask("vms")["vms"] == []

        first.kill()
        found = findings(second)[1]
        assert (found["peers"], found["quorum"]) == ("peers.unreachable", "quorum.lost")
        assert findings(first)[1]["node"] == "node.not_running"
