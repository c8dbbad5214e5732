"""Training of the bandwidth model: truncated backpropagation through time, with Adam.

The same series and seed give the same weights with the same numpy on the same CPU type.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence

import numpy

from novacron.dwcp.pba import bands, experts
from novacron.dwcp.pba.experts import FEATURES, HORIZONS, Array
from novacron.dwcp.pba.model import HEADS, HIDDEN_UNITS, QUANTILES, SHAPES, LstmModel

MIN_SERIES_SAMPLES = 20
MIN_SAMPLES = 200
EPOCHS = 30

_PIECE_SAMPLES = 1500  # long series are split so that their pieces can be replayed in parallel
_LANES, _UNROLL_STEPS = 64, 24
_LEARNING_RATE, _WEIGHT_DECAY = 0.006, 0.15
_LEVELS = numpy.array(QUANTILES, numpy.float32)[:, None]
# Planning uses the median, and rates are updated every second.
_IMPORTANCE = numpy.outer([0.15, 1, 2, 1], [4, 0.5, 0.3, 0.3, 0.5, 0.4, 0.5]).astype(numpy.float32)
_HUBER_DELTA = 5.0


def training_length(length: int) -> int:
    """Return how many leading samples of a series are used for training; the rest validate."""
    return length * 4 // 5 if length >= MIN_SERIES_SAMPLES else 0


def train(
    series: Iterable[Sequence[float] | Array],
    *,
    seed: int = 0,
    progress: Callable[[float], None] | None = None,
    epochs: int = EPOCHS,
) -> tuple[LstmModel, dict[str, float]]:
    """Train a model on the first 80 % of each series; return it with its validation metrics.

    *progress* is called with the completed fraction, and may raise to stop the training.

    Raises:
      ValueError: there are too few samples, or one is negative or not finite.
    """
    usable = [numpy.asarray(rates, float) for rates in series if training_length(len(rates))]
    if (count := sum(map(len, usable))) < MIN_SAMPLES:
        raise ValueError(
            f"training needs {MIN_SAMPLES} seconds of saturated link samples, in series of at least {MIN_SERIES_SAMPLES}, but found {count}"
        )
    if not all(numpy.isfinite(rates).all() and rates.min() >= 0 for rates in usable):
        raise ValueError("a bandwidth sample is negative or not finite")
    examples = _build_examples([rates[: training_length(len(rates))] for rates in usable])
    model = _fit_lstm_weights(examples, numpy.random.default_rng(seed), epochs, progress)
    return model, {"samples": len(examples[0]), **evaluate(model, usable)}


def evaluate(model: LstmModel, series: Sequence[Array]) -> dict[str, float]:
    """Evaluate the ungated model's one-second predictions on the last 20 % of each series."""

    def score_one_second(links: Array, rates: Array) -> Array:
        """Feed one second of link rates to the model; return its errors and band coverage."""
        bands.advance(links, rates, model)
        return numpy.column_stack([links["errors"], links["covered"]])

    warm_up = 200
    pieces, skipped = [], []
    for rates in series:
        for start in range(training_length(len(rates)), len(rates), _PIECE_SAMPLES):
            pieces.append(rates[max(start - warm_up, 0) : start + _PIECE_SAMPLES])
            skipped.append(min(start, warm_up))
    replayed = zip(bands.replay(pieces, score_one_second), skipped, strict=True)
    scores = numpy.concatenate([rows[skip:] for rows, skip in replayed])
    last, ewma, ar, learned, coverage = (scores.mean(axis=0) + 1e-9).tolist()
    return {
        "judged_samples": len(scores),
        "mae_to_ar10": round(learned / ar, 4),
        "mae_to_ewma": round(learned / ewma, 4),
        "mae_to_simple": round(learned / min(last, ewma, ar), 4),
        "coverage": round(coverage, 4),
    }


def _build_examples(series: Sequence[Array]) -> list[Array]:
    """Build per-second training examples: features, AR errors, weights and continuation flags."""

    def features_for_one_second(links: Array, rates: Array) -> Array:
        """Feed one second of link rates to the predictors; return the training features."""
        experts.learn(links, rates)
        base, unit = experts.predict(links)[:, -1], experts.spread(links)
        return numpy.column_stack([experts.features(links, base, unit), base, unit])

    pieces = [
        piece
        for rates in series
        for piece in numpy.array_split(rates, math.ceil(len(rates) / _PIECE_SAMPLES))
    ]
    first, last = numpy.array(HORIZONS).T
    found = []
    for rates, rows in zip(pieces, bands.replay(pieces, features_for_one_second), strict=True):
        features, base, unit = numpy.split(rows, [FEATURES, -1], axis=1)
        now, sums = numpy.arange(len(rates))[:, None], rates.cumsum()
        sent = sums.take(now + last, mode="clip") - sums.take(now + first - 1, mode="clip")
        # Weight errors by bytes within a piece, but not by speed between pieces.
        weights = (now + last < len(rates)) * numpy.minimum(unit / unit.mean(), 10)
        # Favour short series over long ones, and variable ones over flat ones.
        weights *= (_PIECE_SAMPLES / len(rates) * unit.mean() / (rates.mean() + 1)) ** 0.3
        found.append((features, (sent / (last - first + 1) - base) / unit, weights, now > 0))
    return [numpy.concatenate(column, dtype=numpy.float32) for column in zip(*found, strict=True)]


