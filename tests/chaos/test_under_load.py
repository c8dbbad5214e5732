"""A node under load, with one of its servers failing and coming back.

One node lives through all faults, one after the other, without a restart.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from bench.backends.proxied import Backends
from bench.backends.rest_load import READ_PATHS, Client, Load, Outcome, admin_token, count_statuses
from tests.chaos.faults import POSTGRESQL, REDIS, Fault
from tests.chaos.loop_waits import LoopWaits
from tests.chaos.nodes import ATTENTIVE, start_node
from tests.integration.node_process import NodeProcess
from tests.waiting import wait_until

pytestmark = pytest.mark.slow

ENOUGH = 4
"""Answers on each path, twice as many as there are writers: some of the calls began when others had
already been answered."""
WRITE = "/api/v1/tokens"
WHOLE = frozenset({200, 201})
UNABLE = frozenset({503, 504})


class Loaded:
    """A running node that can be asked."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        ready = node.wait_ready()
        self.client = Client(ready["addresses"]["rest"], admin_token(node.data))

    def state(self) -> str:
        answer = self.client.call("GET", "/api/v1/status")
        return str(answer.document["state"]) if answer.status == 200 else ""

    def wait(self, condition: Callable[[], bool], what: str) -> None:
        try:
            wait_until(condition, every=0.05)
        except AssertionError:
            raise AssertionError(f"{what}\n{self.node.text()[-3000:]}") from None

    def wait_whole(self) -> None:
        self.wait(lambda: self.state() == "ready", "the node was not restored")

    def answered(self, load: Load) -> list[Outcome]:
        """What became of *load* until :data:`ENOUGH` calls of each kind were made from now on and
        answered."""
        began = time.monotonic()
        outcomes: list[Outcome] = []

        def enough() -> bool:
            outcomes.extend(load.drain_outcomes())
            answers = Counter(
                each.path for each in outcomes if each.status and each.ended - each.seconds >= began
            )
            return all(answers[path] >= ENOUGH for path in (*READ_PATHS, WRITE))

        self.wait(enough, "calls are not answered")
        return outcomes


@pytest.fixture(scope="module")
def waits(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopWaits]:
    with LoopWaits(tmp_path_factory.mktemp("loop") / "marks") as found:
        yield found


@pytest.fixture(scope="module")
def loaded(backends: Backends, waits: LoopWaits) -> Iterator[Loaded]:
    settings = backends.configuration()
    # What a fault is waited for is short.
    settings["database"]["postgresql"]["connect_timeout"] = 2.0
    settings["boot"] = ATTENTIVE
    settings["api"] = {"rate_limit": 1_000_000, "rate_burst": 1_000_000}
    with start_node(backends, "under-load", waits=waits, **settings) as node:
        found = Loaded(node)
        found.wait_whole()
        waits.watch(node.pid)
        yield found
        # It has lived through everything, and still stops in order.
        node.send(15)
        assert node.wait_exit() == 0


def descriptors(pid: int) -> int:
    return len(os.listdir(f"/proc/{pid}/fd"))


def check_answers(outcomes: list[Outcome], fault: Fault, *, writes_served: bool) -> None:
    found = count_statuses(outcomes)
    for path in READ_PATHS:
        assert set(found[path]) == {200}, (fault.name, path, found[path])
    allowed = WHOLE if writes_served else WHOLE | UNABLE
    assert set(found[WRITE]) <= allowed, (fault.name, found[WRITE])


def break_and_mend(
    backends: Backends, loaded: Loaded, fault: Fault, *, writes_served: bool
) -> Load:
    """The server is mended only when calls were answered, and the node knows of its absence: no
    answer has waited for it."""
    with Load(loaded.client) as load:
        check_answers(loaded.answered(load), fault, writes_served=True)
        fault.break_(backends)
        try:
            outcomes = loaded.answered(load)
            if fault.lasts:
                loaded.wait(lambda: loaded.state() == "degraded", "the node does not notice")
        finally:
            fault.mend(backends)
        loaded.wait_whole()
        outcomes += loaded.answered(load)
    check_answers(outcomes, fault, writes_served=writes_served)
    return load


@pytest.mark.parametrize("fault", POSTGRESQL, ids=lambda fault: fault.name)
def test_postgresql_fails_under_load_and_nothing_acknowledged_is_lost(
    backends: Backends, loaded: Loaded, waits: LoopWaits, fault: Fault
) -> None:
    before = descriptors(loaded.node.pid)
    load = break_and_mend(backends, loaded, fault, writes_served=False)
    assert load.acknowledged
    kept = set(backends.postgresql.psql("SELECT id FROM api_token").split())
    assert set(load.acknowledged) <= kept
    assert waits.found == set(), "the event loop waited"
    assert descriptors(loaded.node.pid) <= before + 16


@pytest.mark.parametrize("fault", REDIS, ids=lambda fault: fault.name)
def test_redis_fails_under_load_and_every_call_is_answered(
    backends: Backends, loaded: Loaded, waits: LoopWaits, fault: Fault
) -> None:
    before = descriptors(loaded.node.pid)
    break_and_mend(backends, loaded, fault, writes_served=True)
    assert waits.found == set(), "the event loop waited"
    assert descriptors(loaded.node.pid) <= before + 16
