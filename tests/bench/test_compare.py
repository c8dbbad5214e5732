import json

import pytest

from bench import __main__ as entry
from bench.harness import ROOT
from tests.sampling import soak_only

BRIEF = ["--runs", "1", "--rounds", "1", "--calls", "32"]


@soak_only
@pytest.mark.slow
def test_two_checkouts_are_measured_in_one_run(tmp_path, capsys):
    saved = tmp_path / "compare.json"
    assert entry.main(["compare", str(ROOT), *BRIEF, "--save", str(saved)]) == 0
    figures = json.loads(saved.read_text())["figures"]
    assert {"boot_p50_ms", "rest_calls_per_second", "grpc_calls_per_second"} <= figures.keys()
    for one in figures.values():
        assert one["ratio"] == pytest.approx(one["this"] / one["other"], rel=0.01, abs=0.001)
    assert "boot_p50_ms" in capsys.readouterr().out


@soak_only
@pytest.mark.slow
def test_the_other_checkouts_code_is_what_boots(tmp_path, capsys):
    assert entry.main(["compare", str(tmp_path), *BRIEF]) == 1
    assert "not a checkout" in capsys.readouterr().err
    (tmp_path / "novacron/boot").mkdir(parents=True)
    (tmp_path / "novacron/__init__.py").touch()
    (tmp_path / "novacron/boot/__main__.py").write_text("raise SystemExit('the other code')")
    assert entry.main(["compare", str(tmp_path), *BRIEF]) == 1
    assert "the other code" in capsys.readouterr().err
