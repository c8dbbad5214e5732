"""A create is planned without effects, also with images that the node has yet to register or fetch."""

import pytest

from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.scheduler.planner import FetchPlan
from novacron.orchestration.storage.images.records import IMAGES
from novacron.vm.errors import VmCapacityError
from tests.orchestration.qemu_host import MIB, until
from tests.orchestration.storage.images.conftest import created, imported


async def planned(parts, **settings):
    request = CreateVm(name="box", memory_bytes=64 * MIB, disk_bytes=MIB, start=False, **settings)
    resolved = await parts.request_resolver.for_this_node(request, is_placed=True)
    return await parts.create_planner.plan(resolved, by_member=False)


async def stored(parts):
    return [await parts.records.ids(kind) for kind in ("image", "task")], dict(parts.inventory.vms)


async def test_a_shared_image_is_registered_only_for_an_admitted_plan(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        # Otherwise b would register the image in the background.
        async with b.cluster_images.reconciler._lock:
            iso = await imported(a, "setup", kind="iso", pool="team")
            await until(lambda: b.image_locator.cluster.view(IMAGES))
            before = await stored(b)
            protected = {"iso": "setup", "pool": "team", "on_node_loss": "restart"}

            plan = await planned(b, **protected)
            await b.provisioner.admit(plan)
            assert [image.id for image in plan.shared_images] == [iso["id"]]
            assert iso["id"] in {disk.image for disk in plan.vm.disks}
            with pytest.raises(VmCapacityError):
                await created(b, "large", cpus=255, **protected)
            assert await stored(b) == before

            await created(b, "box", **protected)
            assert list(b.inventory.images.values()) == list(plan.shared_images)


async def test_a_plan_names_the_images_to_fetch_and_fetches_none(open_site):
    async with open_site() as site:
        a, b = await site.start("a"), await site.start("b")
        async with b.cluster_images.reconciler._lock:
            shared = await imported(a, "setup", kind="iso", pool="team")
            local = await imported(a, "drivers", b"2", kind="iso")
            await until(lambda: len(b.image_locator.cluster.view(IMAGES)) == 2)
            before = await stored(b)

            plan = await planned(b, iso="setup", extra_isos=["drivers"])
            assert isinstance(plan, FetchPlan)
            assert [(one.node.name, one.image.id) for one in plan.sources] == [("a", local["id"])]
            assert [image.id for image in plan.shared_images] == [shared["id"]]
            assert await stored(b) == before

            box = await created(b, "box", iso="setup", extra_isos=["drivers"])
            isos = [b.inventory.images[disk.image].name for disk in box.disks if disk.image]
            assert isos == ["setup", "drivers"]
