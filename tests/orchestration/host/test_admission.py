"""Keeping new machines away from a host."""

import time

import pytest

from novacron.config.schema import VmSettings
from novacron.database.host_records import HostRecords
from novacron.orchestration.host.admission import VmAdmission
from novacron.orchestration.host.hooks import Hooks
from novacron.orchestration.host.inventory import Inventory
from novacron.vm.errors import VmConflictError
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.storage.pools import Pools


async def test_a_cordon_outlives_the_node_and_ends_when_it_is_told_to(data_directory, monkeypatch):
    async def started():
        records = HostRecords(data_directory.root / "state.db", data_directory)
        await records.open()
        settings = VmSettings()
        pools = Pools(settings, data_directory)
        hypervisor = Hypervisor(settings, data_directory, pools, print)
        admission = VmAdmission(
            settings,
            records,
            Inventory(records, lambda *event, **data: None),
            pools,
            hypervisor,
            Hooks(),
        )
        await admission.cordon.load()
        return records, admission

    records, admission = await started()
    until = time.time() + 3600
    await admission.cordon.set("new disks", until)
    await records.close()
    records, admission = await started()
    with pytest.raises(VmConflictError) as caught:
        admission.cordon.check("web")
    assert "cordoned until 2" in caught.value.why
    assert caught.value.why.endswith(": new disks")
    assert admission.view([])["until"] == until
    monkeypatch.setattr(time, "time", lambda: until)
    admission.cordon.check("web")
    assert admission.view([])["cordoned"] is False
    await admission.cordon.set("for good")
    with pytest.raises(VmConflictError, match=r"web .*cordoned"):
        admission.cordon.check("web")
    await records.close()
