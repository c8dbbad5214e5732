"""Discards trials: when they expire, when their original is imported, and after a host's crash."""

from __future__ import annotations

from collections.abc import Iterator

from novacron.cluster.state.errors import StateError
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.controller import Controller
from novacron.orchestration.frame.watches import watch_events
from novacron.orchestration.host import Host
from novacron.orchestration.imports.sources.originals import BUSY_POLL_SECONDS
from novacron.orchestration.imports.sources.records import IMPORTS
from novacron.orchestration.vms.provisioner import VmProvisioner
from novacron.pacing import clock
from novacron.tasks.record import check_done
from novacron.units import VmId


class Trials:
    def __init__(self, host: Host, cluster: ClusterRecords, provisioner: VmProvisioner) -> None:
        self._inventory = host.inventory
        self._tasks = host.tasks
        self._cluster = cluster
        self._provisioner = provisioner
        self._found_stopped = {
            id
            for id in host.inventory.vms
            if not host.power.state(id).has_qemu and not host.tasks.busy(id)
        }
        """The VMs that were not running when the node started."""
        self.controller = Controller(
            "discard the trials of imports",
            self._reconcile,
            keys=self._ids,
            watches=[
                cluster.watch(IMPORTS, lambda key: self._ids()),
                watch_events(host.events, "vm", lambda event: {event.subject} & {*self._ids()}),
            ],
            after=cluster.wait_started,
            expected=(StateError,),
        )

    def _ids(self) -> Iterator[str]:
        records = self._cluster.view(IMPORTS).values()
        return (record.vm_id for record in records if record.state == "trial")

    async def _reconcile(self, id: VmId) -> float | None:
        records = self._cluster.view(IMPORTS)
        record, vm = records.get(id), self._inventory.vms.get(id)
        if record is None or vm is None or record.expires_at is None:
            return None
        real = records.get(record.origin)
        is_superseded = real is not None and real.state in ("preparing", "copying")
        seconds_left = record.expires_at - clock.wall()
        if seconds_left > 0 and not is_superseded and id not in self._found_stopped:
            return seconds_left
        if self._tasks.busy(id):
            return BUSY_POLL_SECONDS
        if vm.protect:
            vm = await self._inventory.update(id, protect=False)
        deletion = await self._provisioner.delete(vm, caller="")
        check_done(await self._tasks.wait_ended(deletion.id))
        return None
