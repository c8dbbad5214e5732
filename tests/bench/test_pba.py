"""The bench of prediction judges fairly."""

from __future__ import annotations

import argparse
import json

import numpy
import pytest

from bench.pba import accuracy, model, peers
from novacron.dwcp.pba.traces import Trace

pytestmark = pytest.mark.slow


def test_the_shipped_models_beat_ar10_on_files_they_have_not_seen(tmp_path):
    for number, trace in enumerate(model.generate_traces(7, 12, 200)):
        (tmp_path / f"{number}.csv").write_text("".join(f"{r},bits/sec\n" for r in trace.rates))
    for number, line in enumerate(["100,9,1", "220,5,1", "6060,5.01,5.0", "70,9,3"]):
        (tmp_path / f"{number}.tb").write_text(line)
    result = accuracy.measure(argparse.Namespace(traces=tmp_path))
    json.dumps(result, allow_nan=False)
    assert result["mean"]["mae_to_ar10"] < 0.995
    assert result["mean"]["worst_to_simple"] < 1.03
    assert 0.76 < result["mean"]["coverage"] < 0.84
    assert (result["token_bucket"]["drops"], result["token_bucket"]["worst_error"]) == (2, 0.1)
    assert "12 unseen" in accuracy.as_text(result)


def test_what_the_card_lists_never_judges():
    learned = model.generate_traces(0, 1, 400)[0].rates
    traces = [Trace(str(length), "", learned[:length]) for length in (100, 350)]
    entries = json.loads(model.CARD.read_text())["learned"]
    result = accuracy.evaluate(traces, [model.load(model.WEIGHTS[0])], entries)
    assert result["skipped"] == ["100"]
    assert [(row["learned_samples"], row["samples"]) for row in result["traces"]] == [(320, 29)]


def test_the_peers_learn_a_wave_and_do_not_see_the_future():
    wave = 2 + numpy.sin(numpy.arange(700.0))
    [whole], [cut] = (peers.predictions([w]) for w in (wave, wave * (numpy.arange(700) < 600)))
    for name in accuracy.BASELINES:
        assert whole[name][140:600] == pytest.approx(cut[name][140:600])
    for name in ("ar10", "rls"):
        assert whole[name][400:-5, 1] == pytest.approx(wave[405:], abs=0.02)
