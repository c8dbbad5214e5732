"""Each reason for emulation has its own remedy."""

import os
import shutil
import tempfile

import pytest

from novacron.orchestration.checks.doctor import kvm
from novacron.orchestration.checks.doctor.kvm import KvmFacts, check_kvm, evaluate_kvm_test

ABSENT = "open: No such file or directory"


def facts(output, flags="", group="kvm"):
    return KvmFacts(output, frozenset(flags.split()), group, "novacron-vm")


@pytest.mark.parametrize(
    ("found", "code", "advice"),
    [
        (facts(ABSENT), "kvm.absent", "firmware"),
        (facts(ABSENT, "hypervisor"), "kvm.absent", "nested"),
        (facts(ABSENT, "vmx"), "kvm.module", "modprobe kvm_intel"),
        (facts(ABSENT, "svm hypervisor"), "kvm.module", "modprobe kvm_amd"),
        (facts("open: Permission denied"), "kvm.permission", "usermod -aG kvm novacron-vm"),
        (facts("open: Permission denied", group=None), "kvm.owner_only", "chgrp kvm /dev/kvm"),
        (facts("open: Operation not permitted"), "kvm.device_policy", "DeviceAllow=/dev/kvm rw"),
        (facts("create: Device or resource busy"), "kvm.broken", "VirtualBox"),
        (facts(""), "kvm.broken", "dmesg"),
        (facts("microseconds: 40000"), "kvm.slow", "nested"),
    ],
)
def test_a_kvm_that_cannot_be_used(found, code, advice):
    finding = evaluate_kvm_test(found, "auto", "tcg")
    assert (finding.status, finding.code) == ("warning", code)
    assert advice in " ".join([finding.remedy, *finding.commands])


def test_it_is_a_failure_where_the_configuration_demands_kvm():
    assert evaluate_kvm_test(facts(ABSENT), "kvm", "kvm").status == "failed"


def test_a_repaired_kvm_needs_a_restart_of_the_node():
    assert evaluate_kvm_test(facts("microseconds: 40"), "auto", "tcg").code == "kvm.unused"
    assert evaluate_kvm_test(facts("microseconds: 40"), "auto", "kvm").status == "ok"


async def test_the_launcher_runs_the_test(launcher, monkeypatch):
    # A copy, because the checkout may be closed to the user that VMs run as.
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        monkeypatch.setattr(kvm, "PROGRAM", shutil.copy(kvm.PROGRAM, directory))
        finding = await check_kvm(launcher, "auto", "")
    assert (finding.code in ("kvm.absent", "kvm.module")) != os.path.exists("/dev/kvm")
    assert (await check_kvm(launcher, "tcg", "tcg")).code == "kvm.disabled"
