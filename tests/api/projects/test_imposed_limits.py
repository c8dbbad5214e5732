"""A member sets and lifts own limits of disks and NICs, but by no way an administrator's."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from novacron.orchestration.host.device_limits import with_limits
from novacron.vm.errors import ProjectRuleError
from novacron.vm.spec import Disk
from tests.api import nodes
from tests.api.logins.people import Visitor, admin_of
from tests.api.projects.teams import add_project, token
from tests.api.vm_layer import MIB, SMALL_VM, done, host_untouched
from tests.vm.backups.repositories import PASSWORD, isolate_restic, quick_repository

REFUSED = "project.not_allowed"
MBIT = 10**6


async def run(who: Visitor, route: str, **body: object) -> Any:
    response = await who.send(route, body or None)
    assert response.is_success, response.text
    return (await done(who.node, response))["result"] if response.status_code == 202 else None


def test_a_limit_that_an_earlier_release_stored_is_an_administrators() -> None:
    stored = '{"name": "root", "file": "f", "size_bytes": 1, "slot": 10, "limit_iops": 100}'
    disk = Disk.model_validate_json(stored)
    assert "imposed" not in disk.model_dump_json()
    with pytest.raises(ProjectRuleError):
        with_limits(disk, {"limit_iops": 0}, "", by_member=True)
    own = with_limits(disk, {"limit_bytes_per_second": MIB}, "", by_member=True)
    assert Disk.model_validate_json(own.model_dump_json()).imposed_bytes_per_second == 0


@pytest.mark.slow
async def test_a_member_cannot_get_around_the_limit_of_a_disk(
    node: nodes.Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    isolate_restic(tmp_path, monkeypatch)
    await add_project("shop", node)
    admin, bob = admin_of(node), Visitor(node, await token(node, "shop"))
    location = str(quick_repository(tmp_path / "vault"))
    await run(admin, "POST /backup-targets", name="vault", location=location, password=PASSWORD)
    limit = "PATCH /vms/shop_db/disks/data/limits"

    async def iops(vm: str = "db") -> dict[str, tuple[int | None, int | None]]:
        disks = (await bob.ok(f"GET /vms/{vm}"))["disks"]
        return {
            one["name"]: (one["limit_iops"], one["imposed_iops"])
            for one in disks
            if one["kind"] == "disk"
        }

    await run(bob, "POST /vms", name="db", **SMALL_VM)
    await run(bob, "POST /vms/db/snapshots", name="bare")
    await run(bob, "POST /vms/db/disks", name="data", size_bytes=MIB)
    await run(bob, "POST /vms/db/snapshots", name="free")
    await run(bob, "POST /vms/db/backups", target="vault")
    for own in (500, 900, 0):
        await run(bob, limit, limit_iops=own)
        assert (await iops())["data"] == (own or None, None)

    await run(admin, limit, limit_iops=100)
    for wanted in (0, 101):
        assert await bob.code(limit, limit_iops=wanted) == REFUSED
    await run(bob, limit, limit_iops=50, limit_bytes_per_second=0)
    assert (await iops())["data"] == (50, 100)
    assert "100 IOPS stays" in (await run(bob, limit, limit_iops=0))["warning"]
    limited = {"root": (None, None), "data": (100, 100)}
    assert await iops() == limited

    await run(bob, "POST /vms/db/restore", snapshot="free")
    assert await iops() == limited
    await run(bob, "POST /vms/db/clone", name="copy", snapshot="free", start=False)
    assert await iops("copy") == limited
    await run(bob, "POST /vms/db/backups/restore", target="vault")
    assert await iops() == limited

    await run(bob, "DELETE /vms/copy/disks/data")
    await run(bob, "POST /vms/copy/disks", name="other", size_bytes=MIB)
    assert (await iops("copy"))["other"] == (100, 100)
    await run(bob, "POST /vms/db/restore", snapshot="bare")
    await run(bob, "POST /vms/db/revert", snapshot="free")
    assert await iops() == limited

    await run(admin, "POST /vms/shop_db/disks", name="theirs", size_bytes=MIB)
    await run(admin, limit, limit_iops=0)
    await run(bob, "POST /vms/db/disks", name="later", size_bytes=MIB)
    assert set((await iops()).values()) == {(None, None)}


async def test_a_member_cannot_get_around_the_limit_of_a_nic(node: nodes.Node) -> None:
    with host_untouched():
        await add_project("shop", node, allows=["bridges", "user-network"])
        admin, bob = admin_of(node), Visitor(node, await token(node, "shop"))
        await admin.ok("POST /networks", name="shop_lan", bridge="br0", subnets=["198.18.1.0/24"])
        edit, add = "PATCH /vms/shop_web/nics/lan", "POST /vms/web/nics"

        async def rates(vm: str = "web") -> list[tuple[int, int | None]]:
            nics = (await bob.ok(f"GET /vms/{vm}"))["nics"]
            return [(one["limit_bits_per_second"], one["imposed_bits_per_second"]) for one in nics]

        nic = {"network": "lan", "limit_bits_per_second": MBIT}
        await run(bob, "POST /vms", name="web", nics=[nic], **SMALL_VM)
        await run(bob, edit, limit_bits_per_second=0)
        await run(bob, "POST /vms/web/snapshots", name="free")
        await run(admin, edit, limit_bits_per_second=10 * MBIT)
        assert await bob.code(edit, limit_bits_per_second=0) == REFUSED
        assert await bob.code(edit, limit_bits_per_second=0, ips=["198.18.1.9"]) == REFUSED
        await run(bob, edit, limit_bits_per_second=MBIT, ips=["198.18.1.8"])
        assert await rates() == [(MBIT, 10 * MBIT)]

        await run(bob, "POST /vms/web/clone", name="apart", isolated=True, start=False)
        await run(bob, "POST /vms/apart/nics", network="lan")
        assert await rates("apart") == [(10 * MBIT, 10 * MBIT)]

        await run(bob, "DELETE /vms/web/nics/lan")
        assert await bob.code(add, network="user") == REFUSED
        assert await bob.code(add, network="lan", limit_bits_per_second=11 * MBIT) == REFUSED
        await run(bob, "POST /vms/web/restore", snapshot="free")
        assert await rates() == [(10 * MBIT, 10 * MBIT)]
