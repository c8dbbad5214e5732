"""The saved boot report gains the times of the components that load after READY."""

from __future__ import annotations

import errno
import math

import pytest
import trio

from novacron.boot.analysis import blame, plot
from novacron.boot.report import BootReport
from novacron.component import LoadingComponent
from tests.boot.fakes import QUICK, Fake, Stage, define


class Late(Fake, LoadingComponent):
    async def initialize(self, nursery):
        nursery.start_soon(self._load_again_and_again)

    async def _load_again_and_again(self):
        while True:
            await trio.sleep(self.seconds)
            self.on_loaded()


@pytest.fixture(autouse=True)
def _without_threads(monkeypatch):
    """The simulated clock would jump while a thread saves the report."""

    async def run_here(function, *arguments):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_here)


async def run_node(save, second_loads_at, stop_at):
    components = [Fake("plain", []), Late("first", [], 2), Late("second", [], second_loads_at)]
    stage = Stage(list(map(define, components)), QUICK, save_report=save)
    with trio.move_on_after(stop_at):
        await stage.engine.run()
    return stage


@pytest.mark.parametrize(
    ("second_loads_at", "stop_at", "later"),
    [
        pytest.param(5, 99, [(2, 5, 5)], id="all load"),
        pytest.param(50, 99, [(2, None, None), (2, 50, 50)], id="one is slow"),
        pytest.param(math.inf, 99, [(2, None, None)], id="one never loads"),
        pytest.param(5, 3, [(2, None, None)], id="stopped in between"),
        pytest.param(5, 1, [], id="stopped before"),
    ],
)
async def test_the_report_is_saved_again_with_new_load_times(
    second_loads_at, stop_at, later, autojump_clock
):
    saved = []
    await run_node(saved.append, second_loads_at, stop_at)
    reports = list(map(BootReport.from_json, saved))
    times = [(*one.load_times().values(), one.all_loaded) for one in reports]
    assert times == [(None, None, None), *later]
    assert {one.state for one in reports} == {"ready"}


async def test_a_full_disk_at_the_second_save_does_not_fail_the_node(autojump_clock):
    def save(report):
        if report["all_loaded"]:
            raise OSError(errno.ENOSPC, "full")

    stage = await run_node(save, 5, 99)
    assert [event.reason for event in stage.find("node_stopping")] == ["cancelled"]
    assert stage.view.report()["all_loaded"] == 5


async def test_the_analyses_show_what_has_loaded(autojump_clock):
    saved = []
    await run_node(saved.append, 50, 99)
    _, partly, wholly = map(BootReport.from_json, saved)
    assert blame.as_json(partly)["loaded"] == {"first": 2, "second": None}
    for show in (blame.as_text, plot.as_svg):
        assert "1 of 2 features not loaded" in show(partly)
        assert "2.000 s" in show(partly)
        assert "all features loaded after 50.000 s" in show(wholly)
