"""Whether a site that sends no response counts as alive, which refuses a promotion."""

from math import inf
from types import SimpleNamespace

import pytest
import trio

from novacron.config.schema import NetworkSettings
from novacron.orchestration.frame.peers import MAX_SILENT_PINGS
from novacron.orchestration.sites.pairing.routes import ASK_SECONDS, SURVEY_SECONDS
from novacron.orchestration.sites.pairing.site_peers import SiteStatus
from novacron.orchestration.sites.recovery.hearing import Hearing

CUT_NOTICED_SECONDS = (
    MAX_SILENT_PINGS * NetworkSettings().ping_interval + SURVEY_SECONDS + 2 * ASK_SECONDS
)


async def ask_in_vain(*_):
    await trio.sleep_forever()


@pytest.mark.parametrize(
    ("connected_seconds", "is_alive"), [(0, False), (CUT_NOTICED_SECONDS, False), (inf, True)]
)
async def test_only_a_site_that_stays_connected_is_alive(
    autojump_clock, connected_seconds, is_alive
):
    peers = SimpleNamespace(status=lambda: SiteStatus(trio.current_time() < connected_seconds))
    hearing = SimpleNamespace(
        ask=ask_in_vain,
        _paired=lambda: ["main"],
        _sites=SimpleNamespace(peers=lambda _: peers),
    )
    assert await Hearing.answers(hearing, "main") is is_alive
