import json

import pytest

from bench import __main__ as entry
from bench.vm import drain
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only


@needs_lab
@soak_only
@pytest.mark.slow
def test_a_drain_is_compared_with_single_migrations(capsys):
    small = ["--runs", "1", "--guests", "2", "--filled", "8", "--links", "1"]
    assert entry.main(["drain", *small, "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    [cell] = result["cells"]
    ratio = cell["drain"]["seconds"] / cell["serial"]["seconds"]
    assert cell["drain_to_serial"] == pytest.approx(ratio, abs=0.01)
    assert 0 < cell["drain"]["link_share"] <= 1
    assert "limited by" in drain.as_text(result)
