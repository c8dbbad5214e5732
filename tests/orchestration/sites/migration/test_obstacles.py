"""Stopped VMs migrate between two sites at once, beyond the limit, and while the link is cut."""

from __future__ import annotations

from unittest.mock import patch

import pytest
import trio

from novacron.orchestration.frame.records.primaries import PRIMARIES
from novacron.orchestration.migration import (
    messages,
    outgoing,
)
from novacron.orchestration.migration.records import SiteTarget
from novacron.orchestration.sites.migration import reception
from novacron.orchestration.sites.migration.component import SiteMigration
from novacron.orchestration.sites.migration.departures import RouteToSite
from novacron.orchestration.sites.pairing.errors import SiteUnreachableError
from novacron.vm.cloud_init.iso9660 import build_iso
from novacron.vm.devices.registry import required_images
from novacron.vm.errors import VmConflictError
from novacron.vm.live import mirroring
from tests.api.nodes import Node
from tests.orchestration.sites.recovery.test_two_sites import (
    TINY,
    begin,
    cut,
    done,
    host,
    sites,
    task,
    view,
    vm_of,
)
from tests.waiting import until

pytestmark = pytest.mark.slow


async def test_migrations_cope_with_each_other_and_with_a_cut_link(tmp_path):
    async with sites(tmp_path) as ([main], [dr]):
        async with Node(main.real).client() as client:
            iso = build_iso("tools", {"file": b"content"})
            sent = await client.put("/images/upload?name=tools&kind=iso", content=iso)
        await host(main).tasks.wait_ended(sent.json()["task"]["id"])
        for name in "abc":
            await done(main, "vms", name=name, iso="tools", start=False, **TINY)
        await offering_beyond_the_limit(main, dr)
        await arriving_together(main, dr)
        await staying_without_an_answer(main, dr)


async def offering_beyond_the_limit(main, dr):
    departures = (await main.real[SiteMigration].use()).departures
    route = departures.source.routes.to(SiteTarget(pairing=main.sites.pairing("dr").id))
    node, refusals = await route.find_node("dr-1"), []
    offers = [
        await departures.source.offers.build(route, vm_of(main, name), node, offline=True)
        for name in "ab"
    ]

    async def send(offer):
        try:
            await route.send_offer(node, offer)
        except VmConflictError as exc:
            refusals.append(exc.why)

    under_way = dict.fromkeys(one.move for one in offers)
    with (
        patch.object(reception, "MAX_ARRIVALS", 1),
        patch.dict(departures.source.outgoing._migrations, under_way),
    ):
        async with trio.open_nursery() as nursery:
            for offer in offers:
                nursery.start_soon(send, offer)
    assert refusals == ["1 are under way"]
    await until(lambda: not host(dr).tasks.unfinished())


async def arriving_together(main, dr):
    """Both are asked for their ISO, whose import needs the node's only turn for a task."""
    accepted, turn, send_files = [], trio.Lock(), outgoing.send_files

    async def send_in_turn(*arguments):
        accepted.append(arguments)
        await until(lambda: len(accepted) == 2)
        async with turn:
            await send_files(*arguments)

    tasks = host(dr).tasks
    with (
        patch.object(outgoing, "send_files", send_in_turn),
        patch.object(tasks, "_settings", tasks._settings.model_copy(update={"parallel_tasks": 1})),
    ):
        ids = [await begin(main, f"vms/{name}/site-migration", site="dr") for name in "ab"]
        await until(lambda: host(dr).inventory.images)
        for id in ids:
            assert (ended := await host(main).tasks.wait_ended(id)).state == "done", ended.error
    [original] = host(main).inventory.images.values()
    for name in "ab":
        [id] = required_images(vm_of(dr, name))
        assert host(dr).inventory.images[id].sha256 == original.sha256


async def staying_without_an_answer(main, dr):
    """As after a restart of the source, whose rollback comes before the cluster state is up."""
    [withdraw], id = cut(messages.WITHDRAW), vm_of(main, "c").id
    broken = SiteUnreachableError("the link is cut")
    with (
        withdraw,
        patch.object(mirroring, "complete_mirrors", side_effect=broken),
        patch.object(RouteToSite, "call_off", side_effect=broken),
    ):
        failed = await task(main, "vms/c/site-migration", site="dr")
        assert "the link is cut" in failed.error["what"]
        await until(lambda: view(main, PRIMARIES)[id].handover is None)
        await done(main, "vms/c/start")
    await until(lambda: not vm_of(dr, "c"))
