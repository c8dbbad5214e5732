"""Versions, damage, drift and training, with real models and files."""

import shutil
from types import SimpleNamespace

import numpy
import pytest
import trio

from novacron.config.schema import DwcpSettings
from novacron.data_directory import DataDirectory
from novacron.dwcp.pba.service import BandwidthService
from novacron.ml import registry
from novacron.ml.engine import POLL_INTERVAL_SECONDS, REEVALUATE_SECONDS, MlEngine
from novacron.ml.errors import ModelRefusedError, ModelUnavailableError
from novacron.ml.serving import GAUGES, IN_USE
from novacron.ml.weights import pack
from novacron.orchestration.vms.lifetimes import VmLifetime, classify_lifetimes
from novacron.placement.lifetimes import SurvivalCurves, VmLifetimes
from tests.waiting import DEADLINE

PETS = [(0, 1e7, False)] * 60
CURVES = SurvivalCurves.fit(VmLifetimes.from_rows(PETS))


async def pets():
    return PETS


async def opened(root, pba=None):
    warnings = []
    engine = MlEngine(root, warnings.append, pba and SimpleNamespace(pba=pba))
    await engine.open()
    return engine, engine.model_named("lifetimes"), warnings


async def promoted_twice(root):
    _, served, _ = await opened(root)
    for _ in range(2):
        await served.promote(await served.add(pack(CURVES), {}))
    return served


async def test_promotions_outlast_the_node_and_are_taken_back_in_turn(tmp_path):
    await promoted_twice(tmp_path)
    _, served, warnings = await opened(tmp_path)
    assert (served.version, warnings) == ("2", [])
    for version in ("1", "shipped"):
        await served.rollback()
        assert served.version == version
    with pytest.raises(ModelRefusedError, match="earlier version"):
        await served.rollback()


@pytest.mark.parametrize("content", [b"", b"[]", b"\xff\0"])
@pytest.mark.parametrize(
    ("file", "left"), [("2.npz", "1"), ("2.json", "1"), ("promoted", "shipped")]
)
async def test_damage_costs_a_warning(tmp_path, file, content, left):
    await promoted_twice(tmp_path)
    (tmp_path / "lifetimes" / file).write_bytes(content)
    _, served, warnings = await opened(tmp_path)
    await served.load()
    view = await served.view()
    assert (view["version"], {view["why"]}) == (left, set(warnings))
    assert served.model is not None


async def test_without_sound_shipped_models_simple_rules_stand_in(tmp_path, monkeypatch):
    copy = shutil.copytree(registry.PACKAGED, tmp_path / "shipped")
    monkeypatch.setattr(registry, "PACKAGED", copy)
    (copy / "lifetimes.npz").unlink()
    with (copy / "bandwidth.npz").open("r+b") as file:
        file.seek(1000)
        file.write(bytes(16))
    engine, _, warnings = await opened(tmp_path)
    assert [(await one.view())["state"] for one in engine.models] == ["missing"] * 2
    assert len(warnings) == 2
    assert await engine.lifetimes(pets) is None


async def test_what_fails_its_test_prediction_is_not_promoted(tmp_path):
    served = await promoted_twice(tmp_path)
    for weights in (b"text", pack(SurvivalCurves(CURVES.copy_weights()["hazards"] * numpy.nan))):
        with pytest.raises(ModelRefusedError, match="invalid model weights"):
            await served.promote(await served.add(weights, {}))
    assert served.version == "2"


async def test_old_versions_go_unless_they_were_promoted(tmp_path, monkeypatch):
    monkeypatch.setattr(registry, "MAX_VERSIONS", 2)
    served = await promoted_twice(tmp_path)
    for _ in range(4):
        await served.add(b"", {})
    assert registry.ModelRegistry(tmp_path, "lifetimes").versions() == [
        "shipped",
        "1",
        "2",
        "5",
        "6",
    ]


async def test_a_directory_that_cannot_be_written_is_named(tmp_path):
    (tmp_path / "lifetimes").touch()
    _, served, _ = await opened(tmp_path)
    with pytest.raises(ModelUnavailableError, match=str(tmp_path)):
        await served.promote("shipped")


@pytest.mark.slow
async def test_curves_that_the_own_machines_belie_give_way_to_trained_ones(tmp_path):
    async def own():
        return [(0, 30 * 86400, True)] * 60

    engine, served, _ = await opened(tmp_path)
    assert await engine.lifetimes(own) is None
    assert (await served.view())["state"] == "drifted"
    assert (await engine.train("lifetimes", 0, None, own, float))["better"]
    await served.promote(None)
    assert await engine.lifetimes(own) is not None


async def test_a_link_under_load_gets_the_model_and_its_loss_is_seen(
    tmp_path, nursery, monkeypatch
):
    monkeypatch.setattr("novacron.ml.engine.POLL_INTERVAL_SECONDS", 0.01)
    pba = BandwidthService(DataDirectory(tmp_path), DwcpSettings, tuple, tuple)
    engine, _, _ = await opened(tmp_path, pba)
    served, chance = engine.model_named("bandwidth"), numpy.random.default_rng(1)
    nursery.start_soon(engine.run)
    assert served.model is None
    with trio.fail_after(DEADLINE):
        while None in served.quality:
            await pba._forecasts.observe({"peer": chance.uniform(1e6, 2e6)})
    assert served.quality.samples


class PbaStandIn:
    model, loss, count = None, 1.0, 1000

    async def wait_until_needed(self):
        """At once."""

    async def set_model(self, model):
        self.model = model

    def quality(self):
        self.count += 1
        return {"count": self.count, "model_loss": self.loss, "simple_loss": 1.0, "coverage": 0.8}


@pytest.mark.slow
async def test_a_bandwidth_model_that_drifts_is_set_aside_for_a_while(
    tmp_path, nursery, autojump_clock
):
    pba = PbaStandIn()
    engine, _, _ = await opened(tmp_path, pba)
    await engine.model_named("bandwidth").load()
    nursery.start_soon(engine.run)
    for pba.loss, seconds, used in (
        (1.0, 2 * POLL_INTERVAL_SECONDS, True),
        (2.0, 2 * POLL_INTERVAL_SECONDS, False),
        (1.0, REEVALUATE_SECONDS + 2 * POLL_INTERVAL_SECONDS, True),
    ):
        await trio.sleep(seconds)
        assert (pba.model is not None) == used == IN_USE.values["bandwidth",]
        assert GAUGES["loss"].values["bandwidth",] == pba.loss


def test_machines_are_a_series_by_name_and_time():
    made = (("job-1", 0), ("Job-2", 10), ("web", 20), ("job-3", 1000))
    found = classify_lifetimes(VmLifetime(name, 1, 0, at) for name, at in made)
    assert [kind for kind, _ in found.values()] == [0, 1, 0, 0]
