"""The bytes that an import reads from a source, as the bench counts them."""

import json

import pytest

from bench import __main__ as entry
from bench.vm import sparse_import
from tests.lab.privilege import needs_lab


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
