"""``novacron cluster backup`` and ``restore``."""

from __future__ import annotations

import base64
from pathlib import Path

from novacron.data_directory import DataDirectory
from tests.cli.cluster.test_nodes import Run
from tests.cli.conftest import Answers
from tests.cli.node.test_status import at


def test_a_backup_comes_and_goes_in_parts(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    path = tmp_path / "cluster.backup"
    rest.in_turn["/api/v1/cluster/backup"] = [
        (200, {"id": "1f", "size_bytes": 5, "records": 2, "data": base64.b64encode(part).decode()})
        for part in (b"abc", b"de")
    ]
    assert run("cluster", "backup", str(path), *at(node))[0] == 0
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"abcde", 0o600)
    assert rest.posted[-1][1] == {"id": "1f", "offset": 3}
    assert "--force" in run("cluster", "backup", str(path), *at(node))[2]

    rest.by_path["/api/v1/cluster/restore/parts"] = (200, {"id": "2e", "part_bytes": 3})
    answer = {"created": "then", "records": 2, "restored": {"vms": 1}, "tokens_left_out": 1}
    rest.by_path["/api/v1/cluster/restore"] = (200, answer | {"people_left_out": 3})
    status, _, said = run("cluster", "restore", str(path), *at(node))
    assert "removed since: 3" in said
    assert status != 0
    assert "Would restore 1 of 2 records" in said
    assert "add --yes" in said
    assert rest.posted[-1][1]["dry_run"]
    assert "--with-tokens" in run("cluster", "restore", str(path), "--yes", *at(node))[1]
    assert [body for _, body in rest.posted[-3:]] == [
        {"id": "2e", "offset": 0, "data": "YWJj"},
        {"id": "2e", "offset": 3, "data": "ZGU="},
        {"id": "2e", "with_tokens": False},
    ]


def test_both_commands_name_what_the_file_lacks_and_a_restore_what_returns(
    run: Run, node: DataDirectory, rest: Answers, tmp_path: Path
) -> None:
    path = tmp_path / "cluster.backup"
    lacking = [{"kind": "backup-targets", "text": "backup target vault", "command": "novacron x"}]
    part = {"id": "1f", "size_bytes": 1, "records": 2, "data": "YQ==", "lacking": lacking}
    rest.by_path["/api/v1/cluster/backup"] = (200, part)
    named = "\n  backup target vault\n    novacron x\n"
    assert named in run("cluster", "backup", str(path), *at(node))[1]

    revived = [{"kind": "vms", "text": f"VM {number}", "command": ""} for number in range(52)]
    revived += [{"kind": "backup-schedules", "text": "nightly", "command": "resume"}] * 51
    plan = {"created": "then", "records": 2, "restored": {}, "tokens_left_out": 0, "dry_run": True}
    plan |= {"revived": revived, "lacking": lacking}
    rest.by_path["/api/v1/cluster/restore/parts"] = (200, {"id": "2e", "part_bytes": 3})
    for is_named in (True, False):
        rest.by_path["/api/v1/cluster/restore"] = (200, plan | {"names_what_it_lacks": is_named})
        said = run("cluster", "restore", str(path), *at(node))[2]
        assert "These would return:\n  VM 0\n" in said
        assert "and 2 more of the vms" in said
        assert said.count("nightly\n    resume") == 51
        assert named in said
        assert ("from an earlier release" in said) != is_named
