"""The sending side of one replication round."""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import trio

from novacron.errors import NovaCronError
from novacron.orchestration.availability.replication.blocks import ReplicaSender
from novacron.orchestration.availability.replication.messages import AMEND, BEGIN, FIND, FindRequest
from novacron.orchestration.frame.peers import Node, Peers, UnknownRequestError
from novacron.orchestration.host.fence import Fence
from novacron.orchestration.host.inventory import Inventory
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.vms.freezing import freezes_for_replica
from novacron.orchestration.vms.replica_index import Round
from novacron.pacing import clock
from novacron.vm.devices.registry import required_images
from novacron.vm.devices.state_files import read_all
from novacron.vm.errors import VmConflictError, VmUnavailableError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.live import point_in_time
from novacron.vm.live.point_in_time import DiskView, data_disks, fingerprint
from novacron.vm.spec import Vm
from novacron.vm.storage.pools import Pools

REPLY_TIMEOUT_SECONDS: Final = 5.0


async def send_round(
    pools: Pools,
    inventory: Inventory,
    hypervisor: Hypervisor,
    power: VmPower,
    fence: Fence,
    peers: Peers,
    own: Node,
    holder: str,
    vm: Vm,
    has_replica: Callable[[], Awaitable[None]],
) -> tuple[float, int]:
    """Update the replica on node *holder*; return its timestamp and the bytes sent.

    The caller must then call :func:`novacron.vm.live.point_in_time.release`. *has_replica* is
    awaited if the holder has a complete round, which from then on only this node can remove.

    Raises one of :data:`novacron.orchestration.availability.replication.blocks.ROUND_ERRORS`.
    """
    guest = power.state(vm.id).guest
    if guest is not None:
        await guest.wait_connected(REPLY_TIMEOUT_SECONDS)
    moment = secrets.token_hex(16) if guest else await _fingerprint(pools, power, vm)
    round = await _build_round_record(pools, inventory, own, vm, moment)
    response = await BEGIN.call(peers, holder, round)
    earlier, known = response.moment, response.known
    if earlier and len(known) == len(data_disks(vm)):
        await has_replica()
    reading: contextlib.AbstractAsyncContextManager[Sequence[DiskView]]
    if guest is not None:
        reading = point_in_time.open_running(
            pools,
            hypervisor,
            vm,
            guest,
            moment,
            earlier,
            known,
            freeze=freezes_for_replica(vm),
        )
    elif earlier == moment and len(known) == len(data_disks(vm)):
        reading = contextlib.nullcontext(())
    else:
        reading = point_in_time.open_stopped(pools, vm, earlier, known)
    try:
        async with (
            await peers.open_stream(holder, response.service, compress=True) as stream,
            reading as views,
        ):
            if guest is not None:
                await _amend_state(pools, peers, holder, round)
            stream.yield_to_migrations()
            sender = ReplicaSender(stream)
            for number, view in enumerate(views):
                await sender.send(number, view)
            if guest is None and moment != await _fingerprint(pools, power, vm):
                raise VmConflictError(
                    f"{vm.name} was started while its disks were being replicated",
                    remedy="wait for the next round",
                )
            # If another node owns the VM now, this stale copy must not replace a newer one.
            await fence.deadline_for_start(vm.id, vm.name)
            await sender.end()
    except trio.BrokenResourceError as exc:
        why = ""
        with contextlib.suppress(NovaCronError):
            why = (
                await FIND.call(
                    peers, holder, FindRequest(id=vm.id), timeout_seconds=REPLY_TIMEOUT_SECONDS
                )
            ).why
        raise VmUnavailableError(
            "replication interrupted", why=why or str(exc), remedy="wait for the next round"
        ) from exc
    return round.at, sender.sent_bytes


async def _fingerprint(pools: Pools, power: VmPower, vm: Vm) -> str:
    if all(pools.get(disk.pool).capabilities.qcow2_files for disk in data_disks(vm)):
        return await fingerprint(pools, vm)
    await power.wait_launched(vm.id)  # Only a later start would change the epoch.
    if power.state(vm.id).has_qemu:
        raise VmConflictError(
            f"{vm.name} was started while its disks were being replicated",
            remedy="wait for the next round",
        )
    return await fingerprint(pools, vm, power.claims.epoch(vm.id))


async def _amend_state(pools: Pools, peers: Peers, holder: str, round: Round) -> None:
    """Send the state files again if the guest changed them before the disks' point in time.

    Otherwise the replica could have a disk whose key its TPM has not stored yet.
    """
    contents = await read_all(pools, round.machine, {})
    if contents and (now := await trio.to_thread.run_sync(round.with_state, contents)) != round:
        # A holder of an earlier release keeps the files with which the round began.
        with contextlib.suppress(UnknownRequestError):
            await AMEND.call(peers, holder, now)


async def _build_round_record(
    pools: Pools, inventory: Inventory, own: Node, vm: Vm, moment: str
) -> Round:
    """Build the record of a replication round: the VM's spec, images and state files."""
    needed = required_images(vm)
    contents = await read_all(pools, vm, {})
    round = Round(
        moment=moment,
        at=clock.wall(),
        node_name=own.name,
        machine=vm.model_copy(update={"snapshots": ()}),
        images=tuple(one for one in inventory.images.values() if one.id in needed),
    )
    return await trio.to_thread.run_sync(round.with_state, contents)
