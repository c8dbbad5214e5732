"""The state machine's runs, each in a process that makes namespaces of its own."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest

from tests.integration.node_process import REPOSITORY
from tests.model.__main__ import UNAVAILABLE
from tests.prerequisites import unavailable
from tests.sampling import soak_only

pytestmark = pytest.mark.root("mounts pools, in namespaces of its own")


def run(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.model", *options]
    with subprocess.Popen(
        command, cwd=REPOSITORY, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            output, _ = process.communicate()
        finally:
            process.terminate()  # Not SIGKILL: it has to end its nodes and VMs.
    if process.returncode == UNAVAILABLE:
        unavailable(output)
    return subprocess.CompletedProcess(command, process.returncode, output)


def test_a_short_seeded_run_keeps_every_disk() -> None:
    done = run("--seed", "1", "--steps", "10")
    assert done.returncode == 0, done.stdout


@soak_only
def test_every_kind_of_restore_brings_back_the_bytes_of_its_backup() -> None:
    done = run("--backups", "--seed", "1", "--steps", "1")
    assert done.returncode == 0, done.stdout
    for kind in (
        "RestoreBackup",
        "RestoreLive",
        "ReplaceFromBackup",
        "DeleteBackup on a full target",
    ):
        assert re.search(rf"^{kind} +1 done$", done.stdout, re.MULTILINE), done.stdout


@soak_only
def test_a_grown_vm_keeps_its_size_and_its_memory() -> None:
    done = run("--growth", "--largest", "64G", "--seed", "1", "--steps", "1")
    assert done.returncode == 0, done.stdout
    assert re.search(r"^Grow with a new DIMM +\d+ done", done.stdout, re.MULTILINE), done.stdout


@soak_only
@pytest.mark.timeout(3600)
def test_a_few_steps_with_a_volume_group_leak_nothing() -> None:
    done = run("--lvm", "--largest", "64G", "--tour", "--seed", "3", "--steps", "6")
    assert done.returncode == 0, done.stdout
    assert "(with a volume group)" in done.stdout


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize(("largest", "steps"), [("64G", "1000"), ("8T", "100")])
def test_a_long_run_with_a_volume_group_keeps_every_disk(largest: str, steps: str) -> None:
    """Each freed volume is wiped in its full size."""
    done = run("--lvm", "--largest", largest, "--steps", steps)
    assert done.returncode == 0, done.stdout


@soak_only
@pytest.mark.timeout(3600)
def test_a_planted_leak_of_a_logical_volume_is_found() -> None:
    done = run(
        "--lvm", "--largest", "64G", "--tour", "--plant", "forgotten_volume", "--steps", "200"
    )
    assert done.returncode == 1, done.stdout
    assert re.search(r"these files are left: .*san/records/", done.stdout), done.stdout


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize("part", range(2))
@pytest.mark.parametrize("qemu", [(), ("--qemu10",)], ids=["installed", "qemu10"])
def test_a_long_run_on_a_fresh_seed_keeps_every_disk(qemu: tuple[str, ...], part: int) -> None:
    done = run("--steps", "2500", *qemu)
    assert done.returncode == 0, done.stdout


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize(("largest", "steps"), [("64G", "1000"), ("8T", "100")])
def test_a_long_run_with_a_pool_in_ceph_keeps_every_disk(largest: str, steps: str) -> None:
    """Each check lists the objects of every volume, which takes librbd seconds for 8 TiB."""
    done = run("--ceph", "--largest", largest, "--steps", steps)
    assert done.returncode == 0, done.stdout


@soak_only
@pytest.mark.timeout(4 * 3600)
@pytest.mark.parametrize(
    ("plant", "symptom"),
    [
        ("stale_undo", r"Restore.*: failed[\s\S]*kill node.*\nTraceback"),
        ("shrinking_resize", r"AssertionError: this has to be refused: Resize"),
        ("deleting_migration", r"Migrate[\s\S]*FileNotFoundError"),
        ("early_mirror_end", r"writes meanwhile\nTraceback[\s\S]*disks\.\w+ is Disk"),
        ("chain_breaking_deletion", r"DeleteBackup[\s\S]*which the target has lost"),
    ],
)
def test_a_planted_fault_is_found(plant: str, symptom: str) -> None:
    """On a fresh seed: the stories have to reach it, not luck."""
    done = run("--plant", plant, "--steps", "1000")
    assert done.returncode == 1, done.stdout
    assert re.search(symptom, done.stdout), done.stdout


@soak_only
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    ("plant", "operation"),
    [
        ("restore_without_increments", "RestoreBackup"),
        ("live_restore_without_increments", "RestoreLive"),
    ],
)
def test_a_planted_fault_in_a_restore_is_found(plant: str, operation: str) -> None:
    done = run("--backups", "--plant", plant, "--steps", "200")
    assert done.returncode == 1, done.stdout
    assert re.search(rf"{operation}\(.*\nTraceback[\s\S]*\.content is", done.stdout), done.stdout
