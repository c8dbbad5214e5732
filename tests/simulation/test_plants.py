"""Each check can fail: the simulation finds the faults that are put into the product."""

from __future__ import annotations

import pytest

from tests.model.cluster.plants import PLANTS as MODEL_PLANTS
from tests.simulation import campaign
from tests.simulation.plants import PLANTS


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", PLANTS)
def test_a_planted_fault_is_found(name):
    plan, outcome = campaign.hunt(name, seed=1)[-1]
    assert campaign.has_found_plant(plan, outcome), outcome.violation


def test_only_the_plants_in_the_two_networks_are_left_to_the_cluster_model():
    assert MODEL_PLANTS.keys() - PLANTS.keys() == {"etcd_on_one_network", "unreported_paths"}
