"""The switch that makes a few nodes work as many."""

import pytest

from novacron.cluster.fence.known_owners import MAX_POLLED_OWNERS
from novacron.config import load
from novacron.network.members import MAX_SMALL_CLUSTER
from novacron.pacing import cluster_size


@pytest.mark.parametrize("is_forced", [False, True])
def test_only_the_switch_takes_three_nodes_past_the_thresholds(monkeypatch, is_forced):
    monkeypatch.setattr(cluster_size, "FORCED", is_forced)
    assert (cluster_size.nodes(3) > MAX_SMALL_CLUSTER) is is_forced
    assert (cluster_size.owners(0) > MAX_POLLED_OWNERS) is is_forced
    assert cluster_size.nodes(500) == 500


@pytest.mark.parametrize(("text", "count"), [("", 0), ("0", 0), ("1", 0), ("yes", 1)])
def test_an_invalid_value_is_reported(text, count):
    warnings = load(environ={cluster_size.VARIABLE: text}).warnings
    assert ["0 or 1" in str(one) for one in warnings] == [True] * count
