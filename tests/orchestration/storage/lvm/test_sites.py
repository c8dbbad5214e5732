"""A VM in a volume group is protected at another site, and runs in that site's group."""

import contextlib

import pytest

from novacron.units import MIB
from tests.orchestration.disk_contents import mebibytes
from tests.orchestration.replicas import write
from tests.orchestration.sites.migration.test_between_sites import is_settled
from tests.orchestration.sites.paired import GENEROUS, pair, site_nodes
from tests.orchestration.sites.recovery.test_two_sites import (
    BY_FORCE,
    SETTINGS,
    done,
    has_left,
    host,
    protect,
    runs,
    send_round,
    vm_of,
)
from tests.orchestration.storage.lvm.nodes import POOL, lun_with_hosts
from tests.vm.launching import end_processes
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_vm_is_switched_into_the_other_sites_group_and_migrates_back(tmp_path):
    async with contextlib.AsyncExitStack() as stack:
        luns = [stack.enter_context(lun_with_hosts(tmp_path / f"lun{n}", "a"))[1] for n in (1, 2)]
        nodes = site_nodes(tmp_path, "main-1", "dr-1", settings=SETTINGS)
        main, dr = await stack.enter_async_context(nodes)
        for node, lun in zip((main, dr), luns, strict=True):
            node.settings["vm.lvm_service"] = str(lun["a"].socket)
            await node.start()
            stack.callback(end_processes, node.directory)
            await node.call("POST", "lvm-pools", name=POOL, device=lun["a"].device)
        grants = {"projects": ["default"], "networks": ["user"], "pools": ["local", POOL]}
        await pair(main, dr, GENEROUS | grants)
        await until(lambda: main.reaches("dr") and dr.reaches("main"))

        sizes = {"memory_bytes": 64 * MIB, "disk_bytes": 3 * MIB}
        await done(main, "vms", name="db", pool=POOL, tags=["prod"], **sizes)
        await write(host(main), "write -P 1 0 2M")
        await protect(main, "db", every_seconds=3600)
        await write(host(main), "write -P 2 1M 1M")
        await done(main, "sites/dr/switch", tags=["prod"], **BY_FORCE)
        assert (vm_of(dr, "db").disks[0].pool, runs(dr, "db")) == (POOL, True)
        assert await mebibytes(host(dr)) == [1, 2, 0]
        await until(lambda: has_left(main, "db") and is_settled(dr))

        await send_round(dr, "main", "db")
        await write(host(dr), "write -P 3 2M 1M")
        await done(dr, "vms/db/site-migration", site="main")
        assert (vm_of(main, "db").disks[0].pool, runs(main, "db")) == (POOL, True)
        assert await mebibytes(host(main)) == [1, 2, 3]
        await until(lambda: has_left(dr, "db") and is_settled(main))
        for node in (main, dr):
            await until(lambda node=node: not host(node).tasks.unfinished())
            assert not (await node.call("POST", "pools/check"))["findings"]
