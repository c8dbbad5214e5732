"""etcd as a program, and the quorum."""

import shutil
from pathlib import Path

import pytest

from novacron.orchestration.checks.doctor.etcd import check_etcd, check_quorum
from tests.prerequisites import unavailable


async def test_the_installed_etcd_can_be_executed():
    if shutil.which("etcd") is None:
        unavailable("etcd is not installed")
    assert (await check_etcd(in_cluster=True, external=False)).status == "ok"


@pytest.mark.parametrize(
    ("programs", "code", "in_cluster", "alone"),
    [
        ({}, "etcd.missing", "warning", "skipped"),
        ({"etcd": "exit 1"}, "etcd.broken", "failed", "warning"),
        ({"etcd": "echo etcd Version: 3.3.25"}, "etcd.too_old", "failed", "warning"),
        ({"etcd": "echo etcd Version: 3.7.0"}, "etcd.too_new", "warning", "warning"),
    ],
)  # fmt: skip
async def test_an_etcd_that_will_not_do(tmp_path, monkeypatch, programs, code, in_cluster, alone):
    for name, script in programs.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    found = await check_etcd(in_cluster=True, external=False)
    assert (found.status, found.code) == (in_cluster, code)
    assert (await check_etcd(in_cluster=False, external=False)).status == alone
    assert (await check_etcd(in_cluster=True, external=True)).status == "skipped"


def cluster(leader, **states):
    voters = [
        {"node_id": name, "name": name, "role": "voter", "state": state}
        for name, state in states.items()
    ]
    return {"leader": leader, "voters": voters, "others": [], "why": "nobody has said"}


@pytest.mark.parametrize(
    ("view", "status", "code"),
    [
        (cluster("a", a="serves", b="serves", c="serves"), "ok", ""),
        (cluster("a", a="serves", b="serves", c="down"), "warning", "quorum.voter_down"),
        (cluster("b", a="down", b="serves", c="serves"), "failed", "quorum.own_etcd_down"),
        (cluster(None, a="serves", b="does not answer", c="down"), "failed", "quorum.lost"),
        (cluster(None, a="serves", b="serves", c="serves"), "failed", "quorum.lost"),
        (cluster("b", b="does not answer"), "failed", "quorum.lost"),
        (cluster(None), "failed", "quorum.lost"),
        (cluster("a", a="serves"), "warning", "quorum.too_few_voters"),
    ],
)
def test_quorum(view, status, code):
    found = check_quorum(view, "a", Path("etcd.log"))
    assert (found.status, found.code) == (status, code)


def test_one_endpoint_of_an_external_etcd_is_enough():
    assert check_quorum(cluster("b", b="serves"), "a", None).status == "ok"
