"""Another site takes a VM at the size to which it has grown."""

import pytest

from novacron.orchestration.sites.copies.records import COPIES
from novacron.units import MIB
from tests.orchestration.grown import MAXIMA, Size, read_dimm, real_size, write_dimm
from tests.orchestration.sites.recovery.test_two_sites import (
    BY_FORCE,
    TINY,
    done,
    has_left,
    host,
    protect,
    send_round,
    sites,
    view,
    vm_of,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_grown_vm_is_copied_switched_and_migrated_back(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        await done(main, "vms", name="web", tags=["prod"], **TINY, **MAXIMA)
        await protect(main, "web", every_seconds=3600)
        await main.call("PATCH", "vms/web", cpus=2, memory_bytes=192 * MIB)
        await send_round(main, "dr", "web")
        await until(lambda: [one.memory_bytes for one in view(dr, COPIES).values()] == [192 * MIB])
        await done(main, "sites/dr/switch", tags=["prod"], **BY_FORCE)
        assert await real_size(host(dr)) == Size(2, 192)

        await until(lambda: has_left(main, "web"))
        await send_round(dr, "main", "web")
        await until(lambda: not host(dr).tasks.unfinished())
        await dr.call("PATCH", "vms/web", cpus=3, memory_bytes=320 * MIB)
        await write_dimm(host(dr), 0, b"in the DIMM")
        result = await done(dr, "vms/web/site-migration", site="main")
        assert result["pages"]["passed_bytes"] < 2 * MIB
        assert await real_size(host(main)) == Size(3, 192, (128,))
        assert await read_dimm(host(main), 0, 11) == b"in the DIMM"
        assert not vm_of(main, "web").has_plugged
