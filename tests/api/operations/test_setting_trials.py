"""A target, a source or an alert receiver that another node cannot use is added with a warning."""

import socket

import pytest

from novacron.monitoring.alerts.cluster_receivers import ClusterReceivers
from novacron.monitoring.delivery import DeliveryError
from novacron.orchestration.backups.component import Backups
from novacron.orchestration.imports.sources import registry
from novacron.vm.errors import VmUnavailableError
from novacron.vm.sources import keys
from tests.cluster.state.sealing.site import members
from tests.monitoring.servers import Inbox
from tests.vm.backups.repositories import PASSWORD, quick_repository

pytestmark = pytest.mark.slow


async def test_a_target_and_its_schedules_name_the_nodes_that_cannot_use_it(tmp_path, monkeypatch):
    vault = {"name": "vault", "location": str(quick_repository(tmp_path / "vault"))}
    nightly = {"name": "nightly", "target": "vault", "all": True, "at": "02:00"}
    async with members(tmp_path, ["a", "b"], {"dwcp.ass.voters": 1}) as (a, b):
        await b.join(a)
        assert not (await a.call("POST", "backup-targets", password=PASSWORD, **vault))["warnings"]
        assert "warnings" not in await a.call("POST", "backup-schedules", **nightly)

        library = (await b.real[Backups].use()).probes._library
        location = library.location
        unmounted = {"url": str(tmp_path / "unmounted")}
        monkeypatch.setattr(
            library, "location", lambda one: location(one).model_copy(update=unmounted)
        )
        assert "warnings" not in await a.call("POST", "backup-schedules/nightly/pause")
        for response in (
            await a.call("POST", "backup-schedules/nightly/resume"),
            await a.call("POST", "backup-schedules", **nightly),
            await a.call("POST", "backup-targets", password=PASSWORD, **vault),
        ):
            [warning] = response["warnings"]
            assert warning.startswith("b cannot use backup target vault: ")
        probes = (await a.real[Backups].use()).probes
        [for_members] = await probes.warnings("vault", with_causes=False)
        assert for_members.endswith("vault: ask an administrator to run `novacron doctor`")


async def test_every_node_connects_to_a_new_receiver(tmp_path, monkeypatch):
    async def add(url):
        added = await a.call("POST", "alerts/receivers", name="chat", kind="webhook", url=url)
        return added["warnings"]

    async def probe_but_on_b(self, name):
        if self._node == "b":
            raise DeliveryError("no route")

    with Inbox() as inbox, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with members(tmp_path, ["a", "b"], {"monitoring.alerts.interval": 120}) as (a, b):
            await b.join(a)
            [warning] = await add(f"http://127.0.0.1:{closed.getsockname()[1]}/secret")
            assert warning.startswith("a, b cannot use alert receiver chat: ")
            assert "secret" not in warning
            assert await add(f"{inbox.url}/unused") == []
            monkeypatch.setattr(ClusterReceivers, "probe", probe_but_on_b)
            assert await add(inbox.url) == ["b cannot use alert receiver chat: no route"]


async def test_the_other_nodes_log_in_to_a_source_only_after_this_one_has(tmp_path, monkeypatch):
    host_key, outcomes = keys.public_key(keys.generate_key()), []

    async def pin_host_key(host, port, given):
        return host_key

    async def log_in(address):
        assert address.password == "right"
        if why := outcomes.pop(0):
            raise VmUnavailableError("cannot log in", why=why)

    monkeypatch.setattr(keys, "pin_host_key", pin_host_key)
    monkeypatch.setattr(registry, "_log_in", log_in)
    old = {"name": "old", "kind": "libvirt", "address": "root@127.0.0.1", "host_key": host_key}
    async with members(tmp_path, ["a", "b"]) as (a, b):
        await b.join(a)
        outcomes += ["", "no route"]
        added = await a.call("POST", "sources", password="right", **old)
        assert added["warnings"] == ["b cannot use source old: no route"]
        outcomes += ["denied", "unused"]
        checked = await a.call("GET", "sources/old?check=true")
        assert (checked["login"]["works"], outcomes) == (False, ["unused"])
