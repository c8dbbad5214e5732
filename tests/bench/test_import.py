import json

import pytest

from bench import __main__ as entry
from bench.vm import image_import, live_import, sparse_import
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only


@needs_lab
@soak_only
@pytest.mark.slow
def test_a_live_import_is_measured_against_a_reboot_and_a_conversion(capsys):
    small = ["--runs", "1", "--live-disk", "1", "--live-data", "64"]
    assert entry.main(["import", "--case", "live", *small, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    live = result["live"]
    assert result["live_downtime_to_reboot"] == live["live_downtime_s"] / live["reboot_s"] > 0
    assert result["live_copy_to_convert"] == live["live_copy_s"] / live["convert_s"] > 0
    assert "live_downtime_to_reboot" in image_import.as_text(result)
    assert result["live_release"]["live_copy_to_convert"]["ratio"] > 0


def test_a_figure_is_worse_than_that_of_the_release_only_beyond_the_noise():
    samples = {"reboot_s": [5, 5, 5], "convert_s": [20, 20, 20]}
    samples |= {"live_downtime_s": [10, 11, 11], "release_live_downtime_s": [8, 10, 12]}
    samples |= {"live_copy_s": [22, 22, 23], "release_live_copy_s": [19, 20, 21]}
    _, downtime, _, copy = live_import.as_lines(live_import.summarize(samples))
    assert downtime.endswith("change +10.0%, noise 20.0%: no worse")
    assert copy.endswith("change +10.0%, noise 5.0%: WORSE")


@needs_lab
@pytest.mark.slow
def test_the_empty_space_of_three_kinds_of_disk_stays_at_the_source(capsys):
    assert entry.main(["import", "--case", "sparse", "--sparse-data", "32", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    ratios = {name: one["ratio"] for name, one in result["sparse"]["disks"].items()}
    assert result["sparse_bytes_to_data"] == max(ratios.values())
    # So little data has shorter runs, for which ESXi's blocks of 1 MiB are coarse.
    runs = sparse_import.scatter(sparse_import.SIZE_TO_DATA * 32 << 20, 32 << 20)
    blocks = {block for start, end in runs for block in range(start >> 20, (end - 1 >> 20) + 1)}
    assert 1 < ratios.pop("lazy_zeroed") < 1.2 * len(blocks) / 32
    assert [1 < ratio < 1.2 for ratio in ratios.values()] == [True, True]
    assert all(one["stored_bytes"] < 64 << 20 for one in result["sparse"]["disks"].values())
