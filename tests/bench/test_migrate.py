"""What the benchmark of moves makes of its measurements."""

import json
import math

import pytest

from bench.vm.migrate import as_text, summarize

pytestmark = pytest.mark.slow


def moved(seconds, size, **more):
    return {"seconds": seconds, "bytes": size, "downtime_ms": 50, "cpu_seconds": 1, **more}


def test_each_ratio_is_to_the_peer_that_is_best_at_it():
    cell = summarize(
        {
            "ours": [moved(seconds, 100, bytes_per_resent_page=200) for seconds in (1, 2, 9)],
            "multifd": [moved(4, 800, bytes_per_resent_page=4000)],
            "xbzrle": [moved(5, 400)],
            "multifd+zstd": [{"seconds": math.inf, "bytes_per_resent_page": 2000}],
        }
    )
    assert [cell[f"ratio_{key}"] for key in ("seconds", "bytes", "resent_bytes")] == [
        0.5,
        0.25,
        0.1,
    ]
    assert cell["without_end"] == ["multifd+zstd"]


def test_a_cell_in_which_nobody_comes_to_an_end_is_shown_as_such():
    cell = summarize({name: [{"seconds": math.inf}] for name in ("ours", "xbzrle")})
    assert json.loads(json.dumps(cell, allow_nan=False))["ratio_seconds"] is None
    cell |= {"link_gbps": 0.1, "guest": "512 words", "limit_seconds": 73}
    assert as_text({"cells": [cell]}).count("did not converge within 73 s") == 2
