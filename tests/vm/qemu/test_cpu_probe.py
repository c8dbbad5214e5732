"""The CPU that a guest would get, asked of a real QEMU through the launcher."""

import pytest

from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.qemu import cpu_probe, local_processes
from novacron.vm.qemu.cpu_models import normalize_model, read_model_names
from novacron.vm.qemu.cpu_probe import CpuProbe, CpuProbeError
from novacron.vm.qemu.features import check_cpu_compatible
from novacron.vm.qemu.installation import QemuLocator
from novacron.vm.qemu.local_processes import is_running
from tests.orchestration.qemu_host import until
from tests.vm.qemu.stand_ins import kvm_qemu, stand_in


async def probe(launcher, model, path=None):
    qemu = await QemuLocator(path, local_processes).get()
    return await CpuProbe(launcher).probe(qemu, "tcg", qemu.machine_type, model)


async def test_features_are_those_that_the_guest_really_has(launcher):
    # No QEMU emulates AVX-512.
    cpu = await probe(launcher, "Westmere,+movbe,xsave=on,-aes,+avx512f")
    assert cpu.vendor == "GenuineIntel"
    assert {"sse4.2", "movbe", "xsave"} <= cpu.features
    assert not {"aes", "avx512f"} & cpu.features
    assert (cpu.unavailable, cpu.filtered) == ({"avx512f"}, {("EBX", 7, 16)})


async def test_a_model_that_takes_whatever_the_host_has_is_compared_too(launcher):
    rich, poor = await probe(launcher, "max"), await probe(launcher, "max,-movbe")
    assert rich.filtered == poor.filtered
    check_cpu_compatible("web", poor, rich)
    with pytest.raises(VmUnavailableError) as caught:
        check_cpu_compatible("web", rich, poor)
    assert caught.value.why == "movbe"


@pytest.mark.parametrize("model", ["Westmere,+no-such-flag", "Westmere,family=x", "host"])
async def test_a_model_that_qemu_refuses_is_invalid(launcher, model):
    with pytest.raises(VmInvalidError):
        await probe(launcher, model)


@pytest.mark.parametrize(
    "behaviour",
    [
        "echo 'Could not access KVM kernel module' >&2; exit 1",
        "echo 'no JSON' >&4",
        """echo '{"id": "qom-get", "return": 7}' >&4""",
        """echo '{"id": "qom-get", "error": {"desc": "not found"}}' >&4""",
    ],
)
async def test_a_broken_probe_does_not_blame_the_model(launcher, launcher_data, behaviour):
    path = stand_in(launcher_data.root, f"*-accel*) {behaviour} ;;")
    with pytest.raises(CpuProbeError):
        await probe(launcher, "Haswell", path)


async def test_a_probe_that_hangs_is_killed(launcher, launcher_data, monkeypatch):
    await launcher.ensure()
    monkeypatch.setattr(cpu_probe, "TIMEOUT_SECONDS", 2.0)
    path = stand_in(launcher_data.root, "*-accel*) exec sleep 600 ;;")
    with pytest.raises(CpuProbeError):
        await probe(launcher, "Haswell", path)
    running = [(child.pid, child.started) for child in await launcher.children()]
    await until(lambda: not any(is_running(*one) for one in running), "the end of the probe")


async def test_a_model_is_probed_again_only_after_a_while(launcher, launcher_data, monkeypatch):
    qemu = await QemuLocator(kvm_qemu(launcher_data.root, ["avx2"]), local_processes).get()
    remembering, forgetting = CpuProbe(launcher), CpuProbe(launcher)

    async def features(cpu, model="host"):
        return (await cpu.probe(qemu, "kvm", qemu.machine_type, model)).features

    monkeypatch.setattr(cpu_probe, "REMEMBERED_SECONDS", 3600)
    assert await features(remembering) == {"avx2"}
    monkeypatch.setattr(cpu_probe, "REMEMBERED_SECONDS", 0)
    assert await features(forgetting) == {"avx2"}
    kvm_qemu(launcher_data.root, ["md-clear"])
    assert await features(remembering) == {"avx2"}
    assert await features(remembering, "max") == await features(forgetting) == {"md-clear"}


async def test_a_host_is_probed_again_after_a_failure(launcher, launcher_data):
    cpu = CpuProbe(launcher)
    qemu = await QemuLocator(
        stand_in(launcher_data.root, "*-accel*) echo no KVM; exit 1 ;;"), local_processes
    ).get()
    await cpu.probe_host(qemu, "kvm")
    assert "no KVM" in cpu.problem
    assert not cpu.host_features
    kvm_qemu(launcher_data.root, ["avx2", "md-clear"])
    await cpu.probe_host(qemu, "kvm")
    assert (cpu.problem, cpu.host_features) == ("", {"avx2", "md-clear"})


@pytest.mark.parametrize("prefix", ["x86 ", "  "])
def test_model_names_are_read_from_old_and_new_qemus(prefix):
    listed = (
        f"Available CPUs:\n{prefix}486    (alias configured by machine type)\n"
        f"{prefix}Opteron_G3-v1  AMD Opteron\n{prefix}host  all features\n\n"
        "Recognized CPUID flags:\n  3dnow abm\n"
    )
    assert read_model_names(listed) == ("486", "Opteron_G3-v1", "host")


async def test_any_letter_case_will_do():
    known = await QemuLocator(None, local_processes).cpu_models()
    typed = "haswell-NOTSX,+PCID,HLE=Off,vendor=GenuineIntel,"
    assert normalize_model(typed, known) == "Haswell-noTSX,+pcid,hle=off,vendor=GenuineIntel"


@pytest.mark.parametrize(
    "text", ["help", "-snapshot", ",+avx", "Haswel", "Haswell -S", "Haswell,+", "Haswell,a=b=c"]
)
def test_text_that_is_no_model_with_flags_is_refused(text):
    with pytest.raises(VmInvalidError):
        normalize_model(text, ["Haswell"])
