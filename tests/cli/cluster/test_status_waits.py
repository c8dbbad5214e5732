"""``novacron cluster status`` shows what each fail-over waits for, and until when."""

import argparse
import json
from types import SimpleNamespace

import pytest

from novacron.cli.cluster import state
from novacron.cli.times import format_time
from novacron.orchestration.host.failover_waits import Wait

AT = 1_800_000_000.0


@pytest.fixture
def status(monkeypatch, capsys):
    def run(wait, *, as_json=False):
        vm = {"id": "1", "name": "db", "node": "c", "state": "unknown", "why": "c is unreachable"}
        vm |= {"on_node_loss": "restart", "stranded": True}
        vm |= {"failover_wait": wait.to_json()} if wait else {}
        responses = {
            "cluster": {"mode": "raft", "why": "three voters"},
            "cluster/vms": {"vms": [], "elsewhere": [vm]},
            "cluster/vm-checks?failing=true": {"vms": []},
            "cluster/forecast": {"nodes": []},
        }
        client = SimpleNamespace(get=lambda path, *_, **__: responses[path])
        monkeypatch.setattr(state, "client_for", lambda _: client)
        state.show_cluster_status(argparse.Namespace(json=as_json))
        return capsys.readouterr().out

    return run


@pytest.mark.parametrize(
    ("wait", "end"),
    [
        (Wait("lease", AT), "its node  {time}\n"),
        (Wait("locks", AT), "  {time}, or the server frees them\n"),
        (Wait("quorum"), "a quorum   most voters are back\n"),
    ],
)
def test_a_wait_ends_at_a_time_or_with_an_event(status, wait, end):
    text = status(wait)
    assert f"db  {wait.kind}" in text
    assert end.format(time=format_time(AT, precise=True)) in text


def test_scripts_get_the_waits_as_a_list(status):
    [wait] = json.loads(status(Wait("watchdog", AT - 0.5), as_json=True))["waits"]
    assert (wait["name"], wait["node"], wait["kind"], wait["until"]) == ("db", "c", "watchdog", AT)
    assert json.loads(status(None, as_json=True))["waits"] == []
    assert "WAITS FOR" not in status(None)
