"""``python -m bench guest`` compares medians, and its guests really do I/O."""

import json
import subprocess
import sys

import pytest

from bench.harness import ROOT
from bench.vm import guest_io
from tests.sampling import soak_only


def test_the_means_are_geometric_and_of_the_ratios_of_medians() -> None:
    result = guest_io.summarize(
        {
            "read": {"node": [1, 400, 900], "tuned": [100, 100, 5000], "cached": [400] * 3},
            "write": {"node": [10] * 3, "tuned": [160] * 3, "cached": [2.5] * 3},
        }
    )
    assert (result["mean_to_tuned_qemu"], result["mean_to_cached"]) == (0.5, 2.0)
    assert result["cells"]["read"]["node_per_second"] == 400


@soak_only
@pytest.mark.root("needs a bridge")
def test_every_cell_is_measured(tmp_path) -> None:
    options = "--json", "--runs=1", "--seconds=0.2", "--disk-mib=8", f"--directory={tmp_path}"
    command = [sys.executable, "-m", "bench", "guest", "--accelerator=tcg", *options]
    result = json.loads(
        subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    )
    assert list(result["cells"]) == [cell.name for cell in guest_io.CELLS]
    assert all(min(cell.values()) > 0 for cell in result["cells"].values())
    assert "geometric mean" in guest_io.as_text(result)
