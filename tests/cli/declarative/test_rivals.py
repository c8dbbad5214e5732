"""Runs of ``apply`` that declare the same at once, as Ansible's hosts do."""

import json
from itertools import count

import pytest

from novacron.cli.declarative import command
from novacron.cli.declarative.cluster import Cluster
from tests.cli.declarative.real_cluster import in_thread, real_cluster

pytestmark = pytest.mark.slow

SHOP = """
name: shop
projects: {other: {}}
networks: {back: {subnets: 10.20.0.0/24}}
vms: {web: {state: stopped, memory: 64M, disks: {root: {size: 2M}, data: {size: 2M}}, nics: [back]}}
"""
NOTHING = "name: shop\nvms: {}"
PRUNE = ("--prune", "--yes")


async def test_a_run_succeeds_wherever_a_rival_overtakes_it(tmp_path, monkeypatch):
    monkeypatch.setattr(command, "PAUSE_SECONDS", 0)
    send = Cluster.send

    def overtaken(cluster, site, before_call):
        """Return what the run has changed itself, if a rival applies all before one of its calls."""
        numbers = count()

        def send_late(self, call, **options):
            if next(numbers) == before_call:
                cluster.apply(site, *PRUNE)
            return send(self, call, **options)

        with monkeypatch.context() as patch:
            patch.setattr(Cluster, "send", send_late)
            shown = cluster.apply(site, *PRUNE, "--json")
        assert next(numbers) > before_call
        result = json.loads(shown[shown.index("{") :])
        done = {one["name"] for one in result["items"] if one["done"]}
        assert result["changed"] == bool(done)
        return done

    def check(cluster):
        for before_call, (created, deleted) in enumerate(
            [
                (set(), set()),
                ({"back"}, {"web"}),
                ({"back", "other"}, None),
                ({"back", "other", "web"}, None),
            ]
        ):
            assert overtaken(cluster, SHOP, before_call) == created
            assert [one["name"] for one in cluster.ask("vms/web")["disks"]] == ["root", "data"]
            if deleted is None:
                cluster.empty()
            else:
                assert overtaken(cluster, NOTHING, before_call) == deleted
            assert cluster.names("vms") == cluster.names("networks") == []
            cluster.ask("projects/other", "DELETE")

    async with real_cluster(tmp_path) as cluster:
        await in_thread(check, cluster)
