"""``cluster shutdown`` asks first, and exits with 0 only if every node has stopped."""

from __future__ import annotations

import io

import pytest

from tests.cli.conftest import HANG_UP
from tests.cli.vm.stand_in import ends

PATH = "/api/v1/cluster/shutdown"
PROBE = "/api/v1/tasks?state=active"
DB = {"name": "db", "node": "b", "result": "shut_down", "why": ""}
DONE = {"vms": [DB], "nodes": ["b", "a"], "unreachable": [], "failed": []}
PLAN = {
    "vms": [{"name": "db", "node": "b", "step": 1, "autostart": "never"}],
    "nodes": ["b", "a"],
    "unreachable": [],
}
SILENT = [{"node": "c", "why": "no response"}]


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def command(run, node, rest):
    rest.by_path[f"{PATH}/plan"] = (200, PLAN)
    rest.by_path[PROBE] = (200, HANG_UP)
    ends(rest, PATH, kind="cluster.shutdown", result=DONE)
    return lambda *more: run("--data-dir", str(node.root), "cluster", "shutdown", *more)


@pytest.mark.parametrize(
    ("stdin", "status", "requests"),
    [(Terminal("y\n"), 0, 2), (Terminal("\n"), 1, 1), (io.StringIO("y\n"), 1, 1)],
)
def test_it_needs_a_confirmation(command, rest, monkeypatch, stdin, status, requests):
    monkeypatch.setattr("sys.stdin", stdin)
    assert (command()[0], len(rest.posted)) == (status, requests)


def test_the_dry_run_fails_if_the_shutdown_would_be_refused(command, rest):
    status, out, _ = command("--dry-run")
    assert (status, "--autostart never" in out, len(rest.posted)) == (0, True, 1)
    rest.by_path[f"{PATH}/plan"] = (200, PLAN | {"unreachable": SILENT})
    assert command("--dry-run")[0] == 1
    assert command("--dry-run", "--skip-unreachable")[0] == 0


def test_a_guest_that_still_runs_is_a_failure(command, rest):
    vms = [DB | {"result": "still_running", "why": "no reaction"}]
    result = DONE | {"vms": vms, "nodes": [], "failed": ["db: no reaction"]}
    ends(rest, PATH, kind="cluster.shutdown", result=result)
    status, out, err = command("--yes")
    assert (status, "still running" in out, "--cancel" in err) == (1, True, True)


def test_the_connected_node_counts_as_stopped_only_once_it_is_gone(command, rest, monkeypatch):
    status, out, _ = command("--yes")
    assert (status, "Stopped a, b." in out) == (0, True)
    monkeypatch.setattr("novacron.cli.cluster.shutdown.STOP_SECONDS", 0.1)
    rest.by_path[PROBE] = (200, {"tasks": []})
    status, out, _ = command("--yes")
    assert (status, "Stopped b." in out) == (1, True)


def test_the_way_back_is_incomplete_while_a_node_is_off(command, rest):
    rest.by_path[f"{PATH}/cancel"] = (200, {"nodes": ["a"], "unreachable": []})
    assert command("--cancel")[0] == 0
    rest.by_path[f"{PATH}/cancel"] = (200, {"nodes": ["a"], "unreachable": SILENT})
    assert command("--cancel")[0] == 1
