"""Protects a VM that has arrived at the site that it came from, with the same policy reversed."""

from __future__ import annotations

import hashlib
from typing import Final

from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.records.primaries import Primary
from novacron.orchestration.sites.copies.bounds import MAX_MAPPINGS
from novacron.orchestration.sites.copies.records import COPIES, Copy, Ending, Policy, copy_key
from novacron.orchestration.sites.copies.wiring import CopyServices
from novacron.orchestration.sites.protection.records import (
    PROTECTIONS,
    RETURN_PREFIX,
    Protection,
    protection_key,
    protections_of,
)
from novacron.orchestration.sites.recovery.messages import Maps
from novacron.orchestration.sites.rounds.sender import RoundSender
from novacron.pacing import clock
from novacron.units import VmId
from novacron.vm.spec import Vm

_ANY_POLICY: Final = Policy(every_seconds=3600, keep_seconds=86400)


def reversed_policy(policy: Policy) -> Policy:
    return policy.model_copy(
        update={
            "pool_map": {here: there for there, here in policy.pool_map.items()},
            "network_map": {here: there for there, here in policy.network_map.items()},
        }
    )


def with_maps(copy: Copy, chosen: Maps) -> Copy:
    """Return *copy* as if its protection had the maps of a promotion, which then reverse too."""

    def merged(sent: dict[str, str], own: dict[str, str]) -> dict[str, str]:
        rest = [pair for pair in sent.items() if pair[0] not in own]
        return dict([*rest, *own.items()][-MAX_MAPPINGS:])  # The other site refuses more.

    maps = {
        "pool_map": merged(copy.policy.pool_map, chosen.pools),
        "network_map": merged(copy.policy.network_map, chosen.networks),
    }
    return copy.model_copy(update={"policy": copy.policy.model_copy(update=maps)})


async def begin(cluster: ClusterRecords, copy: Copy, vm: Vm) -> None:
    """A protection of this site's own that covers the VM, as after a fail-back, is enough."""
    if copy.pairing in protections_of(cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags):
        return
    policy = reversed_policy(copy.policy)
    name = RETURN_PREFIX + hashlib.sha256(policy.model_dump_json().encode()).hexdigest()[:6]
    first = Protection(name=name, pairing=copy.pairing, policy=policy, created_at=clock.wall())

    def with_vm(old: Protection | None) -> Protection:
        return (old or first).model_copy(update={"vms": (old or first).vms | {vm.id: vm.name}})

    await (await cluster.start()).update(PROTECTIONS, protection_key(copy.pairing, name), with_vm)


async def seed(
    copies: CopyServices, rounds: RoundSender, cluster: ClusterRecords, vm: Vm, record: Primary
) -> None:
    """Make the disks of a stopped VM that has left the base of its copy. Raises NovaCronError."""
    own = protections_of(cluster.view(PROTECTIONS).values(), vm.id, vm.name, vm.tags)
    if record.pairing not in own and not record.round:
        # It has migrated without a protection, and gets none.
        await _end_earlier_copy(cluster, vm.id, record)
        return
    # The first round brings the real one.
    policy = reversed_policy(own[record.pairing].policy) if record.pairing in own else _ANY_POLICY
    async with copies.copies.seeding(copies.sites.pairing(record.pairing), vm, policy) as found:
        if found is not None:
            await rounds.seed(vm.id, record.pairing, found[0], record.round, limit_bytes=found[1])


async def _end_earlier_copy(cluster: ClusterRecords, vm_id: VmId, record: Primary) -> None:
    """The copy that once brought the VM here must not pass for current. A new round resumes it."""

    def ended(old: Copy | None) -> Copy | None:
        if old is None or old.ended_at is not None or old.generation >= record.generation:
            return old
        ending = Ending(reason="unprotected")
        return old.model_copy(update={"ended_at": clock.wall(), "ending": ending})

    await (await cluster.start()).update(COPIES, copy_key(record.pairing, vm_id), ended)


def unprotected(cluster: ClusterRecords, vm: Vm) -> Vm:
    """Return *vm* for the trash. Restored with its tags, it would be copied and switched too."""
    protected = {tag for one in cluster.view(PROTECTIONS).values() for tag in one.tags}
    return vm.model_copy(update={"tags": tuple(tag for tag in vm.tags if tag not in protected)})


async def end(cluster: ClusterRecords, vm_id: VmId) -> None:
    def without_vm(old: Protection | None) -> Protection | None:
        vms = {id: name for id, name in old.vms.items() if id != vm_id} if old else {}
        return old.model_copy(update={"vms": vms}) if old and (vms or old.tags) else None

    known = cluster.view(PROTECTIONS).values()
    for key in [
        one.key for one in known if one.name.startswith(RETURN_PREFIX) and vm_id in one.vms
    ]:
        await (await cluster.start()).update(PROTECTIONS, key, without_vm)
