"""``novacron stop`` and ``reload``, with a node that runs and where none does."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from novacron.cli.node import process
from novacron.data_directory import DataDirectory
from novacron.files.lock import DataDirectoryLock
from tests.integration.node_process import NodeProcess
from tests.waiting import DEADLINE

Run = Callable[..., tuple[int, str, str]]


def test_a_node_says_what_it_reloaded_and_is_gone_when_stop_returns(
    run: Run, tmp_path: Path, error_codes: list[str]
) -> None:
    file = tmp_path / "node.yaml"
    file.write_text("system: {log_level: info}\n")
    data = tmp_path / "data"
    at = ("--data-dir", str(data))
    with NodeProcess(data, "--config", str(file)) as node:
        node.wait_ready()
        assert run("reload", *at) == (0, "No changes.\n", "")
        file.write_text("system: {log_level: debug}\n")
        assert run("reload", *at) == (0, "Applied: system.log_level.\n", "")
        file.write_text("system: {log_level: debug}\ncache: {ttl: 77}\n")
        status, out, _ = run("reload", "--json", *at)
        assert status == 1
        assert json.loads(out)["refused"] == ["cache.ttl"]
        assert run("reload", *at)[1].startswith(
            "Restart required, so the setting stays as it was: cache.ttl"
        )
        given = (*at, "--config", str(file))
        explained = json.loads(run("config", "explain", "cache.ttl", "--json", *given)[1])
        assert (explained["value"], explained["in_force"]) == (77, 300)
        assert "in the running node" not in run("config", "explain", "system.log_level", *given)[1]
        assert "cache.ttl = 300" in run("config", "show", *given)[2]
        assert "cache.ttl" in str(json.loads(run("status", "--json", *at)[1])["warnings"])
        file.write_text("system: {log_level: debug}\nsecurity: {master_key: 'env:UNSET'}\n")
        status, out, _ = run("reload", *at)
        assert (status, len(out.splitlines())) == (1, 1)
        assert out.startswith("Failed to apply: security.master_key")
        file.write_text("system: {log_levle: debug}\n")
        status, out, err = run("reload", *at)
        assert (status, out) == (1, "")
        assert "log_levle" in err
        # On standard error it may say what it waits for.
        assert run("stop", *at)[:2] == (0, f"The node on {data} has stopped.\n")
        assert node.process.wait(0) == 0
    assert not (data / "run" / "process.json").exists()
    assert run("stop", *at) == (0, f"No node is running on {data}.\n", "")
    status, _, err = run("reload", *at)
    assert status == 1
    assert error_codes[-1] == "cli.not_running"
    assert str(data) in err


def test_a_process_that_only_has_the_nodes_number_is_left_alone(
    run: Run, data_directory: DataDirectory
) -> None:
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as other:
        data_directory.lock.write_text(json.dumps({"pid": other.pid, "boot_id": "b"}))
        status, out, _ = run("stop", "--json", "--data-dir", str(data_directory.root))
        assert (status, json.loads(out)) == (0, {"stopped": False, "pid": None})
        assert other.poll() is None
        other.communicate(b"\n")


def test_a_stop_that_takes_too_long_is_said_and_no_second_signal_forces_it(
    run: Run, data_directory: DataDirectory, error_codes: list[str]
) -> None:
    """The stand-in holds the lock as a node does, and ends at the second signal."""
    program = """if True:
        import json, pathlib, signal, sys
        from novacron.files.lock import DataDirectoryLock
        from novacron.data_directory import DataDirectory
        data = DataDirectory(pathlib.Path(sys.argv[1]))
        data.run.mkdir()
        lock = DataDirectoryLock(data, "b")
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        print(flush=True)
        signal.sigwait([signal.SIGTERM])
        (data.run / "process.json").write_text(json.dumps({"boot_id": "b", "stopping": True}))
        signal.sigwait([signal.SIGTERM])
    """
    at = ("--data-dir", str(data_directory.root))
    command = [sys.executable, "-c", program, str(data_directory.root)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as node:
        assert node.stdout is not None
        node.stdout.readline()
        for _ in range(2):
            status, out, err = run("stop", "--timeout", "1s", *at)
            assert (status, out) == (1, "")
            assert error_codes.pop() == "cli.still_running"
            assert " 1 s" in err
            assert "--force" in err
        assert run("stop", "--force", *at)[0] == 0
        assert node.wait(DEADLINE) == 0


def test_another_users_node_is_named_with_who_may(
    run: Run, data_directory: DataDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*args: object) -> None:
        raise PermissionError(1, "Operation not permitted")

    lock = DataDirectoryLock(data_directory, "b")
    try:
        monkeypatch.setattr(process, "pidfd_send_signal", refuse)
        status, _, err = run("stop", "--data-dir", str(data_directory.root))
    finally:
        lock.release()
    assert status == 1
    assert f"process {os.getpid()} belongs to " in err
    assert "sudo" in err


def test_looking_for_the_node_takes_no_lock(data_directory: DataDirectory) -> None:
    lock = DataDirectoryLock(data_directory, "b")
    found = process.running_process(data_directory)
    assert found is not None
    assert found.pid == os.getpid()
    lock.release()
    assert process.running_process(data_directory) is None
    with data_directory.lock.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
