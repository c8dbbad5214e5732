"""A project that is deleted while another site runs one of its VMs."""

import pytest

from novacron.orchestration.frame.records.primaries import PRIMARIES
from tests.orchestration.sites.recovery.test_two_sites import (
    TINY,
    done,
    grant,
    has_left,
    protect,
    sites,
    view,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_a_namesake_inherits_no_vm_at_another_site(tmp_path):
    async def away():
        return [vm["name"] for vm in (await main.call("GET", "site-status"))["away"]]

    async with sites(tmp_path) as ([main], [dr]):
        for node in (main, dr):
            await node.call("POST", "projects", name="shop")
        await grant([dr], projects=["default", "shop"])
        names = ["db", "shop_db"]
        for name in names:
            await done(main, "vms", name=name, tags=["prod"], start=False, **TINY)
        await protect(main, *names, every_seconds=3600)
        await done(main, "sites/dr/switch", vms=names)
        await until(lambda: has_left(main, *names))
        for entry in (await main.call("GET", "trash"))["entries"]:
            await done(main, f"trash/{entry['id']}", "DELETE")
        assert await away() == names

        [note] = (await main.call("DELETE", "projects/shop"))["notes"]
        assert "VM shop_db went to site dr" in note
        await main.call("POST", "projects", name="shop")
        assert await away() == ["db"]
        records = view(main, PRIMARIES).values()
        assert [one.name for one in records if one.former["pairing"] == one.pairing] == ["db"]
