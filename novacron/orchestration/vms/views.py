"""JSON views of a VM: its spec and runtime state."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Never, cast

from novacron.orchestration.host.failover_waits import Wait
from novacron.orchestration.host.hooks import LiveRestores
from novacron.orchestration.host.power import VmPower
from novacron.orchestration.host.run_state import RunState
from novacron.orchestration.vms.trial_views import trial_view
from novacron.pacing import clock
from novacron.parsing.project_names import project_of
from novacron.tasks.kinds import holding_of
from novacron.vm.devices.boot_order import boot_name
from novacron.vm.devices.drive import serial_of
from novacron.vm.devices.nic import nic_of
from novacron.vm.devices.nic_names import pci_address, udev_name
from novacron.vm.devices.pci import kept_place
from novacron.vm.networks.trunks import format_trunk
from novacron.vm.qemu import loopback_guard, run_records
from novacron.vm.qemu.command_line import CONSOLE_LOG, OPERATORS_MONITOR, SCREEN
from novacron.vm.qemu.cpu_flags import flags_of
from novacron.vm.qemu.guest import Guest
from novacron.vm.settings import QEMU_NIC_RING, SETTINGS
from novacron.vm.spec import BackupChain, Disk, Image, Move, Nic, Publish, SourceExport, Vm
from novacron.vm.storage.backup_chains import halted_remedy, imported_disks, restoring_disks

if TYPE_CHECKING:
    from novacron import responses

    # Unpacked into a view, the settings bring none of the optional keys that are added later.
    class _ListedSettings(responses.ListedSettings, closed=True): ...

    class _OtherSettings(responses.OtherSettings, total=False):
        cpu_warning: Never
        growth: Never
        growth_task: Never
        grown: Never
        images: Never
        live_restore: Never
        live_import: Never
        secure_boot_certificates: Never
        secure_boot_warning: Never
        ejection_warning: Never
        io_threads_warning: Never
        numa_node: Never
        numa_why: Never
        cpu_shares_warning: Never
        possible_loss_seconds: Never
        notes: Never
        plan: Never
        promises: Never
        unchecked: Never
        taken_why: Never


_STATE_BY_EFFECT: dict[str, responses.VmState] = {
    "create": "creating",
    "delete": "deleting",
    "start": "starting",
    "stop": "stopping",
}
"""The state shown for a stopped VM, by the effect of the task that holds it."""
_SETTING_NAMES = {
    listed: [name for name, one in SETTINGS.items() if one.setting.listed == listed]
    for listed in (True, False)
}


def summary(vm: Vm, power: VmPower, busy: str, accelerator: str) -> responses.VmSummary:
    return with_run_state(stored_summary(vm), vm, power.state(vm.id), busy, accelerator)


def stored_summary(vm: Vm) -> responses.VmSummary:
    """Return what *vm*'s record alone says: the summary of a stopped VM that has never run."""
    taken = vm.last_takeover()
    return {
        "id": vm.id,
        "name": vm.name,
        "project": project_of(vm.name),
        "state": "stopped",
        "why": "",
        "image": vm.image,
        "addresses": _addresses(vm),
        "mac_addresses": [nic.mac for nic in vm.nics],
        # Earlier releases stored ports for bridged NICs, on which nothing listens.
        "publish": [
            port_view(port) for nic in vm.nics if nic.kind != "bridge" for port in nic.publish
        ],
        "networks": list(dict.fromkeys(nic.network for nic in vm.nics if nic.network)),
        "uptime_seconds": None,
        "started_at": None,
        "pid": None,
        "accelerator": None,
        "wanted": vm.wanted,
        "restart_needed": False,
        **cast("_ListedSettings", _vm_settings_as_json(vm, listed=True)),
        "replicate_seconds": vm.replicate_seconds or None,
        "taken_from": taken.node_name if taken else None,
        "taken_at": taken.at if taken else None,
        "taken_replica_at": taken.replica_at if taken else None,
        "created_at": vm.created_at,
        "managed_by": vm.managed_by.get(vm.id),
        "restarts": 0,
        "last_exit": None,
    }


