"""Keeps a restore of the cluster state from reviving a network that a newer one has replaced."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

from novacron.orchestration.networks.definition import check_new, is_default_beside
from novacron.orchestration.networks.ledger import address_key, nics_guard
from novacron.orchestration.networks.records import (
    CLAIMS,
    GATEWAYS,
    GUARDS,
    NETWORKS,
    NICS,
    GuestNetwork,
)
from novacron.vm.errors import VmConflictError


def without_conflicts(
    saved: Mapping[str, bytes], live: Mapping[str, bytes]
) -> tuple[dict[str, bytes], list[str]]:
    """Return the *saved* records that fit the *live* networks, and why each other network does not."""
    records, skipped, current = dict(saved), [], _networks(live).values()
    for name, network in _networks(saved).items():
        if NETWORKS.prefix + name in live:
            continue
        if why := _conflict(network, list(current)):
            skipped.append(f"network {name}: {why}")
            records = {key: one for key, one in records.items() if not _belongs(key, one, name)}
        elif network.default and any(is_default_beside(name, other) for other in current):
            put = NETWORKS.put(name, network.model_copy(update={"default": False}))
            records[put.key] = put.value
    return records, skipped


def _networks(records: Mapping[str, bytes]) -> dict[str, GuestNetwork]:
    found = {}
    for key, value in records.items():
        if key.startswith(NETWORKS.prefix):
            with contextlib.suppress(ValueError):  # the nodes ignore it too
                found[key.removeprefix(NETWORKS.prefix)] = NETWORKS.decode(value)
    return found


def _conflict(network: GuestNetwork, others: list[GuestNetwork]) -> str:
    try:
        check_new(network, others, "")
    except VmConflictError as exc:
        return exc.why or exc.what
    except ValueError as exc:
        return f"its record is invalid: {exc}"
    return next((f"network {one.name} has its id" for one in others if one.id == network.id), "")


def _belongs(key: str, value: bytes, network: str) -> bool:
    if key.startswith(NICS.prefix):
        with contextlib.suppress(ValueError):
            return NICS.decode(value).network == network
    return key.startswith(CLAIMS.prefix + address_key(network, "")) or key in (
        NETWORKS.prefix + network,
        GATEWAYS.prefix + network,
        GUARDS.prefix + nics_guard(network),
    )
