"""For which copies of its disks a VM's file systems are frozen.

On Windows a freeze is a full VSS backup, after which SQL Server's own differential backups no longer
fit its last full one. So a new Windows VM is not frozen for rounds, which come every few minutes.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from novacron.orchestration.host.mixed_releases import MixedReleases
from novacron.vm.settings import FREEZE_SETTINGS, ROUND_FREEZE_SETTINGS
from novacron.vm.spec import Vm
from novacron.vm.versions import WINDOWS_SPEC_VERSION

FREEZE_FROM_INTERVAL_SECONDS: Final = 60
"""A freeze flushes the guest's caches and blocks its writes: too costly for shorter intervals."""


def freezes_for_replica(vm: Vm) -> bool:
    return vm.freeze_replicas and vm.replicate_seconds >= FREEZE_FROM_INTERVAL_SECONDS


async def with_freeze_defaults(
    vm: Vm, releases: MixedReleases, *, chosen: Collection[str] = (), never: bool = False
) -> tuple[Vm, str]:
    """Return a new VM with the freezes that it should not get turned off, or a note on why not.

    Its request has *chosen* some settings itself. *never*: its former host did not freeze it.
    """
    unwanted = FREEZE_SETTINGS if never else ROUND_FREEZE_SETTINGS if vm.os == "windows" else ()
    if not (settings := [name for name in unwanted if name not in chosen]):
        return vm, ""
    if is_supported := await releases.all_support(WINDOWS_SPEC_VERSION):
        return vm.model_copy(update=dict.fromkeys(settings, False)), ""
    why = "has not reported its release" if is_supported is None else "runs an older release"
    return vm, (
        f"freezing stays on, because a node or paired site {why}; later, "
        f"run `{command_to_turn_off(vm.name, settings)}`"
    )


def command_to_turn_off(vm_name: str, settings: Collection[str]) -> str:
    flags = (f"--no-{name.replace('_', '-')}" for name in settings)
    return f"novacron vm edit {vm_name} {' '.join(flags)}"
