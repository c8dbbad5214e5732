"""The process that trains one model, see :mod:`novacron.ml.training`."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import numpy

from novacron.component import JsonObject
from novacron.dwcp.pba import training
from novacron.dwcp.pba.model import LstmModel
from novacron.dwcp.pba.traces import read_traces
from novacron.ml.training import MIN_LIFETIMES
from novacron.ml.weights import pack, unpack
from novacron.pacing import clock
from novacron.placement.lifetimes import SurvivalCurves, VmLifetimes


def train(job: JsonObject) -> JsonObject:
    """Train the model that a job names. Raises ValueError or OSError for unusable data."""
    active = job["active"] and unpack(job["model"], base64.b64decode(job["active"]))
    learn = _train_bandwidth_model if job["model"] == "bandwidth" else _train_lifetime_model
    model, data, figures = learn(job, active)
    model.check()
    return {
        "weights": base64.b64encode(pack(model)).decode(),
        "better": all(
            value < 1
            for name, value in figures.items()
            if name.endswith(("_to_simple", "_to_active"))
        ),
        "card": {
            "data": data,
            "licence": "same as the training data",
            "date": time.strftime("%Y-%m-%d", time.localtime(clock.wall())),
            "seed": job["seed"],
            "figures": {name: round(value, 4) for name, value in figures.items()},
        },
    }


def _train_bandwidth_model(
    job: JsonObject, active: LstmModel | None
) -> tuple[LstmModel, str, dict[str, float]]:
    if job["traces"]:
        series = [trace.rates for trace in read_traces(Path(job["traces"]))]
    else:
        series = [numpy.array(rates, float) for rates in job["series"]]
    model, figures = training.train(
        series, seed=job["seed"], progress=lambda done: _write_json_line(done=done)
    )
    series = [rates for rates in series if training.training_length(len(rates))]
    if active:
        before = training.evaluate(active, series)["mae_to_simple"]
        figures["mae_to_active"] = figures["mae_to_simple"] / max(before, 1e-4)
    return (
        model,
        f"{sum(map(len, series))} seconds of {job['traces'] or 'the links of this node'}",
        figures,
    )


def _train_lifetime_model(
    job: JsonObject, active: SurvivalCurves | None
) -> tuple[SurvivalCurves, str, dict[str, float]]:
    rows = job["lives"]
    if len(rows) < MIN_LIFETIMES:
        raise ValueError(
            f"training needs {MIN_LIFETIMES} VMs, existing or deleted, but this node has had {len(rows)}"
        )
    cut = len(rows) * 4 // 5
    learned, held_out = VmLifetimes.from_rows(rows[:cut]), VmLifetimes.from_rows(rows[cut:])
    curves = SurvivalCurves.fit(learned)
    figures = {"judged_samples": len(rows) - cut, "loss": curves.loss(held_out)}
    for name, other in (("simple", SurvivalCurves.ageless(learned)), ("active", active)):
        if other:
            figures[f"loss_to_{name}"] = round(figures["loss"] / max(other.loss(held_out), 1e-9), 4)
    return curves, f"{len(rows)} VMs of this node", figures


def _write_json_line(**words: Any) -> None:
    sys.stdout.write(json.dumps(words) + "\n")
    sys.stdout.flush()


def main() -> None:
    """Read a training job from standard input, train, and write the result as JSON lines."""
    # If the node is killed, the next write to it ends this process.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    with contextlib.suppress(PermissionError):  # A system call filter may forbid it.
        os.nice(5)
    try:
        _write_json_line(**train(json.load(sys.stdin)))
    except ValueError as exc:
        _write_json_line(refused=str(exc))
    except OSError as exc:
        _write_json_line(refused=f"{exc.filename}: {exc.strerror}")


if __name__ == "__main__":
    main()
