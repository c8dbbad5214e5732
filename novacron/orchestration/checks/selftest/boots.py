"""Boots guests on every host, and compares the hardware that they see with what was asked for."""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from novacron.orchestration.checks.selftest import core
from novacron.orchestration.checks.selftest.guests import (
    LARGE_MEMORY_BYTES,
    MAX_CPUS,
    SMALL_MEMORY_BYTES,
    Guest,
    Guests,
)
from novacron.orchestration.checks.selftest.results import CheckError, LeftOutError
from novacron.orchestration.checks.selftest.room import require_room
from novacron.orchestration.checks.selftest.run import Run, listed
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.nodes.vm_catalog.records import VMS
from novacron.orchestration.scheduler.baseline import possible_features
from novacron.parsing.text import format_count, format_size
from novacron.placement.processors import features
from novacron.units import GIB, MIB

WINDOWS_MEMORY_BYTES: Final = 512 * MIB
WINDOWS_PACKAGES: Final = ("ovmf", "swtpm")
FILLED_MIB: Final = 32
CPU_REMEDY: Final = "enable it in the host's firmware, and give the host the microcode, kernel and QEMU of the others"


async def check_boots(run: Run, guests: Guests) -> None:
    async def boot_on(host: HostStatus) -> None:
        await _boot_large(run, guests, host)
        await _boot_as_windows(run, guests, host)

    run.results.announce("booting guests on every host", len(run.hosts))
    await run.for_each(run.hosts, boot_on)


async def _boot_large(run: Run, guests: Guests, host: HostStatus) -> None:
    with run.results.check("boot", host.name) as check:
        room = await run.room_on(host)
        is_large = room.memory_bytes >= LARGE_MEMORY_BYTES
        memory_bytes = LARGE_MEMORY_BYTES if is_large else SMALL_MEMORY_BYTES
        # Several emulated vCPUs prove nothing about the host, and such a boot can hang in QEMU.
        is_real = host.accelerator == "kvm"
        cpus = max(1, min(MAX_CPUS if is_real else 1, room.useful_cpus))
        async with guests.temporary("boot", host, cpus=cpus, memory_bytes=memory_bytes) as guest:
            check.figures.update(seconds=guest.boot_seconds, cpus=cpus, memory_bytes=memory_bytes)
            await _check_cpu(run, guest)
            _require_cpus(guest, cpus)
            if is_large and guest.facts["memory_bytes"] <= 4 * GIB:
                seen = format_size(guest.facts["memory_bytes"])
                raise CheckError("boot.memory", f"the guest sees only {seen} of its memory")
            await guest.shell(f"memory fill {FILLED_MIB} random && memory check")
            await guest.write(0)
        size = f"{format_count(cpus, 'vCPU')} and {format_size(memory_bytes)}"
        check.passed(f"booted with {size} in {guest.boot_seconds} s ({host.accelerator})")
        # These say why the guest was smaller.
        with run.results.check("boot", host.name):
            require_room(host.name, room, LARGE_MEMORY_BYTES, 1)
        if is_real and cpus == 1:
            with run.results.check("boot", host.name):
                require_room(host.name, room, 0, 2)
                raise LeftOutError("room.cpus", "no guest with several vCPUs: the host has one CPU")


def _require_cpus(guest: Guest, cpus: int) -> None:
    if guest.facts["cpus"] != cpus:
        raise CheckError("boot.cpus", f"only {guest.facts['cpus']} of the guest's {cpus} vCPUs run")


async def _check_cpu(run: Run, guest: Guest) -> None:
    host = guest.host
    with run.results.check("cpu", host.name) as check:
        vm = await run.calls.read("vm.read", vm=guest.name)
        if lacking := core.lacking_flags(vm["cpu_model"], {*guest.facts["flags"].split()}):
            raise CheckError(
                "cpu.feature",
                f"the host lacks the CPU feature {', '.join(lacking)}, which the default CPU model has",
                CPU_REMEDY,
            )
        _check_existing_vms(run, host)
        # The guest has what programs rely on. The migrations show whether the rest keeps VMs away.
        if warning := vm.get("cpu_warning"):
            check.end("warning", "cpu.minor_feature", warning, CPU_REMEDY)
        else:
            check.passed(f"the guest has the features of {vm['cpu_model']}")


def _check_existing_vms(run: Run, host: HostStatus) -> None:
    """The default model adapts to a host that has joined, but the VMs from before it do not."""
    offered = possible_features(host)
    users: dict[str, list[str]] = defaultdict(list)
    for record in run.context.cluster.view(VMS).values():
        spec = record.spec
        belongs_elsewhere = not spec.get("where", {}).items() <= host.labels.items()
        if record.node != host.id and not belongs_elsewhere and not spec.get("pci_devices"):
            for feature in features(spec.get("cpu_model", "")) - offered:
                users[feature].append(record.name)
    if users:
        names = listed(sorted({name for names in users.values() for name in names}))
        raise CheckError(
            "cpu.feature",
            f"the host lacks the CPU feature {', '.join(sorted(users))}, so {names} cannot migrate or fail over to it",
            f"{CPU_REMEDY}; or run `novacron vm edit VM --cpu-model auto` and restart the VM; or keep it off this host with --where",
        )


async def _boot_as_windows(run: Run, guests: Guests, host: HostStatus) -> None:
    with run.results.check("windows", host.name) as check:
        if missing := [one for one in WINDOWS_PACKAGES if one not in host.packages]:
            raise LeftOutError(
                "windows.packages",
                f"the host lacks {' and '.join(missing)}, so it cannot run VMs with --os windows",
                f"for Windows guests, run `apt install {' '.join(missing)}` there",
            )
        # A second vCPU proves the Hyper-V features for SMP, but would only slow an emulation.
        cpus = max(
            1, min(2 if host.accelerator == "kvm" else 1, (await run.room_on(host)).useful_cpus)
        )
        # Secure Boot would refuse the guest's kernel, which comes without a boot loader.
        settings = {"os": "windows", "secure_boot": False, "memory_bytes": WINDOWS_MEMORY_BYTES}
        async with guests.temporary("windows", host, cpus=cpus, **settings) as guest:
            check.figures["seconds"] = guest.boot_seconds
            _require_cpus(guest, cpus)
        parts = {"uefi": "UEFI", "tpm": "a TPM"}
        if host.accelerator == "kvm":
            parts["hyperv"] = "the Hyper-V features"
        if unseen := [text for fact, text in parts.items() if not guest.facts[fact]]:
            raise CheckError("windows.hardware", f"the guest does not see {' or '.join(unseen)}")
        seen = ", ".join(parts.values())
        check.passed(f"Linux booted with --os windows in {guest.boot_seconds} s, and saw {seen}")
