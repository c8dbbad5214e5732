from types import SimpleNamespace

import pytest
import trio

from novacron.component import HealthDepth, HealthState, NodeState
from novacron.config.schema import OrchestrationSettings, VmSettings
from novacron.data_directory import DataDirectory
from novacron.database.store import DatabaseFullError
from novacron.orchestration.component import Orchestration
from tests.orchestration.qemu_host import until


class View:
    state = NodeState.READY

    def warn(self, text):
        pass


async def test_a_node_whose_disk_is_full_waits_for_space_to_read_its_machines(small_disk):
    filling = small_disk / "filling"
    with filling.open("wb", buffering=0) as file, open("/dev/zero", "rb") as zeros:
        try:
            while file.write(zeros.read(4096)) == 4096:
                pass
        except OSError:
            pass
    component = Orchestration(
        OrchestrationSettings(),
        VmSettings(),
        DataDirectory(small_disk),
        View(),
        SimpleNamespace(node_id="a", node_name="node-a"),
        SimpleNamespace(
            register_handler=lambda method, handler: None,
            remove_handler=lambda method: None,
            nodes=list,
            sessions=list,
            wait_for_member=trio.sleep_forever,
        ),
        None,
    )
    async with trio.open_nursery() as nursery:
        await component.initialize(nursery)
        await component.announce()
        with pytest.raises(DatabaseFullError) as caught:
            await component.wait_open()
        health = await component.health_check(HealthDepth.SHALLOW)
        assert health.state is HealthState.DEGRADED
        assert caught.value.why in health.message
        filling.unlink()
        await until(lambda: component.overview() is not None)
        assert component.vms.list() == []
        assert (await component.health_check(HealthDepth.SHALLOW)).state is HealthState.HEALTHY
        nursery.cancel_scope.cancel()
    await component.shutdown()
