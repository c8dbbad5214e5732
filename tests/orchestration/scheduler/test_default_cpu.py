"""The default CPU, for hosts that are like QEMU's own models of Xeons and EPYCs."""

import json
import subprocess
from functools import cache

import pytest

from novacron.cli.declarative.values import as_auto, same_cpu_model
from novacron.orchestration.checks.doctor.cpu import RunningCpu, judge_cpus
from novacron.orchestration.nodes.status import HostStatus
from novacron.orchestration.scheduler.baseline import guaranteed_features, shared_features
from novacron.orchestration.scheduler.candidates import host_of, need_of, need_to_recover
from novacron.placement.core import Fleet
from novacron.placement.default_cpu import (
    FLAGS_OF_LEVELS,
    fitted,
    flags_lost,
    optional_flags,
    within_cap,
)
from novacron.placement.processors import expand_model, level_of
from novacron.units import GIB
from novacron.vm.qemu.cpu_flags import FLAGS, IMMUNITIES, PARAVIRTUAL, PREREQUISITES, usable_flags
from novacron.vm.qemu.installation import PROGRAM
from novacron.vm.spec import Vm
from novacron.vm.versions import FIRST_SPEC_VERSION, SPEC_VERSION, required_version
from tests.vm.devices.lines import line

SKYLAKE, ICELAKE, ROME, MILAN = (
    "Skylake-Server-v1",
    "Icelake-Server-v5",
    "EPYC-Rome-v2",
    "EPYC-Milan-v1",
)
SAPPHIRE, GENOA = "SapphireRapids-v2", "EPYC-Genoa-v1"
"""These two need QEMU 8.1: ``python -m guest.qemu10 pytest …``."""
NEVER = {"vmx", "svm", "hle", "rtm", "tsx-ctrl", "tsx-ldtrk", "mpx", "invtsc"}

EVERYWHERE = "3dnowprefetch adx clflushopt clwb fsgsbase pdpe1gb rdrand rdseed rdtscp smap smep"
EVERYWHERE += " xgetbv1 xsavec"
OF_SKYLAKE = f"{EVERYWHERE} erms invpcid pku tsc-deadline"
OF_ROME = (
    f"{EVERYWHERE} clzero misalignsse mmxext rdpid sha-ni sse4a umip wbnoinvd xsaveerptr xsaves"
)
OF_ICELAKE = f"""{OF_SKYLAKE} avx512-vpopcntdq avx512bitalg avx512ifma avx512vbmi avx512vbmi2
    avx512vnni fsrm gfni rdpid sha-ni umip vaes vpclmulqdq wbnoinvd xsaves arch-capabilities
    ibrs-all mds-no pschange-mc-no rdctl-no skip-l1dfl-vmentry taa-no"""


def expansion(name, kind="static", cpu=()):
    """Return the properties of a CPU model by QEMU's own account; skip if it has no such model."""
    query = {"type": kind, "model": {"name": name}}
    commands = [
        {"execute": "qmp_capabilities"},
        {"execute": "query-cpu-model-expansion", "arguments": query, "id": "it"},
        {"execute": "quit"},
    ]
    done = subprocess.run(
        [PROGRAM, "-S", "-m", "16", "-nodefaults", "-display", "none", "-qmp", "stdio", *cpu],
        input="\n".join(map(json.dumps, commands)),
        capture_output=True,
        text=True,
        check=True,
    )
    [reply] = [one for one in map(json.loads, done.stdout.splitlines()) if one.get("id")]
    if "error" in reply and name in (SAPPHIRE, GENOA):
        pytest.skip(f"this QEMU lacks {name}")
    return reply["return"]["model"]["props"]


@cache
def host(name):
    """A host whose KVM offers that model, and all that must never be passed on."""
    props = expansion(name)
    offered = {flag for flag, value in props.items() if value is True} | NEVER
    if props["vendor"] == "AuthenticAMD":
        offered |= {"arch-capabilities", "rdctl-no", "mds-no"}  # KVM emulates them.
    room = {"memory_limit_bytes": 8 * GIB, "memory_bytes": 8 * GIB, "cpus": 8}
    return HostStatus(
        *(name, name, ""),
        accelerator="kvm",
        kvm_features=sorted(offered),
        cpu_vendor=props["vendor"],
        spec_version=SPEC_VERSION,
        **room,
    )


def new_vm(*names, model="auto"):
    shared = shared_features(map(host, names))
    model = expand_model(model, [shared])
    flags = usable_flags(model, shared)
    return Vm(name="web", memory_bytes=GIB, cpu_model=model, cpu_flags=flags, paravirtual=True)


def cpu_option(vm, accelerator="kvm"):
    words = line(vm, accelerator=accelerator)
    return words[words.index("-cpu") + 1]


