"""``pool metadata`` and ``pool restore``: the saved versions of a group's metadata."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from novacron.errors import NovaCronError
from novacron.orchestration.host import Host
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.storage.lvm.metadata_copies import (
    Copies,
    CopiesRequest,
    read_last_change,
)
from novacron.orchestration.storage.lvm.metadata_core import (
    Evidence,
    HostVersions,
    Latest,
    find_latest,
)
from novacron.orchestration.storage.lvm.parts import Parts
from novacron.orchestration.storage.lvm.pools import LvmPools
from novacron.orchestration.storage.lvm.requests import RestorePool
from novacron.pacing import stalls
from novacron.pacing.timeouts import hang_timeout
from novacron.record import Record
from novacron.vm.errors import VmConflictError, VmInvalidError
from novacron.vm.storage.lvm.group import OWNER_LABEL, Group
from novacron.vm.storage.lvm.service.version_messages import Condition, Version, VersionsClient

if TYPE_CHECKING:
    from novacron import responses

log = logging.getLogger("novacron.vm")

STATE_SECONDS: Final = hang_timeout(5.0)
PROBE_SECONDS: Final = hang_timeout(12.0)
"""A node finds a pool available again when it next probes it."""
UNSEEN_VERSIONS: Final = 1000
"""A restore skips so many numbers if a silent host may have later versions."""
_DANGER: Final = (
    "volumes that were deleted since would return on extents that may hold another VM's data, "
    "even another team's, and later volumes would be lost"
)


class _Situation(Record):
    condition: Condition
    copies: Mapping[str, Copies]
    """By the name of each node that uses the pool and has responded, this one included."""
    silent: Mapping[str, str]
    """By id, the names of the others that may have used it."""
    latest: Latest

    def versions(self) -> dict[int, Version]:
        found = [self.condition.on_device] if self.condition.on_device else []
        found += [version for one in self.copies.values() for version in one.saved().values()]
        return {version.sequence: version for version in found}

    def is_on_device(self, sequence: int) -> bool:
        return (version := self.condition.on_device) is not None and version.sequence == sequence

    def holders(self, sequence: int) -> list[str]:
        return sorted(name for name, one in self.copies.items() if sequence in one.saved())


class Restores:
    def __init__(self, host: Host, context: NodeContext, parts: Parts, pools: LvmPools) -> None:
        self._pools, self._lvm_pools = host.pools, pools
        self._own = context.own
        self._parts = parts

    def versions_of(self, name: str) -> VersionsClient:
        """Return what this host alone knows of a pool's metadata. Raises VmError."""
        group = self._lvm_pools.group(name, f"cannot check pool {name}")
        return VersionsClient(group.client, group.uuid)

    async def describe(self, name: str) -> responses.PoolMetadata:
        group = self._lvm_pools.group(name, f"cannot list the metadata of pool {name}")
        now = await self._survey(group, in_turn=False)
        return {
            "pool": name,
            "device": now.condition.device,
            "damage": now.condition.damage,
            "second_area": now.condition.second_area,
            "latest": now.latest.sequence or None,
            "doubt": now.latest.doubt,
            "versions": [
                {
                    "version": sequence,
                    "volumes": version.volumes,
                    "saved_at": version.saved_at,
                    "on_device": now.is_on_device(sequence),
                    "nodes": now.holders(sequence),
                }
                for sequence, version in sorted(now.versions().items(), reverse=True)
            ],
        }

    async def restore(self, request: RestorePool) -> responses.RestoredPool:
        """Raises VmError, StateError."""
        name = request.pool
        group = self._lvm_pools.group(name, _cannot_restore(name))
        async with self._parts.lock, group.turn():
            now = await self._survey(group, in_turn=True)
            _check_owner(group, now.condition)
            sequence = request.version or now.latest.sequence
            rewrites = bool(now.condition.damage) or sequence != now.latest.sequence
            if rewrites:
                self._check_version(request, now, sequence)
                _check_stopped(name, now)
            above = max(now.latest.sequence, *now.versions())
            above += UNSEEN_VERSIONS if now.silent else 0
            is_latest = sequence == now.latest.sequence and not now.latest.doubt
            # A silent host may be writing to extents that this version takes for free.
            fencing = self._parts.fencing
            locks_out = not is_latest and now.silent and await fencing.lock_out(name, now.silent)
            await VersionsClient(group.client, group.uuid).restore(sequence, above)
            if locks_out:  # Again, if it has checked its open volumes against the former version.
                await fencing.lock_out(name, now.silent)
        if rewrites:
            log.warning("restored version %d of the metadata of pool %s", sequence, name)
        with stalls.move_on_after(PROBE_SECONDS):
            await self._pools.wait_available([name])
        note = "was not asked whether it runs VMs of the pool"
        note += ", and was locked out of the array" if locks_out else ""
        return {
            "pool": name,
            "version": sequence,
            "is_latest": is_latest,
            "repaired": "metadata"
            if rewrites
            else "second-area"
            if now.condition.second_area == "damaged"
            else "nothing",
            "notes": [f"{one} {note}" for one in now.silent.values()] if rewrites else [],
        }

    def _check_version(self, request: RestorePool, now: _Situation, sequence: int) -> None:
        name, (latest, doubt), known = request.pool, now.latest, now.versions()
        what = _cannot_restore(name)
        if request.version and sequence not in known:
            raise VmInvalidError(
                what,
                why=f"no host that responds has version {sequence}",
                remedy=f"list the versions with `novacron pool metadata {name}`",
            )
        wait = f"bring {', '.join(now.silent.values())} back and try again" if now.silent else ""
        if not known:
            remedy = wait or "restore its VMs from backups, as the runbook lost-pool shows"
            why = "no host that responds has saved a version, and the LUN has none"
            raise VmConflictError(what, why=why, remedy=remedy)
        if sequence not in known:
            raise VmConflictError(
                what,
                why=f"no host that responds has the latest version, {latest}; with an older one, {_DANGER}",
                remedy="; or ".join(filter(None, (wait, f"add --version {max(known)} --force"))),
            )
        if not request.force and sequence != latest:
            raise VmConflictError(
                what,
                why=f"version {sequence} is not the latest, {latest}: {_DANGER}",
                remedy="leave out --version; or add --force, and inspect each disk before its VM starts",
            )
        if not request.force and doubt:
            force = "add --force, and inspect each disk before its VM starts"
            raise VmConflictError(
                what,
                why=f"version {sequence} may not be the latest, because {doubt}; if it is not, {_DANGER}",
                remedy="; or ".join(filter(None, (wait, force))),
            )
        if not now.is_on_device(sequence) and self._own.name not in now.holders(sequence):
            raise VmConflictError(
                what,
                why=f"{self._own.name} has not saved version {sequence}",
                remedy=f"run this on {' or '.join(now.holders(sequence)[:3])}",
            )

    async def _survey(self, group: Group, *, in_turn: bool) -> _Situation:
        condition = await VersionsClient(group.client, group.uuid).examine()
        copies = {self._own.name: await self._parts.copies.own(CopiesRequest(uuid=group.uuid))}
        silent: dict[str, str] = {}
        noted = 0, False
        if group.shared:
            others, failures = await self._parts.copies.of_others(group.uuid)
            copies |= {node.name: one for node, one in others.items() if one.has_pool}
            own = self._parts.fencing.own(group.name)
            nodes = {node.id for node in failures}
            with stalls.move_on_after(STATE_SECONDS), contextlib.suppress(NovaCronError):
                noted = await read_last_change(own.records, in_turn=in_turn)
                users = {one.node for one in (await own.records.standings()).values() if one.node}
                turn = await own.records.turn()
                # Once a turn was granted in this epoch, each host that can write has a standing.
                is_complete = turn.value is not None and turn.value.epoch == turn.epoch
                nodes = users if is_complete else nodes | users
            nodes -= {self._own.id, *(node.id for node, one in others.items() if one.has_pool)}
            silent = {node: own.host.name_of(node) for node in sorted(nodes, key=own.host.name_of)}
        on_device = condition.on_device.sequence if condition.on_device else 0
        if not condition.damage:
            return _Situation(condition, copies, silent, Latest(on_device, ""))
        hosts = {name: HostVersions(one.last_read, one.saved()) for name, one in copies.items()}
        latest = find_latest(Evidence(on_device, hosts, silent.values(), *noted))
        return _Situation(condition, copies, silent, latest)


def _cannot_restore(name: str) -> str:
    return f"cannot restore the metadata of pool {name}"


def _check_owner(group: Group, condition: Condition) -> None:
    if condition.labels is not None and condition.labels.get(OWNER_LABEL) != group.owner:
        raise VmConflictError(
            _cannot_restore(group.name),
            why=f"the volume group on {condition.device} now belongs to another node or cluster",
            remedy="restore it there",
        )


def _check_stopped(name: str, now: _Situation) -> None:
    running = sorted(f"{vm} on {node}" for node, one in now.copies.items() for vm in one.running)
    if running:
        more = f", and {len(running) - 10} more" if len(running) > 10 else ""
        raise VmConflictError(
            _cannot_restore(name),
            why=f"VMs run in it: {', '.join(running[:10])}{more}",
            remedy="stop them with `novacron vm stop`, and run this again",
        )
