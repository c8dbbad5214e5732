"""The benchmark of a second site."""

import pytest

from bench.harness import BenchError
from bench.sites import disks, subject
from bench.sites.link import Ping, latency_under_load
from novacron.units import MIB


def test_each_ratio_has_its_own_best_peer():
    def runs(*seconds, size):
        return [{"seconds": one, "bytes": size, "added_latency_ms": one} for one in seconds]

    step = {
        "novacron": runs(1, 2, 90, size=30),
        "rsync": runs(1, 8, 8, size=20),
        "mirror": runs(4, 4, 4, size=100),
    }
    samples = {
        "first": step | {"rsync": runs(1, size=20)},
        "round": step,
        "second_vm": {"novacron": runs(1, size=5)},
        "failback": {"novacron": runs(1, size=11)},
    }
    assert subject.judge(samples, data_bytes=100, meanwhile_bytes=10) == {
        "first_to_best": 2,
        "second_vm_bytes": 0.05,
        "round_to_best": 0.5,
        "round_bytes_to_best": 1.5,
        "failback_to_changed": 1.1,
        "added_latency_ms": 2,
    }


def test_the_idle_part_of_a_round_does_not_hide_its_latency():
    idle, lost = [Ping(0, 56, 0.2)] * 100, Ping(0, 10**6)
    loaded = [Ping(0, 125_000, added_ms) for added_ms in (50, 30, 40)]
    assert latency_under_load([*idle, lost, *loaded]) == 40
    with pytest.raises(BenchError, match="no ping"):
        latency_under_load([lost])


def test_a_change_writes_only_its_pages_and_a_stale_copy_is_noticed(tmp_path):
    disk = disks.build_disk("database", tmp_path / "disk", 2)
    assert disk.data_bytes == 2 * MIB
    copy = tmp_path / "copy"
    copy.write_bytes(disk.image.read_bytes())
    for change in (disk.round, disk.meanwhile):
        assert change.size_bytes == 5 * disks.PAGE_BYTES
        with pytest.raises(BenchError, match="differs"):
            disks.verify("nobody", copy, "raw", change.result)
        change.apply(str(copy), "raw")
        disks.verify("qemu-io", copy, "raw", change.result)
