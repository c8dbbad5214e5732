"""The benchmark of large disks."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness import BenchError
from bench.size import disks, memory, subject, writer
from novacron.units import GIB, KIB


def test_each_figure_is_that_of_its_own_worst_step():
    def timed(seconds, *mib):
        return [{"seconds": one, "home_mib": mib[0], "remote_mib": mib[1]} for one in seconds]

    def paused(*milliseconds):
        return [{"pause_ms": one} for one in milliseconds]

    samples = {
        ("7", "stopped", "clone"): {"small": timed([1, 1, 9], 90, 50), "large": timed([4], 80, 55)},
        ("10", "running", "move"): {"small": timed([3], 90, 50), "large": timed([5], 95, 70)},
        ("10", "writing", "move"): {"small": paused(50), "large": paused(10, 120, 900)},
    }
    for size, estimate in (("small", 4.5), ("large", 3.125)):
        samples["10", "running", "move"][size][0]["estimate_seconds"] = estimate
    result = subject.judge(samples)
    assert [result[name] for name in subject.REACHES] == [2, 1.2, 20, 1.6]
    assert result["worst_steps"]["node_growth_mib"] == "QEMU 10, running, move"
    assert subject.as_text(result | {"runs": 3}).count("MISSED") == 1


def test_a_pause_is_silence_that_was_seen_on_all_nodes(tmp_path, monkeypatch):
    logs, clock = [tmp_path / "source", tmp_path / "destination"], [0.0]
    monkeypatch.setattr(writer, "time", type("Clock", (), {"monotonic": lambda: clock[0]}))
    marks = writer.Marks(logs)

    def poll(at, log=0, count=0):
        with logs[log].open("ab") as file:
            file.write(writer.MARK * count)
        clock[0] = at
        marks.poll(at)

    poll(1, count=5)
    poll(9, count=2000)
    assert marks.longest_pause_seconds == 0, "the observer was late, and not the guest"
    poll(9.25, log=1, count=2005)  # the earlier log
    poll(9.5)
    poll(9.75, log=1, count=1)
    assert marks.longest_pause_seconds == 0.5


def test_a_lost_write_of_the_guest_is_noticed(tmp_path):
    with (tmp_path / "area").open("wb") as file:
        for offset in (0, writer.CLUSTER_BYTES, 3 * writer.CLUSTER_BYTES):
            file.seek(offset)
            file.write(((writer.AREA.start + offset) // 512).to_bytes(4, "little"))
    writer.check_writes(tmp_path / "area", 2)
    with pytest.raises(BenchError, match="write 3 of the guest's 4"):
        writer.check_writes(tmp_path / "area", 4)


def test_a_disk_that_misses_a_change_is_noticed(tmp_path):
    disk = disks.Disk(tmp_path / "expected", disks.Pieces(tmp_path / "pieces", 4, 8 * KIB), GIB)
    file = tmp_path / "disk"
    file.write_bytes((tmp_path / "expected").read_bytes())
    disk.fill(file, writer.IDLE_GUEST)
    (tmp_path / "stale").write_bytes(file.read_bytes())
    disk.change(file)
    disk.verify(file, "a change")
    with pytest.raises(BenchError, match="differs after nothing"):
        disk.verify(tmp_path / "stale", "nothing")


def test_a_helper_counts_and_the_qemu_of_a_vm_does_not():
    code = "import sys; memory = b'x' * (64 << 20); print(flush=True); sys.stdin.read()"

    def peak_mib(*arguments):
        command = [sys.executable, "-S", "-c", code, *arguments]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
            child.stdout.readline()
            peaks = memory.Peaks({os.getpid(): Path("/nonexistent")})
            peaks.sample()
        return peaks.mib[os.getpid()]

    assert peak_mib() - peak_mib("-uuid", "1") > 48
