"""Checks a VM's ``near`` and ``away_from`` against where the VMs are."""

from __future__ import annotations

from novacron.orchestration.host.promises import PlacedVm, Promise, Scene, promise_about


async def check_affinities(scene: Scene, vm: PlacedVm) -> list[Promise]:
    return [
        *(_near(scene, vm, name) for name in vm.spec.near),
        *(_away_from(scene, vm, name) for name in vm.spec.away_from),
    ]


def _near(scene: Scene, vm: PlacedVm, name: str) -> Promise:
    """It allows a nearby node, so parting the two changes the promise and does not end it."""
    promise, other = promise_about(scene, vm.spec, name, "near", "its place near")
    if other is None:
        return promise
    if other.node == vm.node:
        return promise._replace(terms="on the same node")
    facts = f"{other.spec.name} is on {other.node_name}"
    return promise._replace(terms="on another node", facts=facts)


def _away_from(scene: Scene, vm: PlacedVm, name: str) -> Promise:
    promise, other = promise_about(scene, vm.spec, name, "away_from", "its place away from")
    if other is None:
        return promise
    if other.node == vm.node:
        remedy = f"separate them: novacron vm place {vm.spec.name}"
        return promise._replace(why=f"both are on {vm.node_name}", remedy=remedy)
    return promise._replace(facts=f"{other.spec.name} is on {other.node_name}")
