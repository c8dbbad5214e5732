"""What nodes and the command line must agree on when a host is taken down for maintenance."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from novacron.cluster.state.tolerance import MIN_VOTERS

CLAIM_PREFIX: Final = "cluster maintain "
"""Begins the reason of the cordon by which a run of ``cluster maintain`` claims a host."""


def is_foreign_claim(reason: str | None, own_claim: str) -> bool:
    """Return whether a cordon's *reason* is the claim of a run other than that of *own_claim*."""
    return (reason or "").startswith(CLAIM_PREFIX) and reason != own_claim


def why_stop_costs_quorum(cluster: Mapping[str, Any], node_id: str) -> str:
    """Return why the cluster would have no quorum without a node, or an empty string.

    *cluster* is the cluster status. With fewer than three voters no voter can be spared, whatever
    the operator does, and no VM fails over; so there is nothing to report.
    """
    voters = [one for one in cluster["voters"] if one["role"] == "voter"]
    own = next((one for one in voters if one["node_id"] == node_id), None)
    left = sum(one["state"] == "serves" for one in voters if one is not own)
    if own is None or len(voters) < MIN_VOTERS or 2 * left > len(voters):
        return ""
    away = [one["name"] for one in voters if one is not own and one["state"] != "serves"]
    return (
        f"stopping {own['name']} would leave {left} of {len(voters)} voters, which is no quorum: "
        f"fail-over VMs and gateways would stop on all nodes. Bring back {', '.join(away)} first"
    )
