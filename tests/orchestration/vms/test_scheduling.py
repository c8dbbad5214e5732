"""A launcher that the node has started itself makes no cgroups, and so gives no CPU shares."""

import pytest

from novacron.orchestration.frame.requests import EditVm, OfVm
from novacron.vm.errors import VmUnavailableError
from tests.orchestration.qemu_host import create, do


async def test_shares_without_effect_are_refused_but_keep_no_vm_from_running(host):
    async with host.running() as parts:
        with pytest.raises(VmUnavailableError, match="CPU shares would have no effect"):
            await create(parts, "web", cpu_shares=200)
        web = await create(parts, "web", cpu_shares=200, start=False)
        assert (await parts.vms.view(web.id))["cpu_shares_warning"] == ""
        await do(parts, parts.commands.start, OfVm(vm=web.id))
        shown = await parts.vms.edit(EditVm(vm="web", numa="off"))
        assert (shown["state"], shown["restart_needed"]) == ("running", False)
        assert "have no effect" in shown["cpu_shares_warning"]
        with pytest.raises(VmUnavailableError, match="--cpu-shares 100"):
            await parts.vms.edit(EditVm(vm="web", cpu_shares=300))
        assert (await parts.vms.edit(EditVm(vm="web", cpu_shares=100)))["cpu_shares_warning"] == ""


async def test_the_probe_tells_whether_qemu_can_prefer_a_node(host):
    async with host.running() as parts:
        probe, qemu = parts.hypervisor.scheduling._why_qemu_refuses, await parts.hypervisor.qemu()
        assert await probe(qemu, 0) == ""
        assert "cannot bind memory" in await probe(qemu, 127)
