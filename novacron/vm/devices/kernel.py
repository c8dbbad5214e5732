"""Direct kernel boot: QEMU loads a kernel and an initrd from the host's images."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from novacron.vm.devices.device import Device, LaunchContext, Sandbox
from novacron.vm.qemu.command_line import Option
from novacron.vm.spec import Vm
from novacron.vm.storage.images.store import image_file


class DirectKernel(Device):
    def __init__(self, kernel: str, initrd: str | None, append: str) -> None:
        self._images = {"kernel": kernel} | ({"initrd": initrd} if initrd else {})
        self._append = append

    def qemu_options(self, vm: Vm, context: LaunchContext) -> Sequence[Option]:
        options: list[Option] = [
            (option, str(_path_of(id, context))) for option, id in self._images.items()
        ]
        append = self._append
        if context.accelerator == "tcg":
            # Linux's timer check (skipped under KVM) panics if a busy host delays timer interrupts.
            append = f"{append} no_timer_check".strip()
        return [*options, ("append", append)] if append else options

    def sandbox_directories(self, vm: Vm, context: LaunchContext) -> Sandbox:
        return Sandbox(read_only=tuple(_path_of(id, context) for id in self._images.values()))

    def required_image_ids(self) -> Collection[str]:
        return self._images.values()


def _path_of(image_id: str, context: LaunchContext) -> Path:
    image = context.images[image_id]
    return context.pools.get(image.pool).path_of(image_file(image))
