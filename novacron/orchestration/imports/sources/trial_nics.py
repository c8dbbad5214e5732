"""Chooses the NICs of a trial: those of the real import, which needs no network for them. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from novacron.orchestration.imports.sources.networks import mapping_of
from novacron.orchestration.imports.sources.requests import NetworkMapping
from novacron.vm.foreign.model import ForeignNic
from novacron.vm.networks.isolation import ISOLATED_NETWORK

NO_NICS: Final = "the trial has no NICs, because a node has an earlier release or does not answer"


def trial_networks(
    nics: Sequence[ForeignNic], mappings: Sequence[NetworkMapping]
) -> dict[ForeignNic, str]:
    """Return the NICs that are not mapped to none, each with a network of its own."""
    found = {nic: mapping_of(nic, mappings) for nic in nics}
    kept = (nic for nic, mapping in found.items() if mapping is None or mapping.network)
    return {nic: f"{ISOLATED_NETWORK}-{number}" for number, nic in enumerate(kept)}