def with_run_state(
    stored: responses.VmSummary, vm: Vm, state: RunState, busy: str, accelerator: str
) -> responses.VmSummary:
    """Return a copy of *vm*'s *stored* summary, with what it is doing now."""
    shown = stored.copy()
    shown["restarts"], shown["last_exit"] = state.restarts, state.last_exit
    if guest := state.guest:
        shown["state"], shown["why"] = guest.state, guest.why_with_pool(vm)
        shown["addresses"] = list(dict.fromkeys([*stored["addresses"], *guest.addresses]))
        if (started := guest.started_at) is not None:
            shown["uptime_seconds"], shown["started_at"] = max(0.0, clock.wall() - started), started
        shown["pid"], shown["accelerator"] = guest.process.pid, accelerator
        shown["restart_needed"] = vm.restart_needed
    else:
        shown["why"] = state.waiting
        if busy:
            shown["state"] = _STATE_BY_EFFECT.get(holding_of(busy).effect, "stopped")
        if state.failover_wait is not None:
            shown["failover_wait"] = state.failover_wait.to_json()
    if running := state.running_guest:
        if running.cpus != vm.cpus:
            shown["running_cpus"] = running.cpus
        if running.memory_bytes != vm.memory_bytes:
            shown["running_memory_bytes"] = running.memory_bytes
    return shown


def add_unconfirmed_migration(
    shown: responses.VmSummary, vm: Vm, move: Move, *, voters_decide: bool
) -> None:
    """Say why *vm* stays down after a migration that was interrupted past its hand-over."""
    why = f"{move.node_name} has not confirmed the migration, and may be running the VM"
    if voters_decide:
        why += ". A quorum decides that"
    elif move.site:  # The VM may have failed over from that node, which this site cannot see.
        why += ". If that host is off for good and no other node at its site runs the VM, cancel the task vm.settle to keep the VM here"
    else:
        why += ". If that host is off for good, cancel the task vm.settle to keep the VM here"
        if vm.on_node_loss == "restart" and vm.wanted == "running":
            shown["failover_wait"] = Wait("task", destination=move.node_name).to_json()
    shown["why"] = "; ".join(filter(None, (shown["why"], why)))


def details(
    listed: responses.VmSummary, vm: Vm, guest: Guest | None, used: dict[str, int], directory: str
) -> responses.Vm:
    """Add a VM's details to its summary. *used*: allocated bytes by disk id."""
    return {
        **listed,
        "disks": [_disk_view(disk, vm, used.get(disk.id, 0)) for disk in vm.disks],
        "nics": [
            nic_view(nic, vm)
            | {"publishes": bool(nic.publish), "managed_by": vm.managed_by.get(nic.id)}
            for nic in vm.nics
        ],
        "snapshots": [
            {
                "name": snapshot.name,
                "created_at": snapshot.created_at,
                "memory": snapshot.memory is not None,
                "size_bytes": snapshot.memory_bytes,
                "current": snapshot.id == vm.current,
            }
            for snapshot in vm.visible_snapshots()
        ],
        **cast("_OtherSettings", _vm_settings_as_json(vm, listed=False)),
        "guest_uuid": vm.uuid or vm.id,
        "generation_id": vm.generation_id if vm.vmgenid else None,
        "machine_type": vm.machine_type,
        "config_drive": vm.provisioning().config_drive,
        "password_in_seed": vm.password is not None,
        "cpu_flags": flags_of(vm),
        "paravirtual": vm.paravirtual,
        "kernel": vm.kernel,
        "initrd": vm.initrd,
        "host_loopback_why": loopback_guard.why_open(vm, Path(directory)) if guest else "",
        "confinement_warning": _confinement_warning(guest),
        "console_log": f"{directory}/{CONSOLE_LOG}",
        "sockets": {
            "monitor": f"{directory}/{OPERATORS_MONITOR}" if guest else None,
            "screen": f"{directory}/{SCREEN}" if guest and vm.display == "vnc" else None,
        },
    }


def images_view(vm: Vm, images: Mapping[str, Image]) -> list[responses.UsedImage]:
    ids = dict.fromkeys([*(disk.image for disk in vm.disks), vm.kernel, vm.initrd])
    used = (images[id] for id in ids if id and id in images)
    return [{"id": image.id, "name": image.name, "sha256": image.sha256} for image in used]