def as_qemu_builds_it(vm):
    return expansion("Westmere", "full", ("-cpu", cpu_option(vm)))


@pytest.mark.parametrize(
    ("names", "level", "flags"),
    [
        ([SKYLAKE], "x86-64-v4", OF_SKYLAKE),
        ([ICELAKE], "x86-64-v4", OF_ICELAKE),
        ([ROME], "x86-64-v3", OF_ROME),
        ([MILAN], "x86-64-v3", f"{OF_ROME} erms fsrm invpcid pku"),
        ([ICELAKE, SKYLAKE], "x86-64-v4", OF_SKYLAKE),
        ([MILAN, ROME], "x86-64-v3", OF_ROME),
        (
            [ICELAKE, MILAN],
            "x86-64-v3",
            f"{EVERYWHERE} erms fsrm invpcid pku rdpid sha-ni umip wbnoinvd xsaves",
        ),
        ([SKYLAKE, ICELAKE, ROME, MILAN], "x86-64-v3", EVERYWHERE),
    ],
)
def test_the_default_cpu_is_what_the_hosts_share(names, level, flags):
    vm = new_vm(*names)
    assert (level_of(vm.cpu_model), vm.cpu_flags.split(",")) == (level, sorted(flags.split()))
    assert same_cpu_model("auto", vm.cpu_model)
    built = {flag for flag, value in as_qemu_builds_it(vm).items() if value is True}
    assert optional_flags(vm) <= built
    assert not NEVER & built
    for name in names:
        assert FLAGS_OF_LEVELS[level] <= guaranteed_features(host(name))
        assert fitted(vm, guaranteed_features(host(name))) is vm


@pytest.mark.parametrize(
    ("name", "flags", "levels"),
    [
        (SAPPHIRE, "amx-tile amx-int8 xfd avx512-fp16 avx-vnni fbsdp-no", (0x1E, 0x80000008)),
        (GENOA, "avx512-bf16 vaes gfni auto-ibrs null-sel-clr-base", (0xD, 0x80000021)),
    ],
)
def test_current_hosts_give_their_flags_with_the_cpuid_leaves_for_them(name, flags, levels):
    built = as_qemu_builds_it(new_vm(name))
    assert all(built[flag] for flag in flags.split())
    assert (built["level"], built["xlevel"], built["level-func7"]) == (*levels, 1)


def test_a_cap_on_epycs_leaves_out_pcid_which_an_older_one_lacks():
    milan, rome = (guaranteed_features(host(name)) for name in (MILAN, ROME))
    for cap in rome, FLAGS_OF_LEVELS["x86-64-v3"]:
        assert "pcid" in milan - within_cap(milan, cap, {"AuthenticAMD"})
    assert "pcid" in within_cap(milan, FLAGS_OF_LEVELS["x86-64-v4"], {"AuthenticAMD"})
    icelake = guaranteed_features(host(ICELAKE))
    assert "pcid" in within_cap(icelake, FLAGS_OF_LEVELS["x86-64-v2"], {"GenuineIntel"})


def test_every_flag_follows_its_prerequisites_and_none_is_forbidden():
    order = [*PREREQUISITES]
    for flag, needed in PREREQUISITES.items():
        assert needed & FLAGS <= set(order[: order.index(flag)]), flag
    assert IMMUNITIES < FLAGS
    assert not NEVER & FLAGS


@pytest.mark.parametrize(
    ("model", "without"),
    [
        ("auto,sha-ni=off", "sha-ni"),
        ("auto,-avx512f", "avx512vbmi avx512vnni"),
        ("auto,-arch_capabilities", "arch-capabilities mds-no ibrs-all"),
    ],
)
def test_what_the_operator_turns_off_takes_along_what_needs_it(model, without):
    vm = new_vm(ICELAKE, model=model)
    assert not optional_flags(vm) & set(without.split())
    assert "erms" in optional_flags(vm)
    assert as_auto(vm.cpu_model) == model


@pytest.mark.parametrize("lesser", [SKYLAKE, ROME, MILAN])
def test_a_lesser_host_boots_what_it_has_and_claims_no_immunity(lesser):
    vm = new_vm(ICELAKE)
    booted = fitted(vm, guaranteed_features(host(lesser)))
    assert optional_flags(booted) == optional_flags(new_vm(ICELAKE, lesser))
    assert flags_lost(vm, booted) >= {"mds-no", "rdctl-no", "vaes"}
    assert not any(as_qemu_builds_it(booted).get(flag) for flag in IMMUNITIES)


