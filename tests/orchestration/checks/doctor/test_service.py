"""The checks together."""

from types import SimpleNamespace

from novacron.api.operations.response_models import DoctorReport
from novacron.config.vm import VmSettings
from novacron.orchestration.checks.doctor import versions
from novacron.orchestration.checks.doctor.service import Doctor
from novacron.orchestration.frame.cluster_records import ClusterRecords
from novacron.orchestration.frame.peers import Node
from novacron.orchestration.host.context import NodeContext
from novacron.orchestration.host.hooks import Hooks
from novacron.vm.hypervisor import Hypervisor
from novacron.vm.qemu import local_processes
from novacron.vm.storage.pools import Pools
from tests.orchestration.twins import Switchboard


def broken_doctor(data, degraded=(), bridges=("absent0",)):
    """Of a host without QEMU and launcher, in a cluster whose state it does not reach."""
    settings = VmSettings(
        qemu="/absent/qemu", launcher="/absent/socket", bridges=bridges, reserved_disk_bytes=0
    )
    pools, board = Pools(settings, data), Switchboard()
    board.node("b")
    hypervisor = Hypervisor(settings, data, pools, local_processes, lambda guest: None)
    node = SimpleNamespace(degraded=lambda: degraded)
    context = NodeContext(
        own=Node("a", "a"),
        settings=None,
        vm_settings=settings,
        data=data,
        view=node,
        peers=board.node("a"),
        state=None,
        cluster=ClusterRecords(None),
        hooks=Hooks(),
    )
    return Doctor(context, hypervisor, pools)


async def codes(doctor):
    report = DoctorReport.model_validate(await doctor.run_host_checks(600))
    assert all(one.remedy for one in report.findings if one.status in ("warning", "failed"))
    return {one.check: one.code for one in report.findings}


async def test_each_fault_of_a_broken_host_is_named_once(data):
    found = await codes(broken_doctor(data, [{"name": "cache", "why": "Redis is down"}]))
    expected = {
        "node": "node.degraded",
        "launcher": "launcher.unreachable",
        "qemu": "qemu.unusable",
        "quorum": "quorum.component_down",
        "peers": "peers.versions",
        "bridge absent0": "bridge.missing",
        **dict.fromkeys(("kvm", "vm", "cgroups", "landlock", "loopback"), "launcher.needed"),
        "watchdog": "launcher.needed",
        "confinement": "launcher.needed",
    }
    assert {check: found[check] for check in expected} == expected


async def test_code_that_was_replaced_under_a_running_node(data, tmp_path, monkeypatch):
    monkeypatch.setattr(versions, "PACKAGE_DIRECTORY", tmp_path)
    (tmp_path / "module.py").write_text("old")
    doctor = broken_doctor(data)
    (tmp_path / "__pycache__").mkdir()
    (tmp_path / "__pycache__" / "module.pyc").write_text("compiled")
    assert (await codes(doctor))["node"] == ""
    (tmp_path / "module.py").write_text("newer")
    assert (await codes(doctor))["node"] == "node.outdated"
