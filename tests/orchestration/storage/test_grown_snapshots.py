"""A memory snapshot brings back the vCPUs and DIMMs that the VM had when it was taken."""

import os

import pytest

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.storage.requests import CloneVm
from tests.orchestration.grown import MAXIMA, Size, grow, read_dimm, real_size, write_dimm
from tests.orchestration.qemu_host import MIB, create, do, restore, state, take
from tests.vm_names import vm_named

pytestmark = pytest.mark.slow

DATA = os.urandom(MIB)


async def test_a_grown_vm_returns_after_more_growth_and_after_a_restart(host):
    async with host.running() as parts:
        vm = await create(parts, "web", **MAXIMA)
        await take(parts, "small")
        await grow(parts, 2, 192)
        await write_dimm(parts, 0, DATA)
        await take(parts, "grown")
        assert state(parts, "web")["state"] == "running"
        await write_dimm(parts, 0, bytes(MIB))
        await grow(parts, 3, 448)

        await restore(parts, "grown")
        assert await real_size(parts) == Size(2, 64, (128,))
        assert await read_dimm(parts, 0, MIB) == DATA
        await grow(parts, 3, 320)
        assert await real_size(parts) == Size(3, 64, (128, 128))

        await parts.vms.edit(EditVm(vm="web", cpus=1, max_cpus=0, max_memory_bytes=0))
        await parts.power.stop(vm, force=True, timeout_seconds=0)
        await parts.power.start(vm_named(parts.inventory, "web"))
        assert await real_size(parts) == Size(1, 320)
        await restore(parts, "grown")
        assert await read_dimm(parts, 0, MIB) == DATA
        record = vm_named(parts.inventory, "web")
        assert (record.cpus, record.max_cpus, record.has_plugged) == (2, 4, False)

        await restore(parts, "small")
        assert await real_size(parts) == Size(1, 64)
        request = CloneVm(vm="web", name="copy", snapshot="grown", start=True)
        await do(parts, parts.clones.clone, request)
        assert await real_size(parts, "copy") == Size(2, 192)
        assert not vm_named(parts.inventory, "copy").has_plugged
