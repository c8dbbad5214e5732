"""A Linux guest under KVM finds the hardware that `vm show` lists, also with Hyper-V's features."""

from __future__ import annotations

import re
import shlex

import pytest

from guest.build import APPEND, build
from tests.guest.hardware_report import SCRIPT, assert_guest_matches
from tests.host import guests
from tests.host.hosts import Site
from tests.host.matrix.emulated_host import EmulatedHost

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture(scope="module")
def host(site: Site) -> EmulatedHost:
    """While QEMU counts instructions, a Linux guest's boot can hang the whole emulated host."""
    template = site.add_host()
    template.install()
    for file, name in zip(build(print), ("kernel", "initrd"), strict=True):
        template.put(file, name)
    template.configure(vm={"accelerator": "kvm"})
    template.shut_down()
    return EmulatedHost(site, template, real_time=True)


@pytest.mark.parametrize(
    "options",
    [
        "--cpu-model auto",
        # Linux prefers KVM's own interface to Hyper-V's, unless that is hidden.
        "--cpu-model x86-64-v2,kvm=off --hyperv on --chipset q35",
    ],
)
def test_a_guest_finds_the_hardware_that_is_shown(host: EmulatedHost, options: str) -> None:
    boot = f"--kernel kernel --initrd initrd --append {shlex.quote(APPEND)}"
    host.novacron(f"vm create asked {boot} --memory 256M {options}")
    try:
        guests.wait_for_agent(host, "asked")
        shown = host.json("vm show asked")
        assert shown["accelerator"] == "kvm"
        # The emulated host lacks Westmere's vme, so its KVM cannot pass that on.
        assert re.fullmatch(r"(the guest runs without vme: [^;]*)?", shown["cpu_warning"])
        assert_guest_matches(shown, guests.in_guest(host, "asked", SCRIPT))
    finally:
        host.novacron("vm delete asked --force")
