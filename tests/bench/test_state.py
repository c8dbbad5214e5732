"""What the bench of the shared state counts."""

import pytest

from bench.state.gossip import propagation_seconds
from bench.state.simulation import DELAY_SECONDS, simulate

pytestmark = pytest.mark.slow


def test_a_change_has_reached_all_when_the_last_has_it_or_the_one_that_replaced_it():
    arrivals = [{1: 11.0, 2: 21.0}, {0: 1.0, 3: 31.0}, {1: 12.0, 3: 33.0}]
    assert propagation_seconds([0.0, 10.0, 20.0, 30.0], arrivals) == [33.0, 2.0, float("inf"), 3.0]


def test_few_nodes_have_a_change_after_one_message_and_many_later_the_more_is_lost():
    few, many, lossy = simulate(8, 0.0, 5), simulate(100, 0.0, 5), simulate(100, 0.4, 5)
    assert few["all_p50"] <= DELAY_SECONDS[1] < many["all_p50"] < lossy["all_p50"]
