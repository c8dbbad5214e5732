import json

import pytest

from bench import __main__ as entry
from bench.vm import backup
from tests.lab.privilege import needs_lab
from tests.sampling import soak_only


@needs_lab
@soak_only
@pytest.mark.slow
def test_an_increment_reads_and_stores_about_the_change(capsys):
    assert entry.main(["backup", "--runs", "1", "--disk", "1", "--data", "64", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert result["read_to_changed"] == 1
    assert 1 <= result["stored_to_changed"] <= 1.2
    assert result["first_read_live_s"] <= result["live_copy_s"]
    assert "restore_to_restic" in backup.as_text(result)
    assert "live_to_full_restore" in backup.as_text(result)
