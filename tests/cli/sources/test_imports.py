"""``novacron vm import`` from a source: what it sends, refuses and prints."""

from __future__ import annotations

import json
import signal
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers
from tests.cli.sources.conftest import Command
from tests.cli.sources.responses import (
    API,
    ESCAPE,
    cancellation,
    is_plain,
    outcome,
    plan_of,
    planned_vm,
    source,
)
from tests.cli.test_losses import DELETION
from tests.cli.vm.stand_in import TASK, VM, ends, task_view
from tests.cli.vm.terminal import Terminal

IMPORTS, PLAN = f"{API}/sources/old/imports", f"{API}/sources/old/imports/plan"
CANCEL = f"{API}/vms/{VM}/import"


def import_ends(rest: Answers, *vms: dict[str, Any]) -> None:
    failed = [f"{vm['name']}: {vm['why']}" for vm in vms if vm["state"] == "failed"]
    result = {"source": "old", "vms": vms, "failed": failed}
    ends(rest, IMPORTS, kind="source.import", subject="old", result=result)


@pytest.fixture(autouse=True)
def _answers(rest: Answers) -> None:
    rest.by_path[f"{API}/sources"] = (200, {"sources": [source()]})
    rest.by_path[PLAN] = plan_of(planned_vm())
    import_ends(rest, outcome())


def test_the_import_is_what_was_planned_and_its_losses_come_first(
    command: Command, rest: Answers
) -> None:
    import_ends(rest, outcome(warnings=["root can still start it"]))
    status, out, _ = command(
        "vm import old:shop --live --map-network 'VM Net=1 = LAN' --map-network 'net1=None, Pay, roll=dmz' --limit 8Mbit"
    )
    request = {
        "vms": ["shop"],
        "live": True,
        "trial": False,
        "power_off": False,
        "limit_bytes_per_second": 10**6,
        "network_map": [
            {"source": "VM Net=1", "network": "lan"},
            {"source": "net1", "network": None},
            {"source": "Pay, roll", "network": "dmz"},
        ],
    }
    assert (status, rest.posted) == (0, [(PLAN, request), (IMPORTS, request)])
    assert out.splitlines()[:-1] == [
        "not carried over from shop:",
        "  the sound card",
        "started shop from old:shop",
        "  warnings:",
        "    root can still start it",
    ]


def test_scripts_get_only_the_task(command: Command) -> None:
    assert json.loads(command("vm import old:shop --json")[1])["result"]["vms"] == [outcome()]
    assert command("vm import old:shop --quiet") == (0, "", "")
    status, out, err = command("vm import old:shop --no-wait")
    assert (status, out, "the sound card" in err) == (0, f"{TASK}\n", True)


def test_neither_a_dry_run_nor_an_impossible_plan_starts_anything(
    command: Command, rest: Answers
) -> None:
    status, out, _ = command("vm import old:shop --live --dry-run")
    assert (status, out.splitlines()[0]) == (
        0,
        "would shut down and import old:shop as shop on node-a",
    )
    rest.by_path[PLAN] = plan_of(planned_vm(), planned_vm("db", needs=["more memory"]))
    status, out, _ = command("vm import old --tag wave-1 --dry-run")
    assert (status, out.endswith("needs first:\n  more memory\n")) == (1, True)
    rest.by_path[PLAN] = plan_of(*(planned_vm(one, needs=["more memory"]) for one in ("a", "db")))
    status, _, err = command("vm import old:shop old:db --live")
    assert (status, "db: more memory" in err) == (1, True)
    assert {path for path, _ in rest.posted} == {PLAN}
    assert (rest.posted[1][1]["tag"], rest.posted[2][1]["vms"]) == ("wave-1", ["shop", "db"])


def test_a_wave_takes_what_it_can_and_tells_a_script_of_the_rest(
    command: Command, rest: Answers
) -> None:
    needs = ["it is a container"]
    rest.by_path[PLAN] = plan_of(planned_vm(node="b"), planned_vm("box", needs=needs))
    left = outcome("box", id=None, state="failed", why=needs[0], needs=needs)
    import_ends(rest, outcome(node="b"), left)
    status, out, err = command("vm import old --all --live")
    assert (status, "started shop from old:shop on b" in out) == (1, True)
    assert ("leaving box at old" in out, "box: it is a container" in err) == (True, True)
    status, out, _ = command("vm import old --all --live --json")
    assert (status, json.loads(out)["result"]["vms"][1]["needs"]) == (1, needs)
    status, out, err = command("vm import old --all --live --no-wait")
    assert (status, out, "box: it is a container" in err) == (1, f"{TASK}\n", True)
    status, out, _ = command("vm import old --all --dry-run")
    assert (status, "as shop on b" in out, "cannot import old:box" in out) == (1, True, True)


def test_the_node_and_the_pools_are_part_of_the_request(command: Command, rest: Answers) -> None:
    assert command("vm import old:shop --node b --pool fast --staging-pool big")[0] == 0
    assert [path for path, _ in rest.posted] == [PLAN, IMPORTS]
    assert rest.posted[1][1].items() >= {"node": "b", "staging_pool": "big"}.items()


