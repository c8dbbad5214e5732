"""Baseline bandwidth predictors for the PBA benchmark. They share no code with PBA.

Each returns an array with one row per sample: its forecasts 1 and 5 samples ahead.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy
from numpy.lib.stride_tricks import sliding_window_view

from novacron.dwcp.pba.experts import Array

HORIZON_SAMPLES = (1, 5)
AR_ORDER = 10
GAINS = numpy.linspace(0.05, 1, 20)
# A fit on fewer samples would be too easy to beat, so it borrows from the rest of the set.
MIN_FIT_SAMPLES = 2000


def predictions(series: Sequence[Array]) -> list[dict[str, Array]]:
    """Return each baseline's forecasts per series, refitting AR(10) and EWMA after each fifth."""
    scales = [rates[: max(len(rates) // 5, 1)].mean() or 1.0 for rates in series]
    scaled = [rates / scale for rates, scale in zip(series, scales, strict=True)]
    lags, averages = (
        [_lag_matrix(rates) for rates in scaled],
        [_moving_averages(rates) for rates in scaled],
    )
    found = [
        {
            "last": rows[:, [0, 0]],
            "ewma": rows[:, [0, 0]],
            "harmonic": (5 / (1 / (rows[:, :5] + 1e-9)).sum(axis=1))[:, None].repeat(2, axis=1),
            "ar10": rows[:, [0, 0]],
            "rls": numpy.column_stack([_rls(rows, ahead) for ahead in HORIZON_SAMPLES]),
        }
        for rows in lags
    ]
    for fifth in range(1, 5):
        cuts = [len(rates) * fifth // 5 for rates in series]
        for column, ahead in enumerate(HORIZON_SAMPLES):
            moments, errors = [], []
            for rows, means, cut in zip(lags, averages, cuts, strict=True):
                actual, past = rows[ahead:cut, :1], rows[:cut][:-ahead]
                moments.append(past.T @ numpy.hstack([past, actual]))
                errors.append(abs(means[:cut][:-ahead] - actual).sum(axis=0))
            weights, gains = (
                _solve(_pool_short_series(moments, cuts)),
                _pool_short_series(errors, cuts).argmin(axis=1),
            )
            for at, cut in enumerate(cuts):
                found[at]["ar10"][cut:, column] = lags[at][cut:] @ weights[at]
                found[at]["ewma"][cut:, column] = averages[at][cut:, gains[at]]
    return [
        {name: said.clip(0) * scale for name, said in peers.items()}
        for peers, scale in zip(found, scales, strict=True)
    ]


def _lag_matrix(rates: Array) -> Array:
    windows = sliding_window_view(numpy.pad(rates, (AR_ORDER - 1, 0), "edge"), AR_ORDER)
    return numpy.column_stack([windows[:, ::-1], numpy.ones(len(rates))])


def _moving_averages(rates: Array) -> Array:
    taps = 200
    padded = numpy.pad(rates, (taps - 1, 0), "edge")
    kernels = (1 - GAINS[:, None]) ** numpy.arange(taps)
    return numpy.column_stack([numpy.convolve(padded, row / row.sum(), "valid") for row in kernels])


def _pool_short_series(sums: Sequence[Array], counts: Sequence[int]) -> Array:
    total, everything = numpy.sum(sums, axis=0), sum(counts)
    shares = [
        min(max(MIN_FIT_SAMPLES - count, 0) / max(everything - count, 1), 1) for count in counts
    ]
    return numpy.array(
        [own + share * (total - own) for own, share in zip(sums, shares, strict=True)]
    )


def _solve(moments: Array) -> Array:
    """Solve the least-squares equations, regularised slightly towards the last value."""
    ridge = (1e-3 + 1e-9 * moments[:, :1, :1]) * numpy.eye(AR_ORDER + 1)
    return numpy.linalg.solve(moments[..., :-1] + ridge, moments[..., -1:] + ridge[..., :1])[..., 0]


def _rls(rows: Array, ahead: int, memory: float = 0.999) -> Array:
    """Forecast with recursive least squares, computed through the equivalent normal equations."""
    predicted = rows[:, 0].copy()
    past, both = rows[:-ahead], numpy.column_stack([rows[:-ahead], rows[ahead:, 0]])
    moments = numpy.eye(AR_ORDER + 1, AR_ORDER + 2)[None]
    moments[0, 0, -1] = 1
    for start in range(0, len(past), 500):
        block = slice(start, start + 500)
        terms = past[block, :, None] * both[block, None, :]
        fading = memory ** numpy.arange(1, len(terms) + 1)[:, None, None]
        moments = fading * (moments[-1] + (terms / fading).cumsum(axis=0))
        predicted[ahead:][block] = numpy.vecdot(rows[ahead:][block], _solve(moments))
    return predicted
