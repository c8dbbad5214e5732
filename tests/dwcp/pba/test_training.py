"""Training, and which weights make a model."""

from __future__ import annotations

import numpy
import pytest

from novacron.dwcp.pba import training
from novacron.dwcp.pba.experts import FEATURES, HORIZONS
from novacron.dwcp.pba.model import HIDDEN_UNITS, SHAPES, LstmModel


def test_gradients_are_the_slopes_of_the_loss(monkeypatch):
    monkeypatch.setattr(training, "_loss_gradients", lambda errors: 2 * errors)
    random = numpy.random.default_rng(0)
    weights = {name: random.normal(0, 0.2, shape) for name, shape in SHAPES.items()}
    examples = [random.random((6, 3, width)) for width in (FEATURES, len(HORIZONS), len(HORIZONS))]
    examples.append(random.random((6, 3, 1)) < 0.8)

    def loss(changed):
        model, total = LstmModel(weights | changed), 0
        hidden = cell = numpy.zeros((3, HIDDEN_UNITS))
        for features, target, count, kept in zip(*examples, strict=True):
            hidden, cell, _ = model.step(features, hidden * kept, cell * kept)
            errors = model.corrections(features, hidden) - target[:, None]
            total += (count[:, None] * errors**2).sum()
        return total

    for name, slope in training.gradients(
        weights, numpy.zeros((2, 3, HIDDEN_UNITS)), *examples
    ).items():
        nudge = random.normal(0, 1e-6, slope.shape)
        rise = loss({name: weights[name] + nudge}) - loss({name: weights[name] - nudge})
        assert rise == pytest.approx(2 * (slope * nudge).sum(), rel=1e-5)


@pytest.mark.slow
def test_training_learns_repeats_itself_and_never_sees_the_last_fifth():
    random = numpy.random.default_rng(0)
    dips = numpy.where(random.random((12, 100)) < 0.15, 2e6, random.normal(1e7, 1e5, (12, 100)))
    done = []
    model, figures = training.train(dips, epochs=40, progress=done.append)
    model.check()
    assert figures["mae_to_simple"] < 0.85
    assert done[-1] == 1
    dips[:, 80:] = 5
    again, other = (training.train(dips, epochs=40, seed=seed)[0].copy_weights() for seed in (0, 1))
    assert (again["gates"] == model.copy_weights()["gates"]).all()
    assert (again["gates"] != other["gates"]).any()


@pytest.mark.parametrize(
    ("series", "words"), [([], "found 0"), ([[1] * 50], "found 50"), ([[-1] * 300], "negative")]
)
def test_training_says_what_its_samples_lack(series, words):
    with pytest.raises(ValueError, match=words):
        training.train(series)


@pytest.mark.parametrize(
    ("damage", "words"),
    [
        (lambda arrays: arrays.pop("gates"), "missing"),
        (lambda arrays: arrays.update(gates=numpy.zeros(3)), "shape"),
        (lambda arrays: arrays["heads"].fill(numpy.nan), "invalid weights"),
        (lambda arrays: arrays["head_bias"].fill(500), "far from"),
        (lambda arrays: arrays["head_bias"].fill(0), "quantile"),
    ],
)
def test_damaged_weights_are_refused(damage, words):
    arrays = training.initial_weights(numpy.random.default_rng(0))
    damage(arrays)
    with pytest.raises(ValueError, match=words):
        LstmModel.from_arrays(arrays).check()
