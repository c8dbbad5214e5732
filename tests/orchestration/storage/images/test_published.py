"""VMs created from a name in the catalog."""

import gzip

import pytest
import trio

from novacron.orchestration.frame.requests import CreateVm
from novacron.vm.errors import VmNotFoundError
from tests.orchestration.storage.images.conftest import ANN, created, listed
from tests.vm.disk_files import qemu_img
from tests.vm.publisher import mirror


@pytest.mark.slow
async def test_a_cluster_verifies_an_image_and_downloads_it_once(open_site, tmp_path):
    qemu_img("create", "-f", "vmdk", tmp_path / "disk", "1M")
    image = gzip.compress((tmp_path / "disk").read_bytes())
    with mirror(tmp_path / "catalog", image) as served:
        async with open_site() as site:
            site.vm_settings = {"image_catalog": str(tmp_path / "catalog")}
            a, b = await site.start("a"), await site.start("b")
            with pytest.raises(VmNotFoundError) as unknown:
                await created(a, "web", image="debian/3")
            assert "debian/13" in unknown.value.remedy
            wanted = CreateVm(name="web", image="debian/13", start=False)
            await a.vm_creation.placement(wanted)
            assert not served.requests

            [path] = [path for path in served.files if "debian-13" in path]
            served.files[path] = image + b"\0"
            task = (await a.vm_creation.create(wanted, "ann", ANN, here=True))["task"]
            assert "SHA-512 mismatch" in str((await a.tasks.wait_ended(task["id"])).error)
            assert (a.inventory.vms, a.inventory.images) == ({}, {})

            served.files[path], served.requests = image, []
            async with trio.open_nursery() as nursery:
                nursery.start_soon(lambda: created(a, "web", image="debian/13"))
                await created(a, "db", image="Debian/13")
            await created(b, "mail", image="debian/13")
            assert served.requests.count(path) == 1
            assert (await listed(b))["debian-13"]["nodes"] == ["a", "b"]
