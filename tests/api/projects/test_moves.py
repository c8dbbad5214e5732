"""A VM that changes projects, and what its members see of it."""

import pytest

from tests.api.projects.teams import add_project, call, upload
from tests.api.vm_layer import create_vm

pytestmark = pytest.mark.slow


async def test_a_vm_enters_only_a_project_that_may_use_its_images(node):
    for name in ("shop", "blog"):
        await add_project(name, node)
    for name, kind in (("shop_Own", "disk"), ("shop_cd", "iso")):
        await upload(node, name, kind)
    for name in ("shop_db", "shop_old"):
        await create_vm(node, name, image="own", iso="cd")
    await call(node, "DELETE", "/vms/shop_old?trash=true")
    [entry] = (await node.get("/trash"))["entries"]
    ways = (
        ("POST", f"/trash/{entry['id']}/restore"),
        ("POST", "/vms/shop_db/clone"),
        ("PATCH", "/vms/shop_db"),
    )
    async with node.client() as admin:
        for method, path in ways:
            for project in ("blog", "default"):
                refusal = (await admin.request(method, path, json={"name": f"{project}_x"})).json()
                assert refusal["code"] == "project.not_allowed", refusal
                assert refusal["remedy"].endswith(f"edit {project} --images shop_cd,shop_own")
    await call(node, "PATCH", "/projects/blog", {"images": ["shop_cd", "shop_own"]})
    for number, way in enumerate(ways):
        await call(node, *way, {"name": f"blog_db{number}"})

    # A VM keeps what it has.
    await call(node, "PATCH", "/projects/blog", {"images": []})
    await call(node, "PATCH", "/vms/blog_db2", {"name": "renamed"})
    await call(node, "POST", "/vms/blog_renamed/clone", {"name": "copy"})
