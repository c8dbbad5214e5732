"""Bandwidth prediction on recorded link traces, against standard predictors.

Replays traces through the predictor in one process. Without `--traces` it generates data, which
shows cost but not accuracy. It reads iperf3, NYU-METS, G-NetTrack, Mahimahi and `seconds Mbit/s`
files up to 64 MiB. Gaps are dropped, so in sparse traces a "second" is one sample.

A trace whose beginning is on the model's card counts as `learned`, and is scored on the unlearned
part of its last fifth. Others are `unseen`, and scored after their first fifth; an excerpt of a
learned trace goes unrecognized. AR(10) and EWMA are refitted after each fifth, borrowing from the
set's other traces below 2,000 samples.

- `traces`: MAE of the median and RMSE of the mean, at 1 and 5 s
- `sets`: errors relative to the mean rate, by directory and format; worst of three seeds
- `worst_to_simple`: highest ratio of the model's MAE to a set's best competitor
- `coverage`: share of samples inside the 10-90 % band
- `token_bucket`: error in each drop's time, predicted from the other drops; the other keys use no
  buckets
"""

from __future__ import annotations

import argparse
import json
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy

from bench.harness import BenchError, print_progress
from bench.pba import buckets, deadlines
from bench.pba import model as pba_model
from bench.pba import peers as pba_peers
from bench.pba.peers import HORIZON_SAMPLES
from novacron.dwcp.pba import bands
from novacron.dwcp.pba.experts import WINDOW_SECONDS, Array
from novacron.dwcp.pba.model import LstmModel
from novacron.dwcp.pba.predictor import BandwidthPredictor
from novacron.dwcp.pba.traces import Trace, read_traces

BASELINES = ("last", "ewma", "harmonic", "ar10", "rls")
RATIOS = (
    *(f"mae_to_{peer}" for peer in BASELINES),
    "mae_to_simple",
    "mae_5s_to_ar10",
    "rmse_to_ar10",
)
COVERAGES = ("coverage", "coverage_5s", "coverage_30s")
WARM_UP_SAMPLES = 1000
BYTES_PER_MBIT = 125e3

Figures = dict[str, Any]


@dataclass
class Case:
    """A trace and the errors of the predictions made from sample *start* onwards."""

    trace: Trace
    learned: int
    start: int
    peers: dict[str, Figures] = field(default_factory=dict)
    seeds: list[Figures] = field(default_factory=list)

    @property
    def evaluated_rates(self) -> Array:
        return self.trace.rates[self.start :]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--traces",
        type=Path,
        metavar="DIR",
        help="recorded link traces (default: synthetic traces)",
    )


def measure(args: argparse.Namespace) -> Figures:
    try:
        traces = read_traces(args.traces) if args.traces else pba_model.generate_traces(1, 24, 600)
        drops = buckets.read_drops(args.traces) if args.traces else []
        models = [pba_model.load(path) for path in pba_model.WEIGHTS]
        card = json.loads(pba_model.CARD.read_text())
    except (OSError, ValueError) as exc:
        raise BenchError(str(exc)) from exc
    return {
        "source": str(args.traces or "generated links (use --traces DIR for recorded ones)"),
        **evaluate(traces, models, card["learned"]),
        "token_bucket": buckets.measure(drops),
        "deadlines": deadlines.measure_worst_model(traces, models, card["learned"]),
        "us_per_link": _forecast_microseconds(models[0], 1),
        "us_per_64_links": _forecast_microseconds(models[0], 64),
    }


