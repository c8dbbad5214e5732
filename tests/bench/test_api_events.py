"""The bench of the events, at its smallest."""

import pytest

from bench.api.events import measure_events
from tests.sampling import soak_only

pytestmark = pytest.mark.slow


@soak_only
def test_every_client_of_both_servers_gets_every_event() -> None:
    found = measure_events(clients=20, seconds=0.6)
    assert found["messages"] == found["bare"]["messages"] == 60
