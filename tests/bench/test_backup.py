import json
from pathlib import Path

import pytest

from bench import __main__ as entry
from bench.vm import backup, file_read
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
    assert 0 < result["file_read_to_data"] < 0.5


def test_only_the_reads_of_the_target_are_counted():
    trace = """\
pread64(7</srv/vault/data/ab/abcd>, ""..., 1500, 4096) = 1500
read(3</srv/vault/index/12>, ""..., 32768) = 200
read(3</srv/vault/index/12>, "", 32768) = 0
read(4</srv/vault-2/config>, ""..., 512) = 155
read(5<pipe:[77]>, 0x7ffd, 512)         = -1 EAGAIN (Resource temporarily unavailable)
"""
    assert file_read.read_bytes(trace, Path("/srv/vault")) == 1700
