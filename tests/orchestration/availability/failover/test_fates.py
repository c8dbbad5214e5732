"""The fates of a lost node's VMs, which every open page polls for."""

from __future__ import annotations

from typing import Any
from unittest import mock

import pytest
import trio

from novacron.cluster.fence.heartbeat import LeaseWait
from novacron.orchestration.availability.failover.stranded import (
    FORECAST_REUSE_SECONDS,
    StrandedVms,
)
from novacron.orchestration.host.hooks import FenceVerdict
from novacron.orchestration.host.promises import FailoverOutcome


def with_forecast(place_vms: Any) -> StrandedVms:
    """Return the stranded VMs of a cluster whose failed node c owns the fail-over VM web."""
    record = mock.Mock(node="c", obstacle="", replicated=False, fails_over=True)
    record.spec = {"wanted": "running"}
    fence = mock.Mock()
    fence.engine.why_unavailable.return_value = ""
    fence.engine.current_owners = mock.AsyncMock(return_value={"web": "c"})
    fence.engine.detector.configure_mock(
        unconfirmed_nodes=set, awaited_nodes=set, failed_nodes=lambda: {"c"}
    )
    forecast = mock.Mock(query_survivors=mock.AsyncMock(), place_vms=place_vms)
    stranded: Any = StrandedVms(mock.Mock(), mock.Mock(), fence, mock.Mock(), mock.Mock(), forecast)
    stranded._stranded_records = lambda *_: {"web": record}
    stranded._vm_list_entry = lambda _: {"id": "web"}
    return stranded


@pytest.mark.usefixtures("autojump_clock")
async def test_a_forecast_that_hangs_delays_no_news_and_promises_nothing() -> None:
    async def hang(*_: object) -> None:
        await trio.sleep_forever()

    stranded = with_forecast(hang)
    with trio.fail_after(60):
        assert (await stranded.fates([]))["web"].fate == "pending"


@pytest.mark.usefixtures("autojump_clock")
async def test_polls_share_a_forecast_for_some_seconds() -> None:
    outcomes = FailoverOutcome(why="no room"), FailoverOutcome(node="b")
    stranded = with_forecast(mock.AsyncMock(side_effect=[{"web": one} for one in outcomes]))
    assert [(await stranded.fates([]))["web"].fate for _ in range(3)] == ["blocked"] * 3
    await trio.sleep(FORECAST_REUSE_SECONDS)
    assert (await stranded.fates([]))["web"].fate == "imminent"


@pytest.mark.parametrize(("fence", "kind"), [("storage", "lock_out"), ("locks", None)])
async def test_a_vm_that_another_node_is_taking_waits_for_the_lock_out_by_its_storage(
    fence: str, kind: str | None
) -> None:
    stranded: Any = with_forecast(mock.AsyncMock())
    pool = mock.Mock(shared=True)
    stranded._pools.all.return_value = [pool]
    stranded._stranded_records()["web"].pool_ids = {pool.name: "1"}
    stranded._fence.guards.fences.of_pool.return_value = FenceVerdict(fence)
    stranded._fence.engine.current_owners.return_value = {"web": "b"}
    stranded._fence.engine.detector.lease_wait.return_value = None
    [listed] = await stranded.list([])
    assert listed.get("failover_wait", {}).get("kind") == kind


async def test_the_advice_for_a_removed_node_overrules_the_lease_of_its_planned_stop() -> None:
    stranded: Any = with_forecast(mock.AsyncMock())
    stranded._catalog.is_removed.return_value = True
    stranded._fence.engine.detector.failed_nodes = set
    stranded._fence.engine.detector.lease_wait.return_value = LeaseWait(500, is_long=True)
    [listed] = await stranded.list([])
    assert listed["why"].endswith("--node-is-off")
