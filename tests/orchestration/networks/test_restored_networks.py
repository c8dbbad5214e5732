"""Which of a backup's networks a restore brings back."""

from novacron.cluster.state.store import Delete
from novacron.orchestration.networks.records import CLAIMS, NETWORKS, NICS, Claim, NicRecord
from tests.cluster.state.nodes import state_nodes
from tests.cluster.state.test_backup import download, restore
from tests.orchestration.networks.simulation import private_network


def records_of(number, **fields):
    name = f"net{number}"
    return [
        NETWORKS.put(name, private_network(number, **fields)),
        NICS.put(f"mac{number}", NicRecord(vm_id="", vm_name="", network=name)),
        CLAIMS.put(f"{name}/10.{number}.0.5", Claim(holders={})),
    ]


async def test_a_restore_skips_networks_that_newer_ones_have_replaced(tmp_path):
    overlapped, same_id, intact = records_of(1), records_of(2), records_of(3, default=True)
    newer = [*records_of(4, subnets=("10.1.0.0/16",), default=True), *records_of(5, id=2)]
    async with state_nodes(tmp_path, 1, voters=1) as [node]:
        service, saved = node.service, [*overlapped, *same_id, *intact]
        await service.store.commit([], saved)
        data = await download(service)
        await service.store.commit([], [*(Delete(one.key) for one in saved), *newer])
        first, second = (await restore(service, data))["conflicts"]
        assert ("net1" in first, "net4" in first, "net5" in second) == (True,) * 3
        keys = {entry.key for entry in (await service.store.list("c/n")).entries}
        assert keys == {one.key for one in (*intact, *newer)}
        networks = await service.collections.read_all(NETWORKS)
        assert [name for name in networks if networks[name].default] == ["net4"]
