"""A file makes a Windows VM that rounds do not freeze, and a printed file keeps each choice."""

import pytest
import yaml

from novacron.vm.settings import FREEZE_SETTINGS
from tests.cli.declarative.real_cluster import in_thread, real_cluster


def follow_the_settings(cluster):
    def frozen(name):
        return [cluster.ask(f"vms/{name}")[one] for one in FREEZE_SETTINGS]

    linux = {"state": "stopped", "memory": "64M", "disks": {"root": {"size": "1M"}}}
    windows = linux | {"os": "windows", "firmware": "bios", "tpm": False}
    site = {"vms": {"web": linux | {"freeze_sites": False}, "sql": windows}}
    cluster.apply(site)
    assert (frozen("web"), frozen("sql")) == ([True, True, False], [True, False, False])
    assert cluster.apply(site) == "nothing to change\n"

    cluster.apply({"vms": {"sql": windows | {"freeze_replicas": True}}})
    assert "kept: freeze_replicas" in cluster.apply(site)
    for name in "web", "sql":
        before, declared = frozen(name), yaml.safe_load(cluster.as_yaml(name))
        cluster.ask(f"vms/{name}", "DELETE")
        cluster.wait_until_released()
        cluster.apply(declared)
        assert frozen(name) == before


@pytest.mark.slow
async def test_the_settings_survive_a_printed_file(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        await in_thread(follow_the_settings, cluster)
