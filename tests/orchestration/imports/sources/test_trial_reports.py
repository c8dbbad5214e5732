"""What a trial's report says, with and without a guest agent."""

import pytest

from novacron.cli.output.tables import pairs
from novacron.cli.vm.trial_report import trial_fields
from novacron.orchestration.imports.sources.trial_reports import MAX_ADDRESSES, updated
from novacron.orchestration.vms.trial_views import trial_view
from novacron.vm.errors import VmConflictError
from novacron.vm.networks.isolation import check_stays_isolated
from novacron.vm.networks.sent_frames import Claims
from novacron.vm.qemu.guest_agent import Interface
from novacron.vm.spec import Nic, Vm, VmImport
from novacron.vm.trial_report import TrialReport

MAC = "52:54:00:ab:00:01"
NIC = Nic(mac=MAC.upper(), isolated=True, host_loopback=False)
SILENT = Claims((), False)


def trial(report=None):
    origin = VmImport(source="old", vm_id="1", vm_name="shop", trial=True, report=report)
    return Vm(id="a" * 32, name="shop-trial", memory_bytes=2**27, nics=(NIC,), importing=origin)


def shown(claims, interfaces, is_settled=True):
    report = updated(TrialReport(is_settled=is_settled), {MAC: claims}, interfaces)
    return pairs(trial_fields({"live_import": {"trial_network": trial_view(trial(report))}}))


def interface(name, *addresses, sent=1, mac=MAC):
    return Interface(name, addresses, 0, sent, is_counted=True, mac=mac)


@pytest.mark.parametrize(
    ("claims", "interfaces", "text", "warning"),
    [
        (Claims(("192.0.2.10",), False), None, "name unknown, 192.0.2.10 (seen in its frames)", ""),
        (Claims((), True), None, "asks by DHCP", ""),
        (SILENT, None, "no guest agent has answered", "it has none, or has not used it yet"),
        (None, None, "name unknown, no address seen", "probably stayed down"),
        (SILENT, [interface("ens3", sent=0)], "ens3, no address", "it has stayed down"),
        (SILENT, [interface("ens3")], "ens3, no address", "it is up, but has no address"),
        (None, [], "name unknown", "lacks the driver"),
        (None, [interface("ens3"), interface("ens3.10", "192.0.2.10")], "ens3, 192.0.2.10", ""),
        (Claims((), True), [interface("br0", "192.0.2.10", mac="x")], "br0, 192.0.2.10", ""),
    ],
)
def test_the_report_says_what_is_known_and_warns_once_settled(claims, interfaces, text, warning):
    report = shown(claims, interfaces)
    assert text in report
    assert warning in report
    assert ("warning" in report) == bool(warning)
    assert "warning" not in shown(claims, interfaces, is_settled=False)


def test_a_guests_names_and_addresses_are_printable_and_bounded():
    many = [f"10.0.0.{number}" for number in range(60)]
    interfaces = [interface("a\x1b[2J\nb" + "c" * 200, *many)]
    seen = updated(TrialReport(), {MAC: Claims(tuple(many), False)}, interfaces).nics[MAC]
    assert (seen.guest_name[:8], len(seen.guest_name)) == ("a?[2J bc", 64)
    assert len(seen.claimed) == len(seen.reported) == MAX_ADDRESSES


@pytest.mark.parametrize(
    "change",
    [
        {"nics": (NIC, Nic(mac="52:54:00:ab:00:02", slot=4))},
        {"nics": (NIC.model_copy(update={"isolated": False}),)},
        {"pci_devices": ("nic",)},
    ],
)
def test_no_change_gives_a_trial_a_way_out(change):
    check_stays_isolated(trial(), trial().model_copy(update={"nics": (), "cpus": 2}), "edit it")
    with pytest.raises(VmConflictError, match="stays isolated"):
        check_stays_isolated(trial(), trial().model_copy(update=change), "edit it")
