"""The LSTM that corrects the AR's prediction and puts quantiles around it.

Its state persists per link from second to second, so a prediction costs a single step.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy

from novacron.dwcp.pba.experts import FEATURES, HORIZONS, Array

HIDDEN_UNITS = 32
QUANTILES = (0.1, 0.5, 0.9)
HEADS = (1 + len(QUANTILES), len(HORIZONS))  # the mean, then the quantiles
SHAPES = {
    "gates": (FEATURES + HIDDEN_UNITS, 4 * HIDDEN_UNITS),
    "gate_bias": (4 * HIDDEN_UNITS,),
    "heads": (FEATURES + HIDDEN_UNITS, HEADS[0] * HEADS[1]),
    "head_bias": (HEADS[0] * HEADS[1],),
}
_MAX_WEIGHT = 1e3
_MAX_CORRECTION_SPREADS = 50.0


class LstmModel:
    """The LSTM bandwidth model; its weights are shared by all links."""

    def __init__(self, weights: Mapping[str, Array]) -> None:
        self._weights = weights

    @classmethod
    def from_arrays(cls, arrays: Mapping[str, Array]) -> LstmModel:
        """Build a model from weight arrays; raise ValueError if they are incompatible."""
        for name, shape in SHAPES.items():
            if name not in arrays:
                raise ValueError(f"the bandwidth model's weight array {name!r} is missing")
            array = arrays[name]
            if array.shape != shape:
                raise ValueError(
                    f"the bandwidth model's weight array {name!r} has shape {array.shape}, expected {shape}"
                )
            if array.dtype.kind != "f" or not (abs(array) < _MAX_WEIGHT).all():
                raise ValueError(f"the bandwidth model's array {name!r} contains invalid weights")
        return cls({name: arrays[name].astype(numpy.float32) for name in SHAPES})

    def copy_weights(self) -> dict[str, Array]:
        return {name: array.copy() for name, array in self._weights.items()}

    def check(self) -> None:
        """Run a test prediction; raise ValueError if it is implausible."""
        hidden = cell = numpy.zeros((1, HIDDEN_UNITS), numpy.float32)
        calm = numpy.zeros((1, FEATURES), numpy.float32)
        for _ in range(10):
            hidden, cell, _gates = self.step(calm, hidden, cell)
        heads = self.corrections(calm, hidden)[0]
        if not (abs(heads) < _MAX_CORRECTION_SPREADS).all():
            raise ValueError("the bandwidth model's test prediction is far from the link's rate")
        if heads[1].mean() >= heads[3].mean():
            raise ValueError("the test prediction's 10 % quantile is not below its 90 % quantile")

    def step(self, features: Array, hidden: Array, cell: Array) -> tuple[Array, Array, Array]:
        """Run one LSTM step; return the hidden state, cell and gates (i, f, o, g)."""
        sums = numpy.concatenate([features, hidden], axis=1) @ self._weights["gates"]
        sums += self._weights["gate_bias"]
        gates = numpy.tanh(sums).reshape(-1, 4, HIDDEN_UNITS).transpose(1, 0, 2).copy()
        gates[:3] = 0.5 * gates[:3] + 0.5  # a sigmoid that cannot overflow
        cell = gates[1] * cell + gates[0] * gates[3]
        return gates[2] * numpy.tanh(cell), cell, gates

    def corrections(self, features: Array, hidden: Array) -> Array:
        """Return corrections to the AR prediction, in spreads, by link, head and horizon."""
        flat: Array = numpy.concatenate([features, hidden], axis=-1) @ self._weights["heads"]
        flat += self._weights["head_bias"]
        return flat.reshape(*flat.shape[:-1], *HEADS)
