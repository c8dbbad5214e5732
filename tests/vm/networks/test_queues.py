"""The queues that a guest finds on a ``--bridge`` NIC."""

import pytest

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.migration.requests import MigrateVm
from novacron.vm.errors import VmInvalidError
from tests.orchestration.conftest import hosts as hosts
from tests.orchestration.qemu_host import boot, create, ended, shell
from tests.vm.networks.links import add_bridge

pytestmark = pytest.mark.usefixtures("own_network")

COUNT = "ls -d /sys/class/net/eth0/queues/rx-* | wc -l"


async def test_a_guest_has_a_queue_for_each_vcpu_and_keeps_them_in_a_migration(hosts):
    add_bridge("br0")
    async with hosts[0].running(bridges=("br0",)) as a, hosts[1].running(bridges=("br0",)) as b:
        with pytest.raises(VmInvalidError, match="user network"):
            await create(a, "nat", cpus=2, nic_queues=2)
        await boot(a, bridge="br0", cpus=2, nic_queues=16)
        assert await shell(a, COUNT) == "2"
        await a.vms.edit(EditVm(vm="web", nic_queues=0))
        await ended(a, await a.migration.migrate(MigrateVm(vm="web", to="b"), "test"))
        assert await shell(b, COUNT) == "2"
