"""``novacron vm check`` and ``cluster status`` print what does not hold."""

import json

import pytest

HELD = {"kind": "replica", "subject": "", "holds": True, "why": "", "remedy": ""}
HELD |= {"text": "replica every 5 min: on b, 3 s old"}
PARTED = {"kind": "start_order", "subject": "db", "holds": False, "text": "start after db"}
PARTED |= {"why": "db is on b", "remedy": "migrate it"}
NO_ROOM = PARTED | {"kind": "failover", "text": "fail-over", "why": "b: not enough memory"}


@pytest.fixture
def novacron(run, node):
    return lambda *words: run(*words, "--data-dir", str(node.root))


def checks(*promises, unchecked=()):
    ok = all(one["holds"] for one in promises)
    vm = {"id": "1", "name": "web", "node": "a", "ok": ok, "promises": promises, "unchecked": []}
    return 200, {"ok": ok, "vms": [vm], "unchecked": unchecked}


def test_a_broken_promise_has_its_cause_and_remedy_and_fails(rest, novacron):
    rest.by_path["/api/v1/cluster/vm-checks?list_targets=true"] = checks(HELD, PARTED)
    status, out, _ = novacron("vm", "check")
    assert status == 1
    assert "web  yes    replica every 5 min: on b, 3 s old\n" in out
    assert "web: start after db: db is on b\n  migrate it\n" in out
    status, out, _ = novacron("vm", "check", "--json")
    assert (status, json.loads(out)["ok"]) == (1, False)


def test_what_was_not_checked_is_named_and_is_no_success(rest, novacron):
    rest.by_path["/api/v1/vms/web"] = 200, {"id": "1", "name": "web"}
    rest.by_path["/api/v1/vms/db"] = 200, {"id": "2", "name": "db"}
    rest.by_path["/api/v1/cluster/vm-checks?list_targets=true&ids=1,2"] = checks(
        HELD, unchecked=["c is unreachable"]
    )
    status, _, err = novacron("vm", "check", "web", "db")
    assert (status, err) == (3, "not checked: c is unreachable\nnot checked: no node reports db\n")
    _, body = rest.by_path["/api/v1/cluster/vm-checks?list_targets=true&ids=1"] = checks(HELD)
    assert novacron("vm", "check", "web")[0] == 0
    body["vms"][0]["unchecked"] = ["component backups is down"]
    status, out, err = novacron("vm", "check", "web", "--failing")
    assert (status, err) == (3, "not checked: component backups is down\n")
    assert out == "nothing is known to be broken, but not all could be checked\n"


def test_cluster_status_reads_the_checks_or_an_older_nodes_forecast(rest, novacron):
    vm = {"id": "1", "name": "web", "node": "a", "state": "running", "on_node_loss": "restart"}
    rest.by_path["/api/v1/cluster"] = 200, {"mode": "raft", "why": "three voters"}
    rest.by_path["/api/v1/cluster/vms"] = 200, {"vms": [vm | {"fence": "locks"}], "elsewhere": []}
    lost = {"name": "a", "vms": [{"id": "1", "name": "web", "restarts_on": None, "why": "full"}]}
    rest.by_path["/api/v1/cluster/forecast"] = 200, {"nodes": [lost]}
    assert "web would wait for its node: full" in novacron("cluster", "status")[1]
    rest.by_path["/api/v1/cluster/vm-checks?failing=true"] = checks(NO_ROOM, PARTED)
    out = novacron("cluster", "status")[1]
    assert "web would wait for its node: b: not enough memory" in out
    assert "does not hold for 1 VM; see `novacron vm check --failing`." in out
