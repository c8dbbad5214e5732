"""Stores other nodes' VM replicas; one record update commits all disks of a round at once."""

from __future__ import annotations

import contextlib
import logging
import re
import secrets
from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import trio

from novacron.database.host_records import Put, Remove
from novacron.dwcp.amst.transfers.byte_streams import ByteStream
from novacron.errors import NovaCronError
from novacron.orchestration.availability.replication import blocks
from novacron.orchestration.availability.replication.messages import (
    AMEND,
    BEGIN,
    DROP,
    FIND,
    BeginResponse,
    FindRequest,
    FindResponse,
    ReplicaRef,
)
from novacron.orchestration.frame.peer_calls import Empty
from novacron.orchestration.frame.peers import Node, Peers
from novacron.orchestration.host import Host
from novacron.orchestration.nodes.status import HeldImage
from novacron.orchestration.storage.images.fetcher import ImageFetcher, Source
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.orchestration.vms.replica_index import KIND, Replica, ReplicaIndex, Round
from novacron.pacing import stalls
from novacron.units import VmId
from novacron.vm.devices.firmware import firmware_of, with_firmware
from novacron.vm.devices.pci import with_disks_beside_nics
from novacron.vm.devices.registry import state_files
from novacron.vm.devices.state_files import write as write_state_file
from novacron.vm.errors import (
    ReplicaCommittingError,
    VmConflictError,
    VmInvalidError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.live.point_in_time import data_disks
from novacron.vm.spec import NAME_PATTERN, Disk, Vm
from novacron.vm.storage import replica_files, transfer, volumes
from novacron.vm.storage.drivers import driver_for, pool_driver
from novacron.vm.storage.images.names import content_reference
from novacron.vm.storage.images.store import image_file
from novacron.vm.storage.pool import LOCAL
from novacron.vm.versions import SPEC_VERSION, check_receiver

log = logging.getLogger("novacron.replication")

COMMIT_WAIT_SECONDS: Final = 30.0
"""How long a new round waits for the commit of the one before; less than its node waits."""


@dataclass
class _IncomingRound:
    node: str
    round: Round
    service: str
    scope: trio.CancelScope


class ReplicaStore:
    def __init__(
        self,
        host: Host,
        provisioner: VmProvisioner,
        peers: Peers,
        fetcher: ImageFetcher,
        index: ReplicaIndex,
    ) -> None:
        self._records = host.records
        self._inventory = host.inventory
        self._provisioner = provisioner
        self._pools = host.pools
        self._events = host.events
        self._peers = peers
        self._fetcher = fetcher
        self._index = index
        self._replicas = index.by_vm
        self._changed = index.notify_changed
        self._locks: defaultdict[str, trio.Lock] = defaultdict(trio.Lock)
        self._incoming: dict[str, _IncomingRound] = {}
        """The expected or active round of each VM."""
        self._commits: dict[str, trio.Event] = {}
        """The end of each commit that is under way."""
        self._stalled: set[str] = set()
        """The replicas whose commit was abandoned for lack of progress, until one succeeds."""
        self._failures: dict[str, str] = {}
        self._claimed: set[str] = set()
        """The VMs whose node has begun a round since this node started, and so knows of the replica."""

    def serve(self) -> None:
        """Start serving replication requests. Call after the index is loaded."""
        BEGIN.serve(self._peers, self._serve_begin)
        AMEND.serve(self._peers, self._serve_amend)
        FIND.serve(self._peers, self._report_whether_replica_held)
        DROP.serve(self._peers, self._delete_replica_for_owner)

    def rounds(self) -> list[Round]:
        """Return the last complete round of each replica."""
        return self._index.rounds()

    async def _serve_begin(self, node: str, offered: Round) -> BeginResponse:
        """Begin a replication round; return its stream service and the disks already stored."""
        round = await self._map_to_local_pools(offered)
        id, disks = round.machine.id, data_disks(round.machine)
        for disk in disks:
            await self._check_free_space(disk)
        await self._wait_for_commit(round.machine)
        async with self._lock_replica(id):
            if id in self._inventory.vms:
                raise VmConflictError(
                    f"this node cannot hold a replica of {round.machine.name}",
                    why="the VM itself is on this node",
                    remedy="find the VM with `novacron vm list`",
                )
            self._failures.pop(id, None)
            self._claimed.add(id)
            last = await self._commit_last_round(id)
            await self._save_replica_record(Replica(id=id, owner=node, round=last))
            known = [disk.id for disk in disks if last and await self._has_base_copy(last, disk)]
            service, scope = f"vm.replica.{secrets.token_hex(16)}", trio.CancelScope()
            incoming = self._incoming[id] = _IncomingRound(node, round, service, scope)
            self._peers.serve_streams(
                service, partial(self._receive_replication_round, incoming, known)
            )
        return BeginResponse(
            service=service, moment=last.moment if last else "", known=tuple(known)
        )

    async def _serve_amend(self, node: str, offered: Round) -> Empty:
        incoming = self._incoming.get(offered.machine.id)
        # Any other round was aborted, which its stream tells the sender.
        if incoming and (incoming.node, incoming.round.moment) == (node, offered.moment):
            state = {"variables": offered.variables, "state_files": offered.state_files}
            incoming.round = incoming.round.model_copy(update=state)
        return Empty()

    async def _wait_for_commit(self, vm: Vm) -> None:
        """A large round's commit outlasts any request, whose timeout would cost us the replica."""
        if (ended := self._commits.get(vm.id)) is None:
            return
        with stalls.move_on_after(COMMIT_WAIT_SECONDS):
            await ended.wait()
            return
        if vm.id in self._stalled:
            # Unlike the error below, this lets the VM's node choose another holder.
            raise VmUnresponsiveError(
                f"the next round of {vm.name} cannot begin yet",
                why="the commit of the last round into the replica has stalled",
                remedy="check the disks of the replica's node",
            )
        raise ReplicaCommittingError(
            f"the next round of {vm.name} cannot begin yet",
            why="the last round is still being committed into the replica",
            remedy="wait for the next round",
        )

    async def _report_whether_replica_held(self, node: str, request: FindRequest) -> FindResponse:
        """Tell a peer whether this node has a VM's replica, and why replication last failed."""
        copied_at = await self._time_of_round_on_disk(request.id) if request.check_files else None
        held, why = request.id in self._replicas, self._failures.get(request.id, "")
        return FindResponse(held=held, why=why, copied_at=copied_at)

    async def _time_of_round_on_disk(self, id: str) -> float | None:
        replica = self._replicas.get(id)
        if replica is None or (round := replica.round) is None:
            return None
        disks = data_disks(round.machine)
        return round.at if all([await self._has_base_copy(round, one) for one in disks]) else None

    async def _delete_replica_for_owner(self, node: str, request: ReplicaRef) -> Empty:
        replica = self._replicas.get(request.id)
        if replica is not None and replica.owner == node:
            await self.remove(replica.id)
        return Empty()

    async def _map_to_local_pools(self, round: Round) -> Round:
        """Map a round to this node's pools. Raises VmError if it cannot hold the replica."""
        vm = round.machine
        check_receiver(vm, SPEC_VERSION, f"cannot replicate {vm.name}", "the replica's node")
        for name in (vm.id, *(part for disk in vm.disks for part in (disk.id, disk.name))):
            if not re.fullmatch(NAME_PATTERN, name.rstrip("-")):
                raise VmInvalidError(
                    "invalid replication request",
                    why=f"{name!r} is not a valid file name",
                    remedy="run the same release on both nodes",
                )
        private = {}
        for pool in self._pools.all():
            is_suitable = pool.capabilities.qcow2_files and not pool.shared
            if is_suitable and pool.name in transfer.owned_pools(vm):
                await self._pools.require_present([pool.name])
                # The pool may be shared without being declared so. A fail-over would then put the
                # replica into the directory that the old node moves to its trash.
                if not await pool_driver(self._pools, pool).has_files(vm.id):
                    private[pool.name] = pool.name
        disks = [one.model_copy(update={"pool": private.get(one.pool, LOCAL)}) for one in vm.disks]
        here = {"pool": private.get(vm.pool, LOCAL), "disks": tuple(disks)}
        return round.model_copy(update={"machine": vm.model_copy(update=here)})

    async def _has_base_copy(self, last: Round, disk: Disk) -> bool:
        """Return whether the stored copy of *disk* can be the base of an incremental round."""
        return await replica_files.exists(self._pools, last.machine.id, disk) and any(
            one.id == disk.id and one.size_bytes <= disk.size_bytes for one in last.machine.disks
        )

    async def _check_free_space(self, disk: Disk) -> None:
        await self._pools.require_space(
            self._pools.get(disk.pool), blocks.SPACE_CHECK_BYTES, "a replica"
        )

    async def _receive_replication_round(
        self, incoming: _IncomingRound, known: list[str], stream: ByteStream
    ) -> None:
        node, round, scope = incoming.node, incoming.round, incoming.scope
        id = round.machine.id
        try:
            # Outside the cancel scope: an image that outlasts the timeout serves the retry.
            for image in round.images:
                held = HeldImage(image.id, image.name, image.kind, image.sha256, image.file_bytes)
                source = Source(Node(node, round.node_name), held)
                await self._fetcher.fetch(source, f"node:{node}")
            async with self._locks[id]:
                if scope.cancel_called:
                    return
                with scope:
                    await self._receive_disks(round, known, stream)
                if scope.cancelled_caught:
                    return
                self._abort_replication_round(id)
                await self._save_replica_record(
                    Replica(id=id, owner=node, round=incoming.round, folded=False)
                )
                with contextlib.suppress(trio.BrokenResourceError):
                    await blocks.confirm(stream)
                await self._commit_last_round(id)
        except blocks.ROUND_ERRORS as exc:
            if not isinstance(exc, trio.BrokenResourceError):
                self._failures[id] = blocks.describe_failure(exc)
            log.info(
                "replication interrupted: %s",
                blocks.describe_failure(exc),
                extra={"vm": round.machine.name},
            )

    async def _receive_disks(self, round: Round, known: list[str], stream: ByteStream) -> None:
        id, disks = round.machine.id, data_disks(round.machine)
        async with contextlib.AsyncExitStack() as stack:
            exports = []
            for disk in disks:
                opened = replica_files.writing(
                    self._pools, id, disk, from_scratch=disk.id not in known
                )
                exports.append(await stack.enter_async_context(opened))
            await blocks.receive(
                stream, exports, lambda number: self._check_free_space(disks[number])
            )

    def _abort_replication_round(self, id: str) -> None:
        if incoming := self._incoming.pop(id, None):
            self._peers.stop_serving_streams(incoming.service)
            incoming.scope.cancel()

    @contextlib.asynccontextmanager
    async def _lock_replica(self, id: str) -> AsyncIterator[None]:
        """Lock a replica for exclusive use, aborting any incomplete round."""
        self._abort_replication_round(id)
        async with self._locks[id]:
            self._abort_replication_round(id)
            try:
                yield
            except OSError as exc:
                raise VmUnavailableError(
                    "cannot use the files of a replica", why=str(exc), remedy="check the pool"
                ) from exc

    async def _commit_last_round(self, id: str) -> Round | None:
        """Merge the last complete round into the replica's files if needed, and return it."""
        replica = self._replicas.get(id)
        if replica is None or replica.round is None:
            return None
        if not replica.folded:
            ended = self._commits[id] = trio.Event()
            try:
                await replica_files.commit_round(self._pools, id, data_disks(replica.round.machine))
            except VmUnresponsiveError:
                self._stalled.add(id)
                raise
            finally:
                del self._commits[id]
                ended.set()
            self._stalled.discard(id)
            await self._save_replica_record(replica.model_copy(update={"folded": True}))
        return replica.round

    async def _save_replica_record(self, replica: Replica) -> None:
        if self._replicas.get(replica.id) != replica:
            with trio.CancelScope(shield=True):
                put = Put(KIND, replica.id, None, replica.model_dump_json())
                await self._records.apply(put)
            self._replicas[replica.id] = replica
            self._changed(replica.id)

    def unclaimed(self) -> list[Replica]:
        """Return the replicas for which no round has begun since this node started."""
        return [one for id, one in self._replicas.items() if id not in self._claimed]

    async def remove_unclaimed(self, id: VmId) -> None:
        async with self._locks[id]:
            if id not in self._claimed:
                await self._remove_locked(id)

    async def remove(self, id: VmId) -> None:
        """Delete a VM's replica, if there is one."""
        if id in self._replicas:
            async with self._lock_replica(id):
                await self._remove_locked(id)

    async def _remove_locked(self, id: VmId) -> None:
        if replica := self._replicas.get(id):
            await self._save_replica_record(Replica(id=id, owner=replica.owner))
            await replica_files.remove_replica_files(self._pools, id)
            await self._records.apply(Remove(KIND, id))
            del self._replicas[id]
            self._changed(id)
            self._failures.pop(id, None)
            self._claimed.discard(id)
            self._stalled.discard(id)

    def _last_round(self, vm: Vm) -> Round:
        replica = self._replicas.get(vm.id)
        if replica is None or replica.round is None:
            raise _no_replica_error(vm, "the VM")
        return replica.round

    def preview_replica(self, vm: Vm) -> Vm:
        """Return the spec that :meth:`open_replica` would, without ending or committing a round."""
        return self._spec_from_replica(vm, self._last_round(vm))

    async def check_files(self, vm: Vm) -> None:
        """Raise VmError if the *vm* of :meth:`preview_replica` lacks a disk's file."""
        round = self._last_round(vm)
        # The commit of a round creates the files of new disks.
        for disk in data_disks(vm) if self._replicas[vm.id].folded else ():
            driver = driver_for(self._pools, disk.pool)
            if not (await self._has_base_copy(round, disk) or await driver.exists(disk.file)):
                raise _no_replica_error(vm, f"disk {disk.name}")

    @contextlib.asynccontextmanager
    async def open_replica(self, vm: Vm) -> AsyncIterator[tuple[Vm, Round]]:
        """Lock a replica and yield the spec of a VM that runs from it. Raises VmError."""
        async with self._lock_replica(vm.id):
            await self._commit_last_round(vm.id)
            round = self._last_round(vm)
            vm = self._spec_from_replica(vm, round)
            for disk in data_disks(vm):
                # An interrupted promotion may already have moved some disks.
                moved = not await self._has_base_copy(round, disk)
                file = disk.file if moved else replica_files.replica_file(vm.id, disk)
                await driver_for(self._pools, disk.pool).prepare(file)
            yield vm, round

    @contextlib.asynccontextmanager
    async def promote_replica(self, vm: Vm) -> AsyncIterator[tuple[Vm, Round]]:
        """Turn a replica's files into the VM's disks; the block must register the VM."""
        wanted = vm
        async with self.open_replica(vm) as (vm, round):
            await self.create_support_files(vm, round)
            for disk in data_disks(vm):
                if await self._has_base_copy(round, disk):
                    await replica_files.promote(self._pools, vm.id, disk)
            yield vm, round
        for note in notes_on_lost_nics(wanted, vm):
            log.warning("%s", note, extra={"vm": vm.name})
            self._events.publish("vm", vm.id, vm.name, warning=note)
        # Leftovers are removed once the VM has a new replica.
        with contextlib.suppress(NovaCronError):
            await self.remove(vm.id)

    async def create_support_files(self, vm: Vm, round: Round) -> None:
        """Create the VM's directory, seed ISO and state files."""
        seeds = tuple(disk for disk in vm.disks if disk.kind == "seed")
        await self._provisioner.create_vm_files(vm.model_copy(update={"disks": seeds}))
        for file in state_files(vm):
            if (content := round.state(file.name)) is not None:
                await write_state_file(self._pools, file, content)

    def _spec_from_replica(self, vm: Vm, round: Round) -> Vm:
        then = round.machine
        images = {one.id: self._inventory.image(content_reference(one)) for one in round.images}
        disks = []
        for disk in then.disks:
            here: dict[str, Any]
            if disk.kind == "cdrom" and not disk.image:
                here = {}  # An empty drive.
            elif disk.kind == "cdrom":
                image = images[disk.image or ""]
                here = {"file": image_file(image), "pool": image.pool, "image": image.id}
            elif disk.kind == "seed":
                here = {"file": f"{volumes.directory_of(vm.id)}/seed.iso"}
            else:
                # A name unique to this round overwrites no disk left from an earlier run here, and
                # an interrupted promotion finds it again.
                file = volumes.new_name(vm.id, disk.name, f"{round.moment} {round.at}")
                here = {"file": file, "image": None}
            disks.append(disk.model_copy(update=here))
        if (old := then.root_disk()) and all(disk.id != old.id for disk in vm.disks):
            # The round is from before a rebuild, so it has another system.
            vm = vm.with_provisioning(then.provisioning()).model_copy(
                update={"append": then.append}
            )
        # The firmware may have changed since, but the round has the variables of the earlier one.
        vm = with_firmware(vm.with_new_generation_id(), **firmware_of(then)).model_copy(
            update={
                "pool": then.pool,
                "disks": tuple(disks),
                "kernel": then.kernel and images[then.kernel].id,
                "initrd": then.initrd and images[then.initrd].id,
                "snapshots": (),
                "current": None,
            }
        )
        # A NIC may since have taken the slot of a disk that the round still has.
        return with_disks_beside_nics(vm)


def notes_on_lost_nics(wanted: Vm, restored: Vm) -> list[str]:
    """Name the NICs for which the disks of a replica have left no PCI slot."""
    kept = {nic.slot for nic in restored.nics}
    lost = [f"net{nic.number()} ({nic.mac})" for nic in wanted.nics if nic.slot not in kept]
    if not lost:
        return []
    return [
        f"the VM is without {', '.join(lost)}, because the replica still has disks that were removed "
        "and no PCI slot is free; remove those disks again, and use `novacron vm nic add`"
    ]


def _no_replica_error(vm: Vm, part: str) -> VmUnavailableError:
    return VmUnavailableError(
        f"{vm.name} cannot run on this node",
        why=f"this node has no replica of {part}",
        remedy="bring the VM's node back",
    )
