"""How the benchmark of faults accounts for CPU time, on stand-ins."""

import json

import pytest

from bench import __main__ as entry
from bench.faults import subject
from bench.nodes.loopback_cluster import tree_cpu_seconds

pytestmark = pytest.mark.slow

BURN = """
import os, time
def burn(seconds):
    while time.process_time() < seconds:
        pass
"""
SIMULATION = BURN + """burn(0.2); print('{\\n  "faults": 4\\n}')"""
MODEL = f"""{BURN}
burn(0.3)
print({subject.FORMED!r}, flush=True)
while not os.path.exists("measured"):
    time.sleep(0.01)
if os.fork():
    print("2 faults and 9 confirmed writes")
else:
    os.setsid()
    burn(0.6)
"""


@pytest.fixture
def stand_ins(tmp_path, monkeypatch):
    (tmp_path / "bench").symlink_to(subject.ROOT / "bench")
    monkeypatch.setattr(subject, "ROOT", tmp_path)
    for name, text in ("SIMULATION", SIMULATION), ("MODEL", MODEL):
        (tmp_path / f"{name}.py").write_text(text)
        monkeypatch.setattr(subject, name, name)

    def measure_and_let_go_on(pid):
        seconds = tree_cpu_seconds(pid)
        (tmp_path / "measured").touch()
        return seconds

    monkeypatch.setattr(subject, "tree_cpu_seconds", measure_and_let_go_on)
    return tmp_path


def test_the_time_of_orphans_counts_and_is_divided_by_the_faults_that_struck(stand_ins, capsys):
    assert entry.main(["faults", "--runs=1", "--json"]) == 0
    result = json.loads(capsys.readouterr().out)
    simulated, real = result["simulated"], result["real"]
    assert (simulated["faults"], real["faults"]) == (4, 2)
    assert real["uncharged_cpu_s"] >= 0.25
    assert real["cpu_s"] >= 0.55
    assert simulated["cpu_s_per_fault"] == pytest.approx(simulated["cpu_s"] / 4, abs=0.01)
    ratio = simulated["cpu_s_per_fault"] / real["cpu_s_per_fault"]
    assert result["ratio"] == pytest.approx(ratio, abs=0.001)
    assert "n = 4" in subject.as_text(result)


def test_a_run_with_a_violation_gives_no_figure(stand_ins, capsys):
    (stand_ins / "SIMULATION.py").write_text(f"{SIMULATION}\nraise SystemExit('two writers')")
    assert entry.main(["faults", "--runs=1"]) == 1
    assert "two writers" in capsys.readouterr().err
