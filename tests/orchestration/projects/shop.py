"""The project shop, on nodes in the test's process."""

import pytest

from novacron.errors import NovaCronError
from novacron.orchestration.frame.records.projects import PROJECTS, RESERVATIONS, TRASH_KEY
from novacron.orchestration.frame.requests import CreateVm
from novacron.orchestration.projects.core import NOTHING
from novacron.orchestration.projects.requests import CreateProject, EditProject
from tests.orchestration.qemu_host import MIB, failure, until


async def add_project(*nodes, name="shop", **settings):
    await nodes[0].projects.create(CreateProject(name=name, **settings))
    await until(lambda: all(name in one.context.cluster.view(PROJECTS) for one in nodes))


async def edit_project(*nodes, name="shop", **settings):
    await nodes[0].projects.edit(EditProject(project=name, **settings))
    for one in nodes[1:]:
        await one.projects.view(name)


def new_vm(name, **more):
    small = {"memory_bytes": 64 * MIB, "disk_bytes": MIB, "start": False}
    return CreateVm(name=name, **small | more)


def used(parts, name="shop"):
    return parts.project_usage.by_project().get(name, NOTHING)


def reserved(parts, name="shop"):
    record = parts.context.cluster.view(RESERVATIONS).get(name)
    held = record.held if record else {}
    return sorted(one.name for key, one in held.items() if not key.startswith(TRASH_KEY))


async def settled(*nodes, name="shop", **expected):
    """Wait until every node sums *expected*, with no reservation left."""

    def has_settled(parts):
        return not reserved(parts, name) and expected.items() <= used(parts, name)._asdict().items()

    await until(lambda: all(map(has_settled, nodes)), f"the use {expected}")


async def refused(parts, call, code="project.quota"):
    """Return why *call* is refused, at once or in its task."""
    try:
        task = await call
    except NovaCronError as exc:
        error = {"code": exc.code, "why": exc.why}
    else:
        if isinstance(task, dict):
            pytest.fail("it was not refused")
        error = await failure(parts, task)
    assert error["code"] == code, error
    return error["why"]
