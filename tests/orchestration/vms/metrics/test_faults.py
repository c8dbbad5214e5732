"""The metrics from which a node raises alerts about protection that it has lost."""

from novacron.orchestration.frame.requests import EditVm
from novacron.orchestration.promises.component import Promises
from novacron.orchestration.promises.metrics import EXPOSED
from novacron.orchestration.vms.metrics import faults
from novacron.vm.qemu.accelerator import Accelerator
from tests.orchestration.qemu_host import create


async def test_a_vm_counts_as_exposed_only_while_it_should_fail_over_and_cannot(
    host, tmp_path, monkeypatch
):
    monkeypatch.setattr(EXPOSED, "values", {})
    async with host.running(pools={"team": str(tmp_path)}, shared_pools=("team",)) as a:
        db = await create(a, "db", start=False, pool="team", on_node_loss="restart")
        web = await create(a, "web", start=False)
        metrics = (await a.node[Promises].use()).promise_metrics
        for vm in (db, web):
            await metrics.update(vm.id)
        assert EXPOSED.values == {("db",): 1}

        await a.vms.edit(EditVm(vm="db", on_node_loss="wait"))
        await metrics.update(db.id)
        assert EXPOSED.values == {}


def test_released_metrics_keep_their_labels_and_others_name_the_peer():
    assert {one.label_names for one in (faults._taken, faults._copied, faults._interval)} == {
        ("vm",)
    }
    assert {one.label_names for one in (faults._taken_from, faults._copied_to)} == {("vm", "peer")}


async def test_emulation_counts_as_a_loss_only_on_a_host_that_had_kvm(host):
    async with host.running() as a:
        await a.hypervisor.capabilities()
        for lost in (True, False):
            a.hypervisor.accelerator = Accelerator("tcg", "/dev/kvm does not exist", lost)
            await a.faults._update_vm_metrics("")
            assert faults._kvm_lost.values == {(): lost}