def initial_weights(random: numpy.random.Generator) -> dict[str, Array]:
    """Return initial LSTM weights that reproduce the AR prediction with a band around it."""
    weights = {name: numpy.zeros(shape, numpy.float32) for name, shape in SHAPES.items()}
    weights["gates"][:] = random.normal(0, 0.1, SHAPES["gates"])
    weights["gate_bias"][HIDDEN_UNITS : 2 * HIDDEN_UNITS] = numpy.linspace(-0.5, 1.5, HIDDEN_UNITS)
    weights["head_bias"][:] = numpy.repeat([0, -1.5, 0, 1.5], HEADS[1])
    return weights


def _fit_lstm_weights(
    examples: Sequence[Array],
    random: numpy.random.Generator,
    epochs: int,
    progress: Callable[[float], None] | None,
) -> LstmModel:
    weights = initial_weights(random)
    moments = {name: numpy.zeros((2, *shape), numpy.float32) for name, shape in SHAPES.items()}
    count = len(examples[0])
    steps = epochs * math.ceil(count / (_LANES * _UNROLL_STEPS))
    positions = random.integers(count, size=_LANES)
    memory = numpy.zeros((2, _LANES, HIDDEN_UNITS), numpy.float32)
    for step in range(1, steps + 1):
        at = (positions + numpy.arange(_UNROLL_STEPS)[:, None]) % count
        slopes = gradients(weights, memory, *(column[at] for column in examples))
        rate = _LEARNING_RATE * (1 - (step - 1) / steps)
        for name, slope in slopes.items():
            mean, square = moments[name]
            mean += 0.1 * (slope - mean)
            square += 0.01 * (slope**2 - square)
            update = mean / (1 - 0.9**step) / (numpy.sqrt(square / (1 - 0.99**step)) + 1e-8)
            weights[name] -= rate * (
                update + (_WEIGHT_DECAY * weights[name] if slope.ndim > 1 else 0)
            )
        # Restart some lanes elsewhere with no state, as happens to a link when its model changes.
        moved = random.random(_LANES) < 0.1
        positions = numpy.where(
            moved, random.integers(count, size=_LANES), positions + _UNROLL_STEPS
        )
        memory[:, moved] = 0
        if progress is not None and (step % 20 == 0 or step == steps):
            progress(step / steps)
    return LstmModel(weights)


def _loss_gradients(errors: Array) -> Array:
    """Return the derivatives of the Huber loss (mean) and the pinball loss (quantiles)."""
    slopes: Array = errors.clip(-_HUBER_DELTA, _HUBER_DELTA)
    slopes[..., 1:, :] = (errors[..., 1:, :] > 0) - _LEVELS
    slopes *= _IMPORTANCE
    return slopes


def gradients(
    weights: dict[str, Array],
    memory: Array,
    features: Array,
    targets: Array,
    counts: Array,
    continues: Array,
) -> dict[str, Array]:
    """Backpropagate the summed loss over a batch; update the LSTM state *memory* in place."""
    model, tape = LstmModel(weights), []
    hidden, cell = memory
    before, after = numpy.empty((2, len(features), *hidden.shape), hidden.dtype)
    for second, mask in enumerate(continues):
        before[second], old = hidden * mask, cell * mask
        hidden, cell, gates = model.step(features[second], before[second], old)
        after[second] = hidden
        tape.append((old, numpy.tanh(cell), gates))
    memory[:] = hidden, cell

    errors = model.corrections(features, after) - targets[:, :, None]
    d_heads = (_loss_gradients(errors) * counts[:, :, None]).reshape(*features.shape[:2], -1)
    d_after = d_heads @ weights["heads"][FEATURES:].T
    d_gates = numpy.empty((*features.shape[:2], 4 * HIDDEN_UNITS), hidden.dtype)
    d_hidden = d_cell = numpy.zeros_like(hidden)
    for second in reversed(range(len(features))):
        old, squashed, gates = tape[second]
        d_hidden = d_hidden + d_after[second]
        d_cell = d_cell + d_hidden * gates[2] * (1 - squashed**2)
        slope = 2 * gates[:3] * (1 - gates[:3])
        parts = [
            d_cell * gates[3] * slope[0],
            d_cell * old * slope[1],
            d_hidden * squashed * slope[2],
            d_cell * gates[0] * (1 - gates[3] ** 2),
        ]
        numpy.concatenate(parts, axis=1, out=d_gates[second])
        d_hidden = d_gates[second] @ weights["gates"][FEATURES:].T * continues[second]
        d_cell = d_cell * gates[1] * continues[second]

    def weight_matrix_gradient(states: Array, slopes: Array) -> Array:
        inputs = numpy.concatenate([features, states], axis=2)
        return numpy.tensordot(inputs, slopes, ([0, 1], [0, 1]))

    return {
        "gates": weight_matrix_gradient(before, d_gates),
        "gate_bias": d_gates.sum(axis=(0, 1)),
        "heads": weight_matrix_gradient(after, d_heads),
        "head_bias": d_heads.sum(axis=(0, 1)),
    }
