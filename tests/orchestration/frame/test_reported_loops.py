"""A real node reports its background work, and a standalone one starts no cluster state for it."""

from novacron.api.operations import requests, response_models
from novacron.api.operations.status import Status
from tests.network.conftest import until
from tests.real_node import running_node


async def test_every_loop_is_listed_and_a_failing_one_shows_its_error(data_directory, monkeypatch):
    async with running_node(data_directory.root) as node:
        orchestration = node["orchestration"]
        for feature in orchestration.features.values():
            await feature.use()
        operations = Status(node["api"]._services)

        async def loops():
            listed = await operations.list_components(None, requests.Nothing())
            response_models.ComponentList.model_validate(listed)
            return {loop["name"]: loop for one in listed["components"] for loop in one["loops"]}

        async def fail():
            raise OSError("the disk is gone")

        usage = node["vm_metrics"].loaded.usage
        await until(lambda: usage.controller.status()["runs"])
        monkeypatch.setattr(usage, "sample_vms", fail)
        usage.controller.enqueue_all()
        await until(lambda: usage.controller.status()["errors"])
        await until(lambda: node["storage"].loaded.trash.controller.status()["runs"])

        found = await loops()
        failing = {name: one["error"] for name, one in found.items() if one["state"] == "failing"}
        assert failing == {"sample usage": "the disk is gone"}
        assert found["publish images"]["state"] == "waiting"
        assert found["purge expired trash entries"]["last_run"] is not None
        one = await operations.component(None, requests.OfComponent(name="vm_metrics"))
        assert one["loops"] == one["figures"]["loops"] != []
        assert node["state"].is_standalone
