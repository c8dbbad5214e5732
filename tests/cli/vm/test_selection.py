"""``vm start``, ``stop`` and ``restart`` select by tag and node exactly what ``vm list`` shows."""

import pytest

from tests.cli.vm.stand_in import ends, vm_view

DB = vm_view("db", id="1", tags=["prod"], node="a")
COPY = vm_view("copy", id="2", tags=["preprod"], node="a")
WEB = vm_view("web", id="3", tags=["eu", "prod"], node="b")
SPARE = vm_view("spare", id="4", tags=["prod"], node="b", state="stopped", wanted="stopped")
WAITING = vm_view("waiting", id="5", tags=["prod"], node="b", state="stopped")
B = {"name": "b", "node_id": "b", "status": "up", "why": "", "heard_at": None}


@pytest.fixture
def changed(run, node, rest):
    """Run a command, and return its status, its errors and the ids of the VMs that it changed."""
    elsewhere = [WEB, SPARE, WAITING]
    rest.by_path["/api/v1/cluster/vms"] = 200, {"vms": [DB, COPY], "elsewhere": elsewhere, "nodes": [B]}  # fmt: skip
    rest.by_path["/api/v1/nodes/b/vms"] = 200, {"vms": elsewhere}

    def command(line):
        verb, *words = line.split()
        for id in "12345":
            for prefix in "", "/nodes/b":
                ends(rest, f"/api/v1{prefix}/vms/{id}/{verb}")
        status, _, err = run("vm", verb, *words, "--data-dir", str(node.root))
        paths = [path for path, _ in rest.posted]
        return status, err, "".join(sorted(path.split("/")[-2] for path in paths))

    return command


@pytest.mark.parametrize(
    ("line", "ids", "said"),
    [
        ("stop --tag prod", "135", "selected: db, waiting, web\nleft stopped: spare\n"),
        (
            "stop --tag Prod --node b --no-wait",
            "35",
            "selected: web, waiting\nleft stopped: spare\n",
        ),
        ("stop --tag eu --tag preprod -q", "23", ""),
        ("start --tag prod", "45", "left running: db, web\nselected: spare, waiting\n"),
        ("start --tag eu", "", "left running: web\n"),
        ("restart --tag prod", "13", "selected: db, web\nleft stopped: spare, waiting\n"),
    ],
)
def test_only_the_tagged_vms_that_need_it_are_changed(changed, line, ids, said):
    assert changed(line) == (0, said, ids)


@pytest.mark.parametrize("line", ["stop", "stop --node b", "stop db --tag prod"])
def test_either_names_or_a_tag_are_required(changed, rest, line):
    with pytest.raises(SystemExit) as ended:
        changed(line)
    assert (ended.value.code, rest.posted) == (2, [])


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("stop --tag pro", "no VM has the tag pro"),
        ("stop --tag preprod --node b", "no VM on b has the tag preprod"),
    ],
)
def test_an_empty_selection_is_an_error(changed, line, cause):
    status, err, ids = changed(line)
    assert (status, ids) == (1, "")
    assert cause in err


def test_a_node_that_does_not_list_its_vms_is_named_and_fails_the_command(changed, rest):
    listed = {"vms": [DB], "elsewhere": [], "nodes": [B | {"status": "unknown"}]}
    rest.by_path["/api/v1/cluster/vms"] = 200, listed
    status, err, ids = changed("stop --tag prod")
    assert (status, ids) == (1, "1")
    assert "b did not list its VMs" in err