def evaluate(
    traces: Sequence[Trace], models: Sequence[LstmModel], entries: Sequence[Mapping[str, Any]]
) -> Figures:
    sets, skipped = defaultdict(list), []
    for trace in traces:
        learned, length = pba_model.count_trained_samples(trace.rates, entries), len(trace.rates)
        start = max(learned, length * (4 if learned else 1) // 5, pba_peers.AR_ORDER)
        if start + max(HORIZON_SAMPLES) < length:
            name = f"{Path(trace.name).parent} ({trace.format})"
            sets[name, "learned" if learned else "unseen"].append(Case(trace, learned, start))
        else:
            skipped.append(trace.name)
    if not sets:
        raise BenchError(
            "every trace is too short or was used to train the model; pass others with --traces"
        )
    for members in sets.values():
        predicted = pba_peers.predictions([case.trace.rates for case in members])
        for case, peers in zip(members, predicted, strict=True):
            for name, peer in peers.items():
                case.peers[name] = _prediction_errors(
                    case.evaluated_rates, peer[case.start :], peer[case.start :]
                )
    cases = [case for members in sets.values() for case in members]
    for seed, model in enumerate(models):
        print_progress(f"seed {seed}: {len(cases)} traces")
        _evaluate_model(cases, model)
    rows = [
        {"name": name, "part": part, "traces": len(members), **_worst_seed_figures(members)}
        for (name, part), members in sorted(sets.items())
    ]
    return {
        "seeds": len(models),
        "mean": _average_sets(rows),
        "learned": _average_sets([row for row in rows if row["part"] == "learned"]),
        "unseen": _average_sets([row for row in rows if row["part"] == "unseen"]),
        "sets": rows,
        "traces": [
            {
                "name": case.trace.name,
                "learned_samples": case.learned,
                **_worst_seed_figures([case]),
                **case.peers,
                "model": max(case.seeds, key=lambda figures: figures["mae_1s"]),
            }
            for case in cases
        ],
        "skipped": skipped,
    }


def _evaluate_model(cases: Sequence[Case], model: LstmModel) -> None:
    series = [case.trace.rates[max(case.start - WARM_UP_SAMPLES, 0) :] for case in cases]
    found = bands.replay(series, lambda links, rates: bands.advance(links, rates, model))
    for case, forecasts in zip(cases, found, strict=True):
        rates, sums = case.evaluated_rates, case.evaluated_rates.cumsum()
        mean, low, median, high = forecasts[-len(rates) :, :, [0, 4, 5]].transpose(1, 0, 2)
        figures = _prediction_errors(rates, median, mean)
        outcomes = (
            rates[1:],
            rates[5:],
            (sums[WINDOW_SECONDS:] - sums[:-WINDOW_SECONDS]) / WINDOW_SECONDS,
        )
        for column, (name, actual) in enumerate(zip(COVERAGES, outcomes, strict=True)):
            inside = (low[: len(actual), column] <= actual) & (
                actual <= high[: len(actual), column]
            )
            figures[name] = float(inside.mean()) if len(actual) else None
        case.seeds.append(figures)


def _prediction_errors(rates: Array, median: Array, mean: Array) -> Figures:
    """Return the MAE and RMSE at each forecast horizon, in Mbit/s."""
    found = {}
    for column, ahead in enumerate(HORIZON_SAMPLES):
        actual = rates[ahead:]
        found[f"mae_{ahead}s"] = abs(median[:-ahead, column] - actual).mean()
        found[f"rmse_{ahead}s"] = ((mean[:-ahead, column] - actual) ** 2).mean() ** 0.5
    return {name: float(f"{error / BYTES_PER_MBIT:.6g}") for name, error in found.items()}


def _worst_seed_figures(cases: Sequence[Case]) -> Figures:
    """Aggregate each metric over *cases*, taking the seed that scores worst on it."""
    counts = [len(case.evaluated_rates) - 1 for case in cases]
    # Normalise errors by the mean rate, so that fast links do not dominate.
    weights = numpy.divide(
        counts, [case.trace.rates.mean() / BYTES_PER_MBIT or 1.0 for case in cases]
    )
    seeds = list(zip(*(case.seeds for case in cases), strict=True))

    def ratio(error: str, peer: str) -> float:
        ours = max(weights @ [figures[error] for figures in seed] for seed in seeds)
        theirs = weights @ [case.peers[peer][error] for case in cases]
        # On a flat trace a baseline's error may be zero.
        slack = 1e-6 * sum(counts)
        return round(float(max(ours, slack) / max(theirs, slack)), 4)

    found: Figures = {f"mae_to_{peer}": ratio("mae_1s", peer) for peer in BASELINES}
    found["mae_to_simple"] = max(found.values())
    found["mae_5s_to_ar10"] = ratio("mae_5s", "ar10")
    found["rmse_to_ar10"] = ratio("rmse_1s", "ar10")
    for name in COVERAGES:
        shares = [_weighted_average([figures[name] for figures in seed], counts) for seed in seeds]
        found[name] = max(shares, key=lambda share: abs((share or 0) - 0.8))
    return {"samples": sum(counts), **found}


def _weighted_average(values: Sequence[float | None], weights: Sequence[int]) -> float | None:
    known = numpy.array([pair for pair in zip(values, weights, strict=True) if pair[0] is not None])
    return round(float(numpy.average(known[:, 0], weights=known[:, 1])), 4) if len(known) else None


def _average_sets(sets: Sequence[Figures]) -> Figures | None:
    if not sets:
        return None
    counts = [row["samples"] for row in sets]
    return {
        **{
            name: _weighted_average([row[name] for row in sets], counts)
            for name in RATIOS + COVERAGES
        },
        "worst_to_simple": max(row["mae_to_simple"] for row in sets),
        "lowest_coverage": min(row["coverage"] for row in sets),
        "highest_coverage": max(row["coverage"] for row in sets),
    }


def _forecast_microseconds(model: LstmModel, links: int) -> int:
    """Return the median CPU microseconds to forecast *links* links from one new sample each."""
    predictor, traces, times = (
        BandwidthPredictor(model),
        pba_model.generate_traces(2, links, 100),
        [],
    )
    for second in range(100):
        rates = {trace.name: float(trace.rates[second]) for trace in traces}
        began = time.thread_time()
        predictor.observe(rates)
        times.append(time.thread_time() - began)
    return round(float(numpy.median(times)) * 1e6)


def as_text(result: Figures) -> str:
    titles = (*BASELINES, "best", "ar10 5s", "RMSE", "band", "5 s", "30 s")
    lines = [
        f"{result['source']}: error relative to each baseline, and interval coverage;"
        f" the worst of {result['seeds']} seeds",
        "",
        "".join(f"{title:>9}" for title in titles),
    ]
    rows = {f"{row['name']}, {row['traces']} {row['part']}": row for row in result["sets"]}
    for name, row in {**rows, "mean": result["mean"]}.items():
        cells = ("-" if row[key] is None else f"{row[key]:.3f}" for key in RATIOS + COVERAGES)
        lines.append("".join(f"{cell:>9}" for cell in cells) + f"  {name}")
    lines.append("")
    if result["skipped"]:
        lines.append(
            f"{len(result['skipped'])} traces skipped: too few samples outside the training data"
        )
    if (bucket := result["token_bucket"])["drops"]:
        lines.append(
            f"{bucket['drops']} token bucket depletions: predicted time is off by"
            f" {bucket['median_error']:.1%} (median), {bucket['worst_error']:.1%} at most"
        )
    if due := result["deadlines"]:
        lines.append(
            f"of {due['kept_by_oracle']} deadlines that an oracle meets, {due['kept']:.1%} are met;"
            f" by weights alone {due['kept_by_weight_alone']:.1%}"
        )
    lines.append(f"one link {result['us_per_link']} µs, 64 links {result['us_per_64_links']} µs")
    return "\n".join(lines)


def plot(result: Figures, path: Path) -> None:
    from bench.plotting import save, subplots

    sets = result["sets"]
    figure, axes = subplots(1, 1, width=8.0, height=1.5 + 0.3 * len(sets))
    names = [f"{row['name']}, {row['part']}" for row in sets]
    axes.barh(names, [row["mae_to_simple"] - 1 for row in sets], left=1, color="#2f6fab")
    axes.set_xlabel("MAE relative to the best simple predictor")
    save(figure, path, result["environment"])
