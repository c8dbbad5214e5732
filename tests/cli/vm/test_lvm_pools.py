"""``novacron pool add --lvm``."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from novacron.cli.node_choice import choice_for
from novacron.cli.parser import build_parser
from novacron.data_directory import DataDirectory
from tests.cli.conftest import Answers

Run = Callable[..., tuple[int, str, str]]
ADDED = {
    "name": "san",
    "path": "lvm:/dev/mapper/mpatha",
    "shared": True,
    "state": "available",
    "nodes": ["a", "b"],
    "notes": [],
}
LINE = "added shared pool san at lvm:/dev/mapper/mpatha on a, b\n"


@pytest.fixture
def add(run: Run, node: DataDirectory, rest: Answers) -> Run:
    def add(fields: dict[str, object], *options: str) -> tuple[int, str, str]:
        rest.by_path["/api/v1/lvm-pools"] = (201, ADDED | fields)
        return run("--data-dir", str(node.root), "pool", "add", "san", *options)

    return add


def test_the_verdict_on_reservations_is_printed(add: Run) -> None:
    status, out, err = add({"failover": True}, "--lvm", " /dev/mapper/mpatha ")
    assert (status, err) == (0, "")
    assert out == LINE + "SCSI reservations lock a host out, so its VMs can fail over\n"
    assert add({"failover": False, "no_failover": "no key"}, "--lvm", "/dev/mapper/mpatha") == (
        0,
        LINE,
        "novacron: warning: the pool refuses fail-over: no key\n",
    )


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        (("--lvm", "vg0"), "not a volume group's name"),
        (("--lvm", ""), "absolute path"),
        (("--lvm", "/dev/sdb", "--keyring", "x"), "only to --rbd"),
        (("--shared", "/mnt/x", "--take-over"), "only to --lvm"),
    ],
)
def test_wrong_options_are_named(add: Run, options: tuple[str, ...], cause: str) -> None:
    status, _, err = add({}, *options)
    assert status == 1
    assert cause in err


def test_a_device_is_never_sent_to_another_node() -> None:
    parse = build_parser().parse_args
    assert choice_for(parse(["pool", "add", "san", "--lvm", "/dev/sdb"])) == "only"
    assert choice_for(parse(["pool", "add", "team", "--shared", "/mnt/team"])) == "any"


def test_a_doubt_about_the_latest_version_is_printed(
    run: Run, node: DataDirectory, rest: Answers
) -> None:
    version = {"version": 9, "volumes": 4, "saved_at": None, "on_device": True, "nodes": ["a"]}
    listed = {"device": "/dev/sdb", "damage": "no label", "second_area": "intact", "latest": 9}
    restored = {"pool": "san", "version": 9, "is_latest": False, "repaired": "metadata"}
    rest.by_path["/api/v1/pools/san/metadata"] = (
        200,
        listed | {"doubt": "b is silent", "versions": [version]},
    )
    rest.by_path["/api/v1/pools/san/restore"] = (200, restored | {"notes": ["b was not asked"]})

    lines = run("--data-dir", str(node.root), "pool", "metadata", "san")[1].splitlines()
    assert lines[:2] == [
        "the metadata on /dev/sdb is damaged: no label",
        "version 9 may not be the latest, because b is silent",
    ]
    assert lines[3].split() == ["9", "-", "4", "the", "LUN,", "a"]
    out = run("--data-dir", str(node.root), "pool", "restore", "san", "--version", "9", "--force")[
        1
    ]
    assert out.endswith("inspect each disk before its VM starts\nb was not asked\n")
