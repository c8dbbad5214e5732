"""Advances the forecasts of many links by one second: scoring, expert choice, calibration.

The band is corrected by quantile tracking (Angelopoulos et al., "Conformal PID control", 2023): a
miss moves an edge out nine times as far as a hit moves it in, so each edge settles at one miss in
ten.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy

from novacron.dwcp.pba import experts
from novacron.dwcp.pba.experts import HORIZONS, WINDOW_SECONDS, Array
from novacron.dwcp.pba.model import HEADS, HIDDEN_UNITS, LstmModel

EXPERTS = ("last", "ewma", "ar", "lstm")
LSTM = EXPERTS.index("lstm")
LINK = numpy.dtype(
    [
        *experts.FIELDS,
        ("hidden", "f4", (HIDDEN_UNITS,)),
        ("cell", "f4", (HIDDEN_UNITS,)),
        ("served", "i8", ()),  # seconds since the model changed
        # A ring buffer of each expert's predictions and the two band edges.
        ("pending", "f8", (WINDOW_SECONDS, len(HORIZONS), len(EXPERTS) + 2)),
        ("losses", "f8", (len(HORIZONS), len(EXPERTS))),
        ("stretch", "f8", (len(HORIZONS), 2)),
        ("errors", "f8", (len(EXPERTS),)),  # of the last second, in spreads
        ("covered", "i8", ()),
        ("jumped", "i8", ()),
        ("expert", "i8", ()),
        ("forecast", "f8", HEADS),
    ]
)

_EACH = numpy.arange(len(HORIZONS))
_DELAYS = numpy.array([last for _, last in HORIZONS])
_SPANS = numpy.array([last - first + 1 for first, last in HORIZONS])
_OUTCOMES = (numpy.arange(WINDOW_SECONDS)[:, None] < _SPANS) / _SPANS
_LOSS_DECAY = 0.995
# A significant loss difference; errors at far horizons are correlated and prove less.
_EVIDENCE = 6 * numpy.sqrt(_DELAYS)
_HEAD_START = 0.4
_JUMP_RATIO = 0.15
_STEPS = 0.12 / numpy.sqrt(_DELAYS)[:, None]
# The band's half-width without a model, in spreads.
_WIDTHS = numpy.array([1.4, 1.7, 1.9, 2.1, 2.2, 2.0, 1.5])
# For a constant rate the quantile equals that rate, so an edge must be able to cross it.
_STRETCHES = (-2.0, 10.0)


def advance(links: Array, rates: Array, model: LstmModel | None) -> Array:
    """Add one rate sample per link; return mean and quantiles by link, head and horizon."""
    experts.learn(links, rates)
    unit = experts.spread(links)
    _score_predictions(links, unit)

    simple = experts.predict(links)
    base = simple[:, -1]
    best, trust = _choose_experts(links)
    if model is None:
        trust[:] = 0
        mean = learned = base
        below = above = unit[:, None] * _WIDTHS
    else:
        features = experts.features(links, base, unit)
        links["hidden"], links["cell"], _ = model.step(features, links["hidden"], links["cell"])
        heads = base[:, None] + unit[:, None, None] * model.corrections(features, links["hidden"])
        mean, low, learned, high = numpy.maximum(heads, 0).transpose(1, 0, 2)
        below = numpy.maximum(learned - low, 0.05 * unit[:, None])
        above = numpy.maximum(high - learned, 0.05 * unit[:, None])

    predicted = [*simple.transpose(1, 0, 2), learned]
    rest = (1 - trust) * best.choose(predicted)
    mean, median = trust * mean + rest, trust * learned + rest
    low = numpy.maximum(median - below * (1 + links["stretch"][:, :, 0]), 0)
    high = numpy.maximum(median + above * (1 + links["stretch"][:, :, 1]), low)
    forecast = numpy.stack([mean, low, median.clip(low, high), high], axis=1)
    slots = numpy.arange(len(links)), links["age"] % WINDOW_SECONDS
    links["pending"][slots] = numpy.stack([*predicted, low, high], axis=2)
    links["expert"], links["forecast"] = numpy.where(trust > 0.5, LSTM, best)[:, 0], forecast
    links["served"] += 1
    return forecast


def _choose_experts(links: Array) -> tuple[Array, Array]:
    """Return the best simple expert and the LSTM's blend weight, by link and horizon."""
    simple, learned = links["losses"][:, :, :LSTM], links["losses"][:, :, LSTM]
    lead = (simple.min(axis=2) - learned) / _EVIDENCE + _HEAD_START
    # Recent losses are useless after a steady link jumps. Trust the new rate at once for the next
    # second, and for later horizons once a second sample confirms it.
    usual, (lately, before) = links["means"][:, 1:2], links["changes"].T
    deviates = (abs(links["recent"][:, :2] - usual) > _JUMP_RATIO * usual) & (lately > 4 * before)[
        :, None
    ]
    jumped = deviates[:, :1] & (deviates[:, 1:] | (_DELAYS == 1))
    links["jumped"] = jumped[:, 0]
    return ~jumped * simple.argmin(axis=2), ~jumped * (0.5 + 0.5 * numpy.tanh(lead))


def _score_predictions(links: Array, unit: Array) -> None:
    """Update each link's error scores by comparing past bandwidth predictions with real rates."""
    actual = links["recent"] @ _OUTCOMES
    slots = (links["age"][:, None] - _DELAYS) % WINDOW_SECONDS
    predicted = links["pending"][numpy.arange(len(links))[:, None], slots, _EACH]
    due = (links["served"][:, None] >= _DELAYS)[:, :, None]
    errors = due * abs(predicted[:, :, :-2] - actual[:, :, None]) / unit[:, None, None]
    missed = numpy.stack([actual < predicted[:, :, -2], actual > predicted[:, :, -1]], axis=2)
    links["losses"] = _LOSS_DECAY * links["losses"] + errors
    links["stretch"] = (links["stretch"] + due * _STEPS * (missed - 0.1)).clip(*_STRETCHES)
    links["errors"], links["covered"] = errors[:, 0], ~missed[:, 0].any(axis=1)


def reset_model_state(links: Array) -> None:
    """Reset the per-link state that depends on the previous model."""
    for field in ("hidden", "cell", "served", "stretch"):
        links[field] = 0
    links["losses"][:, :, LSTM] = links["losses"][:, :, :LSTM].min(axis=2)


def replay(series: Sequence[Array], step: Callable[[Array, Array], Array]) -> list[Array]:
    """Run ``step(links, rates)`` over each second of every series; return its results."""
    lengths = numpy.array([len(rates) for rates in series])
    ends = lengths.cumsum()
    # Longest first, so that the unfinished series form a slice.
    starts = (ends - lengths)[numpy.argsort(-lengths, kind="stable")]
    rates, links = numpy.concatenate(series), numpy.zeros(len(series), LINK)
    found = numpy.empty(0)
    for second in range(lengths.max()):
        at = starts[: (lengths > second).sum()] + second
        result = step(links[: len(at)], rates[at])
        if second == 0:
            found = numpy.empty((len(rates), *result.shape[1:]))
        found[at] = result
    return numpy.split(found, ends[:-1])