def test_a_host_that_cannot_tell_what_it_has_boots_the_model_alone():
    vm = new_vm(ICELAKE)
    booted = fitted(vm, frozenset())
    assert (booted.cpu_model, booted.cpu_flags) == (vm.cpu_model, "")
    assert flags_lost(vm, booted) == set(OF_ICELAKE.split())


def test_a_fail_over_prefers_the_least_loss_and_a_migration_accepts_none():
    vm, own = new_vm(ICELAKE, model="auto,+vmx"), host(ICELAKE)
    without_vmx = own._replace(id="x", name="x", kvm_features=sorted({*own.kvm_features} - {"vmx"}))
    twin = own._replace(id="twin", name="twin")

    def ranked(need, *hosts):
        decision = Fleet([host_of(one, ()) for one in hosts]).decide(need)
        return [candidate.host.name for candidate in decision.candidates]

    hosts = host(ROME), host(MILAN), without_vmx, twin
    assert ranked(need_to_recover(vm, own, runs=True), *hosts) == ["twin", MILAN, ROME]
    assert ranked(need_of(vm, own, runs=True), *hosts) == ["twin"]
    # It has failed over to that host, and runs with no more than that has.
    assert ranked(need_of(vm, host(ROME), runs=True), *hosts[:2]) == [MILAN, ROME]


def test_the_doctor_names_the_vms_that_cannot_migrate_and_those_with_fewer_flags():
    old, new = new_vm(SKYLAKE), new_vm(ICELAKE)
    vms = [RunningCpu("old", host(ICELAKE), old, old), RunningCpu("new", host(ICELAKE), new, new)]
    assert judge_cpus(vms[:1], [host(ICELAKE), host(SKYLAKE)]).status == "ok"
    found = judge_cpus(vms, [host(ICELAKE), host(SKYLAKE)])
    assert found.code == "cpu.cannot_migrate"
    assert found.summary.startswith(f"new cannot migrate live to {SKYLAKE}: the destination lacks")
    assert judge_cpus(vms, [host(ROME)]).summary == (
        f"new, old cannot migrate live to {ROME}: the CPUs are of different vendors"
    )
    found = judge_cpus([RunningCpu("new", host(SKYLAKE), new, old)], [host(ICELAKE)])
    assert (found.code, found.summary[-5:]) == ("cpu.fewer_flags", ": new")


def test_a_record_from_elsewhere_cannot_name_other_flags():
    vm = Vm(name="web", memory_bytes=GIB, cpu_flags="erms,vmx,+svm,pmu=on,erms=off")
    assert cpu_option(vm) == "Westmere,erms=on"
    assert cpu_option(vm, "tcg") == "Westmere"


def test_a_paravirtual_cpu_has_kvms_and_hyper_vs_features_and_no_hpet():
    vm = Vm(name="web", memory_bytes=GIB, cpu_model="Haswell,kvm-pv-ipi=off", os="windows")
    released = line(vm, accelerator="kvm")
    newer = vm.model_copy(update={"paravirtual": True})
    added = [word for word in line(newer, accelerator="kvm") if word not in released]
    assert added == [
        ",memory-backend=pc.ram,hpet=off,mem-merge=off",
        ",".join(("Haswell", *(f"{one}=on" for one in PARAVIRTUAL), "kvm-pv-ipi=off")),
        *(f"x86_64-cpu.hv-{one}=on" for one in ("tlbflush", "frequencies", "stimer-direct")),
        "kvm-pit.lost_tick_policy=discard",
    ]
    untimed = newer.model_copy(update={"cpu_model": "Haswell,hv_stimer=off"})
    assert "stimer-direct" not in " ".join(line(untimed, accelerator="kvm"))


def test_a_vm_of_release_290191266_keeps_its_cpu_its_timers_and_its_record():
    model = "Westmere,+avx,+avx2,+bmi1,+bmi2,+f16c,+fma,+abm,+movbe,+xsave,+pcid,xsaveopt=on"
    vm = Vm(name="web", memory_bytes=GIB, machine_type="pc-i440fx-7.2", cpu_model=model)
    assert required_version(vm) == FIRST_SPEC_VERSION
    assert not {"cpu_flags", "paravirtual"} & vm.model_dump().keys()
    assert fitted(vm, guaranteed_features(host(ROME))) is vm
    words = line(vm.model_copy(update={"hyperv": "on"}), accelerator="kvm")
    found = [
        words[at + 1] for at, word in enumerate(words) if word in ("-machine", "-cpu", "-global")
    ]
    features = "relaxed=on vapic=on spinlocks=0x1fff vpindex=on runtime=on time=on synic=on"
    assert found == [
        "pc-i440fx-7.2,memory-backend=pc.ram,mem-merge=off",
        model,
        *(f"x86_64-cpu.hv-{one}" for one in f"{features} stimer=on reset=on ipi=on".split()),
    ]
