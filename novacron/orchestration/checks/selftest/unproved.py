"""Lists what a test has not proved, so that no result passes for more than it is. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, get_args

from novacron.orchestration.checks.selftest.requests import Part, RunClusterTest
from novacron.orchestration.checks.selftest.run import listed

if TYPE_CHECKING:
    from novacron import responses


def list_unproved(
    request: RunClusterTest,
    hosts: Sequence[responses.TestedHost],
    checks: Sequence[responses.ClusterCheck],
    notes: Sequence[str],
) -> list[str]:
    """*notes* are from checks that have passed in a weaker form. The gravest item comes first."""
    if request.clean:
        return []
    found = []
    emulating = [host["node"] for host in hosts if host["accelerator"] != "kvm"]
    if emulating and request.uses_guests:
        found.append(
            f"KVM on {listed(emulating)}: emulation says nothing about guests' CPU features, "
            "several vCPUs, the Hyper-V features or speed"
        )
    absent = [
        node for one in checks if one["check"] == "node" and one["code"] for node in one["nodes"]
    ]
    if absent:
        found.append(f"anything on {listed(dict.fromkeys(absent))}")
    left_out = [one["check"] for one in checks if one["status"] == "left_out"]
    if names := [name for name in dict.fromkeys(left_out) if name != "node"]:
        found.append(f"what was left out above: {', '.join(names)}")
    return [*found, *notes, *_not_asked_for(request)]


def _not_asked_for(request: RunClusterTest) -> Iterator[str]:
    if request.speed:
        yield "the speed of several vCPUs, disks or connections at once, and under a lasting load"
    if request.speed or request.clone or request.power_cut:
        yield "all that `novacron cluster test` checks without an option"
        return
    if request.only and (others := [part for part in get_args(Part) if part not in request.only]):
        yield f"the other parts: {', '.join(others)}"
    yield "a fail-over after a power cut (--power-cut NODE)"
    yield "your own guests, such as Windows (--vm NAME)"
    yield "the speed of guests (--speed)"