def test_a_wave_fails_if_one_of_its_vms_does(command: Command, rest: Answers) -> None:
    import_ends(rest, outcome(), outcome("db", id=None, state="failed", why="it did not stop"))
    status, out, err = command("vm import old --tag wave-1 --live")
    assert (status, "started shop" in out, "db: it did not stop" in err) == (1, True, True)


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("old:shop --network lan", "--network does not apply"),
        ("old:shop --disk a=b", "--disk does not apply"),
        ("old:shop --all", "--all does not apply"),
        ("old --all --tag a", "--tag does not apply"),
        ("old:shop --trial --live --limit none", "--live, --limit do not apply"),
        ("old:shop --power-off", "--power-off does not apply"),
        ("old:shop --keep 1h", "--keep does not apply"),
        ("old:shop --yes", "--yes does not apply"),
        ("old:shop --tag a", "--tag does not apply"),
        ("old --tag a --name b", "--name does not apply"),
        ("old --tag a --tag b", "--tag takes one"),
        ("old:shop --map-network a=b --map-network a=c", "maps a twice"),
        ("old:shop other:db", "one source"),
        ("old", "no VM of old"),
        ("old: --live", "no VM of old"),
        ("shop --cancel --live", "--live does not apply"),
        ("./shop.ova --live", "--live does not apply"),
        ("./a.ova ./b.ova", "several files"),
        ("web.tar", "no such file"),
    ],
)
def test_what_does_not_apply_is_refused_by_name(
    command: Command, rest: Answers, line: str, named: str
) -> None:
    status, _, err = command(f"vm import {line}")
    assert (status, rest.posted, rest.deleted) == (1, [], [])
    assert named in err


def test_a_mapping_of_nothing_to_none_is_refused(command: Command, rest: Answers) -> None:
    status, _, err = command("vm import old:shop --live --map-network none")
    assert (status != 0, rest.posted) == (True, [])
    assert "vmbr0=none to omit its NICs" in err


def test_an_existing_file_wins_over_a_source(command: Command, rest: Answers) -> None:
    Path("old:shop").write_text("name: shop\nmemory: 64\n")
    rest.by_path[f"{API}/vms/import/plan"] = (200, planned_vm()["plan"] | {"disks": []})
    assert command("vm import old:shop --dry-run")[0] == 0
    assert "a file wins" in command("vm import old:shop --live")[2]
    assert [path for path, _ in rest.posted] == [f"{API}/vms/import/plan"]

    Path("old").mkdir()
    assert command("vm import old --tag wave-1")[0] == 0, "a directory cannot be imported"
    assert "no such file, and no source named odl" in command("vm import odl:shop")[2]


def test_ctrl_c_leaves_the_import_running_and_says_so(node: DataDirectory, rest: Answers) -> None:
    rest.tasks[TASK] = task_view("source.import", "old")
    with closing(Terminal("--data-dir", str(node.root), "vm", "import", "old:shop")) as terminal:
        terminal.until(b"Importing VMs from source old")
        assert b"the sound card" in terminal.shown
        terminal.process.send_signal(signal.SIGINT)
        assert terminal.wait_exit() == 130
    assert f"novacron task cancel {TASK[:8]}".encode() in terminal.shown
    assert [path for path, _ in rest.posted] == [PLAN, IMPORTS]


def test_a_cancellation_discards_writes_only_when_told_to(command: Command, rest: Answers) -> None:
    rest.by_path[f"{API}/vms/shop/import"] = (200, cancellation())
    status, _, err = command("vm import shop --cancel")
    assert (status, "has written 3.0 MiB" in err) == (1, True)
    planned = f"{API}/plans/vms/{VM}/import?discard_writes=true"
    rest.by_path[planned] = (200, DELETION)
    status, out, _ = command("vm import shop --cancel --yes --dry-run")
    assert (status, "3.0 MiB" in out, "web loses fail-over" in out) == (0, True, True)
    assert rest.deleted == [planned]

    ends(rest, f"{CANCEL}?discard_writes=true", result=cancellation(written_bytes=2**22))
    status, out, _ = command("vm import shop --cancel --yes")
    assert (status, "has written 4.0 MiB" in out, "qm start 100" in out) == (0, True, True)


def test_a_name_with_only_a_limit_changes_its_copy(command: Command, rest: Answers) -> None:
    path = f"{API}/vms/shop/import/limit"
    rest.by_path[path] = (200, {"limit_bytes_per_second": 0})
    assert command("vm import shop --limit none") == (0, "the copy of shop has no rate limit\n", "")
    assert command("vm import shop --limit 1M --dry-run")[0] == 1
    assert rest.posted == [(path, {"limit_bytes_per_second": 0})]


def test_a_trial_ends_unasked_and_by_its_name_at_the_source(
    command: Command, rest: Answers
) -> None:
    trial = cancellation(name="shop-trial", trial=True)
    imports = [{"source_vm": "shop", "vm_id": VM}]
    rest.by_path[f"{API}/sources/old"] = (200, source(imports=imports))
    ends(rest, CANCEL, result=trial)
    rest.in_turn[CANCEL] = [(200, trial)]
    status, out, _ = command("vm import old:shop --cancel")
    assert (status, rest.deleted) == (0, [CANCEL])
    assert out.startswith("ended the trial of old:shop as shop-trial\n")


def test_a_sources_text_does_not_control_the_terminal(command: Command, rest: Answers) -> None:
    rest.by_path[PLAN] = plan_of(planned_vm(ESCAPE, ESCAPE, warnings=[ESCAPE]))
    states = "running", "stopped", "trial", "skipped", "failed"
    import_ends(rest, *(outcome(ESCAPE, state=one, why=ESCAPE) for one in states))
    said = [command(f"vm import old:shop {more}") for more in ("", "--dry-run")]
    rest.by_path[PLAN] = plan_of(planned_vm(ESCAPE, needs=[ESCAPE]))
    rest.by_path[f"{API}/vms/shop/import"] = (200, cancellation(source_vm=ESCAPE))
    said += [command("vm import old:shop"), command("vm import shop --cancel")]
    for _, out, err in said:
        assert "title" in out + err
        assert is_plain(out + err)
