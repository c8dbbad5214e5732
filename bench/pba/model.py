"""``python -m bench.pba.model DIR``: train the shipped bandwidth model and write its card."""

from __future__ import annotations

import argparse
import datetime
import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy

import novacron
from bench.harness import print_progress
from novacron.dwcp.pba.experts import Array
from novacron.dwcp.pba.model import LstmModel
from novacron.dwcp.pba.traces import Trace, digest, read_traces
from novacron.dwcp.pba.training import train, training_length

CARD = Path(novacron.__file__).parent / "ml" / "shipped" / "bandwidth.json"
# One file per seed. The first is shipped; the others show that its results are reproducible.
WEIGHTS = (
    CARD.with_suffix(".npz"),
    *(Path(__file__).parents[1] / "data" / f"bandwidth-seed-{seed}.npz" for seed in (1, 2)),
)
# Only data sets whose licences allow shipping a model trained on them.
SETS = ("nyu_mets", "abr_cooked/norway_3g", "abr_cooked/oboe", "ec2_token_bucket/raw")
DATA = (
    "NYU-METS LTE traces (Mei et al., PAM 2019), Norway 3G (Riiser et al., MMSys 2013), Oboe"
    " (Akhtar et al., SIGCOMM 2018), EC2 (Uta et al., NSDI 2020), and generated links"
)
LICENCE = (
    "Contains information from NYU-METS (github.com/NYU-METS/Main), made available under the Open"
    " Database License 1.0. Norway 3G and Oboe: MIT, as in confiwent/Real-world-bandwidth-traces."
    " EC2: Apache-2.0."
)
PREFIX_SAMPLES = 16


def generate_traces(seed: int, count: int, seconds: int) -> list[Trace]:
    """Generate traces of wired links (absent from the public sets) with cross traffic and dips."""
    random = numpy.random.default_rng(seed)
    traces = []
    for number in range(count):
        changes = (random.random(seconds) < 10 ** random.uniform(-2.7, -1.3)).cumsum()
        share = 1 / random.integers(1, 5, seconds + 1)[changes]
        echo = random.uniform(0, 0.9) ** (2 * numpy.arange(30))
        noise = numpy.convolve(random.normal(size=seconds + 29), echo, "valid")
        dips = numpy.where(random.random(seconds) < 0.01, random.random(seconds), 1)
        rates = 125e6 * share * dips * numpy.exp(noise * 10 ** random.uniform(-2.7, -0.7))
        traces.append(Trace(f"generated/{number}", "generated", rates))
    return traces


def load(path: Path) -> LstmModel:
    with numpy.load(path) as arrays:
        return LstmModel.from_arrays(dict(arrays))


def card_entry(trace: Trace) -> dict[str, Any]:
    """Return the model card's record of a training trace."""
    learned = trace.rates[: training_length(len(trace.rates))]
    return {
        "length": len(learned),
        "digest": digest(learned),
        "opening": digest(learned[:PREFIX_SAMPLES]),
    }


def count_trained_samples(rates: Array, entries: Sequence[Mapping[str, Any]]) -> int:
    """Return how many leading samples of *rates* were in the model's training data."""
    opening = digest(rates[:PREFIX_SAMPLES])
    # A truncated copy is matched by its prefix alone, unless any steady link could have it.
    distinct = len(set(rates[:PREFIX_SAMPLES])) > PREFIX_SAMPLES // 2
    lengths = [
        min(row["length"], len(rates))
        for row in entries
        if row["opening"] == opening
        and (
            distinct
            if len(rates) < row["length"]
            else digest(rates[: row["length"]]) == row["digest"]
        )
    ]
    return int(max(lengths, default=0))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.pba.model", description=__doc__)
    parser.add_argument("directory", type=Path, help=f"directory that contains {', '.join(SETS)}")
    directory = parser.parse_args().directory
    traces = {trace.name: trace for trace in generate_traces(0, 40, 400)}
    for name in SETS:
        try:
            found = read_traces(directory / name)
        except (OSError, ValueError) as exc:
            parser.error(str(exc))
        for number, trace in enumerate(found):
            # Hold out every third trace, except on the five routes with published results.
            selected = number % 3 != 2 or trace.name.startswith("d2_")
            if selected and training_length(len(trace.rates)):
                traces[f"{name}/{trace.name}"] = trace
    figures = []
    for seed, path in enumerate(WEIGHTS):
        model, judged = train([trace.rates for trace in traces.values()], seed=seed)
        arrays: dict[str, Any] = model.copy_weights()
        numpy.savez(path, **arrays)
        print_progress(f"seed {seed}: {judged}")
        figures.append(judged)
    card = {
        "data": DATA,
        "licence": LICENCE,
        "date": datetime.date.today().isoformat(),
        "seed": 0,
        "method": "Learned from the first four fifths of each trace. The figures are of the LSTM"
        " alone on the last fifths, against the node's own simple experts.",
        "figures": figures[0],
        "learned": [{"name": name, **card_entry(trace)} for name, trace in traces.items()],
    }
    CARD.write_text(json.dumps(card, indent=2) + "\n")


if __name__ == "__main__":
    main()
