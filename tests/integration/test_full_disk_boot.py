"""A node whose disk is full boots, keeps its VMs, and recovers by itself when there is space."""

from __future__ import annotations

import json
import signal
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from novacron.data_directory import DataDirectory
from tests.chaos.faults import fill_disk, no_room
from tests.integration.commands import run_here
from tests.integration.node_process import ANY_HOST, NodeProcess, checkpoint_of, wait_until
from tests.prerequisites import tmpfs
from tests.vm.launching import nothing_left

SETTINGS = (
    *ANY_HOST,
    *("--set", "vm.accelerator=tcg"),
    *("--set", "vm.reserved_disk_bytes=0"),
    *("--set", "resources.min_free_disk_bytes=1MiB"),
    *("--set", "boot.health.interval=1"),
    *("--set", "boot.health.deep_interval=1"),
)


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    with tmpfs(tmp_path / "disk", "64m") as disk, nothing_left(DataDirectory(disk / "data")):
        yield disk / "data"


def novacron(data: Path, line: str) -> Any:
    done = run_here(*line.split(), "--data-dir", str(data), "--json")
    assert done.status == 0, done.out + done.err
    return json.loads(done.out)


@contextmanager
def stays_full(disk: Path) -> Iterator[None]:
    """Fill *disk*, and take away every block that the node frees, as a growing guest disk would."""
    with no_room(disk):
        grow = f"while :; do head -c 1M /dev/zero >> {disk}/filler 2> /dev/null; sleep 0.02; done"
        with subprocess.Popen(["sh", "-c", grow]) as writer:
            try:
                yield
            finally:
                writer.kill()


def audit_records(data: Path) -> list[dict[str, Any]]:
    files = sorted((data / "audit").glob("audit-*.jsonl"))
    return [json.loads(line) for path in files for line in path.read_text().splitlines()]


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_node_boots_on_a_full_disk_keeps_its_vm_and_recovers(
    data: Path, end: signal.Signals
) -> None:
    with NodeProcess(data, *SETTINGS) as node:
        node.wait_ready()
        novacron(data, "vm create web --disk 1M --memory 64M")
        pid = novacron(data, "vm show web")["pid"]
        node.stop(end)

    ready_file = data.parent / "ready"
    with ExitStack() as filled:
        filled.enter_context(stays_full(data.parent))
        # Each boot uses some of the room that is left in the last blocks of the node's files.
        with NodeProcess(data, *SETTINGS) as node:
            node.wait_ready()
            assert node.stop(end) == (0 if end is signal.SIGTERM else -end)

        with NodeProcess(data, *SETTINGS, "--ready-file", str(ready_file)) as node:
            ready = node.wait_ready()
            assert ready["state"] == "degraded"
            why = {one["name"]: one["why"] for one in ready["degraded"]}
            assert "the disk is full" in why["resources"]

            [listed] = novacron(data, "vm list")["vms"]
            assert (listed["name"], listed["pid"]) == ("web", pid)
            wait_until(lambda: novacron(data, "vm show web")["state"] == "running", every=0.2)
            if end is signal.SIGTERM:  # after a crash, the WAL may have room for a change
                refused = run_here("vm", "edit", "web", "--description=x", f"--data-dir={data}")
                assert refused.status == 1
                assert "space" in refused.err

            filled.close()
            wait_until(lambda: is_whole(data), every=0.5)
            wait_until(ready_file.exists)
            novacron(data, "vm edit web --description saved")
            shown = novacron(data, "vm show web")
            assert (shown["description"], shown["pid"]) == ("saved", pid)

            boot_id = json.loads(ready_file.read_bytes())["boot_id"]
            checkpoint = checkpoint_of(data)
            assert (checkpoint["boot_id"], checkpoint["checkpoint"]) == (boot_id, "init_complete")
            wait_until(lambda: registered_boot(data) == boot_id, every=0.2)
            assert node.stop() == 0

    starts = [one for one in audit_records(data) if one["action"] == "node.start"]
    assert starts[-1]["details"]["boot_id"] == boot_id
    novacron(data, "audit verify")
    assert not list(data.glob("quarantine/*"))


def test_the_remedies_work_and_are_audited_on_a_disk_that_is_filled_again_before_each(
    data: Path, tmp_path: Path
) -> None:
    settings = (*SETTINGS, "--set", "resources.disk_reserve_bytes=8MiB")
    (tmp_path / "base.raw").write_bytes(bytes(range(256)) * 256)
    with NodeProcess(data, *settings) as node:
        node.wait_ready()
        novacron(data, "vm create web --disk 1M --memory 64M")
        novacron(data, "vm snapshot web old --no-memory")
        novacron(data, f"image import {tmp_path}/base.raw --kind disk --name base")
        wait_until(lambda: disk_state(data)["reserve_held_bytes"] == 8 * 1024**2, every=0.2)
        node.stop(signal.SIGKILL)

    filler = fill_disk(data.parent)
    remedies = {
        "image.delete": "image delete base",
        "vm.snapshot.delete": "vm snapshots web --delete old",
        "vm.stop": "vm stop web --force",
        "vm.delete": "vm delete web",
    }
    with NodeProcess(data, *settings) as node:
        node.wait_ready()
        wait_until(lambda: disk_state(data)["paused_vms"] == ["web"], every=0.2)
        for action, command in remedies.items():
            fill_disk(data.parent)
            novacron(data, command)
            wait_until(partial(has_succeeded, data, action))
        assert disk_state(data)["full"]

        filler.unlink()
        wait_until(lambda: is_whole(data), every=0.5)
        wait_until(lambda: disk_state(data)["reserve_held_bytes"] == 8 * 1024**2, every=0.2)
        assert node.stop() == 0
    novacron(data, "audit verify")


def has_succeeded(data: Path, action: str) -> bool:
    return (action, "success") in {(one["action"], one["outcome"]) for one in audit_records(data)}


def disk_state(data: Path) -> Any:
    return novacron(data, "components resources")["figures"]["disk"]


def is_whole(data: Path) -> bool:
    status = json.loads(run_here("status", "--data-dir", str(data), "--json").out)
    return status["state"] == "ready" and not any("full" in one for one in status["warnings"])


def registered_boot(data: Path) -> str | None:
    """Read the node's database from this process, which a node on a full disk locks out."""
    try:
        with closing(sqlite3.connect(data / "database" / "novacron.db", timeout=0)) as raw:
            return raw.execute("SELECT boot_id FROM node_registration").fetchone()[0]
    except sqlite3.OperationalError:
        return None
