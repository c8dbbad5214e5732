"""The plan announces a restart only for a size that the running guest cannot get."""

import pytest

from novacron.cli.declarative.vm_growth import is_immediate
from novacron.data_directory import DataDirectory
from novacron.orchestration.vms.growth_report import growth_view
from novacron.units import GIB, MIB
from novacron.vm.live.growth_plan import plan_growth
from novacron.vm.spec import MEMORY_SLOTS, Hardware
from tests.cli.declarative.real_cluster import in_thread, real_cluster
from tests.vm.launching import end_processes

GROWABLE = Hardware(cpus=2, memory_bytes=256 * MIB, max_cpus=4, max_memory_bytes=16 * GIB)
GUESTS = [
    GROWABLE,
    Hardware(cpus=2, memory_bytes=256 * MIB),
    GROWABLE.model_copy(update={"pci_devices": ("gpu",)}),
    GROWABLE.model_copy(update={"memory_bytes": 8 * GIB, "dimms": (128 * MIB,) * MEMORY_SLOTS}),
]


@pytest.mark.parametrize("running", GUESTS)
def test_the_prediction_equals_the_nodes_decision(running):
    current = {"growth": growth_view(running, running), "pci_devices": running.pci_devices}
    for cpus in range(1, 6):
        plan = plan_growth(running, running.model_copy(update={"cpus": cpus}))
        assert is_immediate("cpus", cpus, current) == (not plan.cpus_wait)
    for size in range(64 * MIB, 17 * GIB, 64 * MIB):
        plan = plan_growth(running, running.model_copy(update={"memory_bytes": size}))
        assert is_immediate("memory_bytes", size, current) == (not plan.memory_waits)


def grow_by_files(cluster):
    def site(**keys):
        return {"vms": {"db": {"disks": {"root": {"size": "1M"}}, **keys}}}

    cluster.apply(site(memory="64M", max_cpus=2, max_memory="1G"))
    assert "max_memory: 1G" in cluster.as_yaml("db")
    pid = cluster.ask("vms/db")["pid"]
    shown = cluster.apply(site(cpus=2, memory="192M"))
    assert "(without a restart: cpus, memory)" in shown
    assert "next restart" not in shown
    assert "vm restart" not in shown
    vm = cluster.ask("vms/db")
    assert (vm["pid"], vm["growth"]["cpus"], vm["growth"]["memory_bytes"]) == (pid, 2, 192 * MIB)

    shown = cluster.apply(site(cpus=3, memory="320M", max_memory="none"), "--dry-run")
    assert "(without a restart: memory)" in shown
    assert "(from the next restart: cpus, max_memory)" in shown
    assert "below the VM's memory" in cluster.attempt(site(max_memory="128M"), "--dry-run").shown


@pytest.mark.slow
async def test_a_file_grows_a_running_vm(tmp_path):
    async with real_cluster(tmp_path) as cluster:
        try:
            await in_thread(grow_by_files, cluster)
        finally:
            end_processes(DataDirectory(tmp_path / "node"))
