"""The operations on sources, through REST and gRPC."""

import pytest

from tests.api.nodes import running
from tests.api.operations.test_every_operation import ELSEWHERE, Rest
from tests.api.operations.test_every_operation import call as call
from tests.orchestration.imports.sources.admins import SETTINGS, define
from tests.orchestration.imports.sources.conftest import old as old
from tests.orchestration.imports.sources.conftest import root as root
from tests.orchestration.imports.sources.conftest import shared_libvirt as shared_libvirt


@pytest.mark.root("runs libvirtd and sshd in namespaces")
async def test_every_source_operation_answers_as_declared(call: Rest, root, old, tmp_path) -> None:
    define(old, tmp_path, "shop", mac="52:54:00:12:34:56")
    address = f"{old.link.host}:{old.link.port}"
    async with running(root, SETTINGS) as node, call.at(node):
        host_key = (await call("source.scan", address=address))["fingerprint"]
        await call("source.add", name="old", kind="libvirt", address=address, host_key=host_key)
        await call("source.edit", source="old", private_key=old.private_key)
        assert (await call("source.read", source="old", check=True))["login"]["works"]
        assert (await call("source.vm.list", source="old"))["vms"][0]["name"] == "shop"
        shop = {"source": "old", "vms": ["shop"]}
        plan = await call("source.import.plan", **shop, network_map=[{"source": "NIC 1"}])
        assert (plan["possible"], plan["vms"][0]["plan"]["nics"]) == (True, [])
        await call.task("source.import", **shop, trial=True)
        assert (await call("source.list"))["sources"][0]["imports"][0]["state"] == "trial"
        assert (await call("vm.import.read", vm="shop-trial"))["trial"]
        await call("vm.import.limit", vm="shop-trial", limit_bytes_per_second=1)
        await call.task("vm.import.cancel", vm="shop-trial")
        await call("source.remove", source="old")
    call.assert_covered({name for name, why in ELSEWHERE.items() if "test_sources" in why})
