"""A TPM 2.0. :mod:`novacron.vm.swtpm` runs its emulator."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from novacron.vm.devices.device import (
    Device,
    LaunchContext,
    StateFile,
    state_file_protocol,
    with_failover_options,
)
from novacron.vm.qemu.command_line import Option, encode_compact_json
from novacron.vm.qemu.installation import find_swtpm
from novacron.vm.spec import Vm
from novacron.vm.storage import tpm_state, volumes
from novacron.vm.storage.drivers import driver_for
from novacron.vm.storage.pools import Pools

STATE_NODE = "tpm.state"  # also names an NBD export, so it must not be valid for a disk


class Tpm(Device):
    def check_host_support(self, vm: Vm, allowed_bridges: tuple[str, ...]) -> None:
        find_swtpm()

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        if context.disks_only:
            # For an offline migration to mirror. A live one sends the state with the memory.
            file = state_file_protocol(context.pools, tpm_state_file(vm))
            node = {"driver": "raw", "node-name": STATE_NODE, "file": file}
            return [("blockdev", encode_compact_json(with_failover_options(vm, node)))]
        return [
            ("chardev", f"socket,id=swtpm,fd={next(context.descriptors)}"),
            ("tpmdev", "emulator,id=tpm,chardev=swtpm"),
            ("device", "tpm-tis,tpmdev=tpm"),
        ]

    def state_files(self, vm: Vm) -> Sequence[StateFile]:
        return [tpm_state_file(vm)]

    async def create_files(self, vm: Vm, pools: Pools, skip_pools: Collection[str]) -> None:
        await pools.tpm_copies.discard(vm.id)
        if vm.pool not in skip_pools:
            await driver_for(pools, vm.pool).write_file(tpm_state_file(vm).file, tpm_state.BLANK)


def tpm_state_file(vm: Vm) -> StateFile:
    file = f"{volumes.directory_of(vm.id)}/{tpm_state.NAME}"
    return StateFile(tpm_state.NAME, STATE_NODE, vm.pool, file, working_copy=vm.id)
