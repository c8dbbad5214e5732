"""Faults for ``--plant`` to put into the nodes, each of which one of the model's checks must find."""

from __future__ import annotations

from typing import Any

from tests.model.plants import _nothing, _replace


def no_watchdog() -> None:
    """A VM goes on running on a host that is cut off."""
    from novacron.orchestration.fence.hosted import HostedVms

    async def pretend(self: Any, ids: Any, until: float | None) -> list[str]:
        return [id for id in ids if self.is_running(id)]

    _replace(HostedVms, "set_watchdog", pretend)


def empty_rounds() -> None:
    """After the first round, replication reports success and sends nothing."""
    import time

    from novacron.orchestration.availability.replication import service

    send_round, copied = service.send_round, set()

    async def only_once(*arguments: Any) -> tuple[float, int]:
        *_, holder, vm, _ = arguments
        if (holder, vm.id) in copied:
            return time.time(), 0
        result = await send_round(*arguments)
        copied.add((holder, vm.id))
        return result

    _replace(service, "send_round", only_once)


def schedule_stays_behind() -> None:
    """A schedule passes over a VM that has failed over."""
    from novacron.orchestration.backups.runner import ScheduleRunner

    start = ScheduleRunner._start_backup

    async def unless_taken(self: Any, schedule: Any, vm: Any) -> None:
        await (_nothing if vm.taken else start)(self, schedule, vm)

    _replace(ScheduleRunner, "_start_backup", unless_taken)


def etcd_on_one_network() -> None:
    """The voters reach each other only at their first addresses."""
    from novacron.cluster.state.voters.networks.supervisor import RelaySupervisor

    _replace(RelaySupervisor, "_members", lambda self: {})


def unreported_paths() -> None:
    """A node gets by on one network, and tells nobody."""
    from novacron.network.path_outages import PathOutages

    _replace(PathOutages, "_report", lambda self, name, node_ids: None)


def vms_stay_cut_off() -> None:
    """A host keeps its VMs, whatever it has lost."""
    from novacron.orchestration.availability.outages import relocation

    _replace(relocation, "decide", lambda vm, outages, now: None)


def restart_for_a_link() -> None:
    """A VM that has lost only its link is killed, though it could migrate."""
    from novacron.orchestration.availability.outages import core

    _replace(core, "MIGRATION_ATTEMPTS", 0)


def no_recovery_time() -> None:
    """The first host that recovers from a common fault gets the others' VMs."""
    from novacron.orchestration.availability.outages import core

    _replace(core, "RECOVERY_SECONDS", 0.0)


PLANTS = {
    plant.__name__: plant
    for plant in (
        *(no_watchdog, empty_rounds, schedule_stays_behind),
        *(etcd_on_one_network, unreported_paths),
        *(vms_stay_cut_off, restart_for_a_link, no_recovery_time),
    )
}