def live_restore_view(vm: Vm, copies: LiveRestores | None) -> responses.LiveRestoreView | None:
    """Return the state of the copy from a backup, or None if the VM has its whole disks."""
    disks = restoring_disks(vm)
    if not disks or not isinstance(chain := disks[0].restoring, BackupChain):
        return None
    position, problem = copies.progress(vm) if copies else (0, "component backups is not running")
    return {
        "target": chain.target,
        "backup": chain.backup,
        "disks": [disk.name for disk in disks],
        "percent": min(99, 100 * position // max(1, disks[0].size_bytes)),
        "problem": problem,
    }


def live_import_view(
    vm: Vm, problem: str, reached: SourceExport | None = None, written_bytes: int | None = None
) -> responses.LiveImportView | None:
    """Return the state of the copy from a source, or None if the VM has its whole disks.

    *reached* and *written_bytes* are newer than the record, if they are given.
    """
    disks = imported_disks(vm)
    if not disks or (origin := vm.importing) is None:
        return None
    first = reached or disks[0][1]
    # A disk without holes may still be mostly zeros, which are not copied.
    if first.data_bytes and first.copied_bytes <= first.data_bytes < first.size_bytes:
        percent = 100 * first.copied_bytes // first.data_bytes
    else:
        percent = 100 * first.position_bytes // max(1, first.size_bytes)
    if written_bytes is None and origin.writes is not None:
        written_bytes = origin.writes.total_bytes
    return {
        "source": origin.source,
        "vm": origin.vm_name,
        "trial": origin.trial,
        "disks": [disk.name for disk, _ in disks],
        "percent": min(99, percent),
        "copied_bytes": first.copied_bytes,
        "limit_bytes_per_second": origin.limit_bytes_per_second,
        "written_bytes": written_bytes,
        "problem": "" if origin.halted else problem,
        "halted": origin.halted,
        "remedy": halted_remedy(vm) if origin.halted else "",
        "trial_network": trial_view(vm),
    }


def _disk_view(disk: Disk, vm: Vm, used_bytes: int) -> responses.DiskView:
    shown: responses.DiskView = {
        "name": disk.name,
        "kind": disk.kind,
        "bus": disk.bus if disk.kind == "disk" else None,
        "pool": disk.pool,
        "size_bytes": disk.size_bytes,
        "used_bytes": used_bytes,
        "format": disk.format,
        "image": disk.image,
        "limit_iops": disk.limit_iops or None,
        "limit_bytes_per_second": disk.limit_bytes_per_second or None,
        "imposed_iops": _imposed(disk.limit_iops, disk.imposed_iops),
        "imposed_bytes_per_second": _imposed(
            disk.limit_bytes_per_second, disk.imposed_bytes_per_second
        ),
        "managed_by": vm.managed_by.get(disk.id),
    }
    if disk.serial:
        shown["serial"] = serial_of(disk)
    return shown


def nic_view(nic: Nic, vm: Vm) -> responses.NicView:
    """Return a NIC's fields. Those that its kind of network lacks are null or false."""
    shown: responses.NicView = {
        "name": boot_name(nic),
        "model": nic.model,
        "kind": nic.kind,
        "bridge": nic.bridge,
        "mac": nic.mac,
        "network": nic.network,
        "addresses": _reserved_addresses(nic),
        "mtu": nic.mtu,
        "queues": nic_of(nic, vm).queues,
        "receive_ring": (nic.receive_ring or QEMU_NIC_RING) if nic.model == "virtio" else None,
        "anti_spoofing": nic.network is not None and nic.anti_spoofing,
        "limit_bits_per_second": nic.limit_bits_per_second,
        "imposed_bits_per_second": _imposed(nic.limit_bits_per_second, nic.imposed_bits_per_second),
        "trunk": format_trunk(nic.trunk) or None,
        "host_loopback": nic.kind == "user" and nic.host_loopback,
        "isolated": nic.isolated,
    }
    if kept_place(vm, nic):
        shown["kept_address"], shown["kept_name"] = pci_address(vm, nic), udev_name(vm, nic)
    return shown


def _imposed(limit: int, above_own: int | None) -> int | None:
    return (limit if above_own is None else above_own) or None


def port_view(port: Publish) -> responses.PublishedPortView:
    return {
        "protocol": port.protocol,
        "host_address": port.host_address,
        "host_port": port.host_port,
        "guest_port": port.guest_port,
    }


def _reserved_addresses(nic: Nic) -> list[str]:
    return [address for address in (nic.ipv4, nic.ipv6) if address]


def _addresses(vm: Vm) -> list[str]:
    return list(dict.fromkeys(address for nic in vm.nics for address in _reserved_addresses(nic)))


def _vm_settings_as_json(vm: Vm, *, listed: bool) -> dict[str, object]:
    """The keys are known only at run time; a test holds the response types to them."""
    values = {name: getattr(vm, name) for name in _SETTING_NAMES[listed]}
    return {name: list(one) if isinstance(one, tuple) else one for name, one in values.items()}


def _confinement_warning(guest: Guest | None) -> str:
    if guest is None or not run_records.has_outdated_confinement(guest.directory, guest.process):
        return ""
    return (
        "QEMU has the confinement of an earlier release, and could harm other VMs if it is "
        "compromised; restart or migrate the VM"
    )
