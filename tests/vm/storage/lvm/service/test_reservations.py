"""The service's SCSI commands, against a stand-in for the array."""

import re

import pytest
from hypothesis import given, strategies

from novacron.vm.errors import VmInvalidError, VmUnavailableError
from novacron.vm.storage.lvm.service import reservations
from novacron.vm.storage.lvm.service.messages import LockedOutError
from novacron.vm.storage.lvm.service.paths import KernelPath, parse_sense
from novacron.vm.storage.lvm.service.reservation_commands import parse_wwid
from novacron.vm.storage.lvm.service.reservation_messages import ArrayClient
from novacron.vm.storage.lvm.service.reservations import preempt, register, survey, try_write
from tests.vm.storage.lvm.service.scsi_array import Target, paths_to

A, B = 0xA0002, 0xB0002


def two_hosts(**settings):
    target = Target(**settings)
    a, b = paths_to(target, "a"), paths_to(target, "b")
    register(a, A, [])
    register(b, B, [])
    preempt(a, A, [])
    return target, a, b


@pytest.mark.parametrize("is_capable", [True, False])
def test_a_preempted_host_writes_on_no_path_and_preempts_nobody(is_capable):
    _, a, b = two_hosts(can_abort=is_capable, can_persist=is_capable)
    preempt(b, B, [A])
    assert [try_write(path) for path in (*a, *b)] == ["refused"] * 2 + ["written"] * 2
    with pytest.raises(LockedOutError):
        preempt(a, A, [B])
    view = survey(a, 0xA)
    assert (view.keys, view.reservation_type, view.is_persistent) == ((B, B), 5, is_capable)


def test_a_survey_finds_a_new_session_and_a_failed_path_and_registers_neither():
    target, a, _ = two_hosts(paths_per_host=3)
    target.log_in_again("ap1")
    target.down.append("ap2")
    found = [(path.key, bool(path.fault)) for path in survey(a, 0xA).paths]
    assert found == [(A, False), (0, False), (0, True)]
    assert not target.accepts_write("ap1")


def test_a_path_without_the_lun_has_failed_and_says_nothing_about_the_array():
    target, a, _ = two_hosts()
    target.unmapped.append("ap1")
    view = survey(a, 0xA)
    assert (view.no_reservations, sorted(view.keys)) == ("", [A, A, B, B])
    assert "does not offer the LUN" in view.paths[1].fault


def test_an_array_that_is_full_of_ended_sessions_takes_the_host_after_their_removal():
    target, a, b = two_hosts(max_keys=4)
    target.log_in_again("ap1")
    with pytest.raises(VmUnavailableError, match="no room for another registration"):
        register(a, A, [])
    preempt(b, B, [A])
    register(a, A, [])
    assert target.may_write("a") == [True, True]


def test_a_host_with_anothers_initiator_name_does_not_take_its_registration():
    target, a, _ = two_hosts()
    with pytest.raises(VmUnavailableError, match="same initiator name"):
        register(a, 0xC0002, [])
    assert sorted(target.keys.values()) == [A, A, B, B]


def test_a_long_list_of_keys_is_read_whole_or_proves_nothing():
    target, a, _ = two_hosts()
    target.keys |= {f"ended{number}": B for number in range(1020)}
    view = survey(a, 0)
    assert (view.working_paths, view.no_reservations) == ([], "")
    target.max_reply_bytes = 0xFFFF
    assert len(survey(a, 0).keys) == 1024


@pytest.mark.parametrize("lacking", ["ap0", "ap1"])
def test_a_single_path_without_reservations_has_failed(lacking):
    target, a, _ = two_hosts()
    target.lacking.append(lacking)
    view = survey(a, 0xA)
    assert (view.no_reservations, len(view.keys)) == ("", 4)
    assert [path.name for path in view.paths if path.fault] == [lacking]


def test_each_command_outlasts_a_transition_of_all_paths(monkeypatch):
    monkeypatch.setattr(reservations, "TRANSITION_POLL_SECONDS", 0)
    target, a, b = two_hosts()

    def in_transition(paths):
        target.transitions = {path.name: 20 for path in paths}
        return paths

    preempt(in_transition(b), B, [A])
    assert try_write(in_transition(a)[0]) == "refused"
    register(in_transition(a), A, [])
    assert [path.key for path in survey(in_transition(a), 0xA).paths] == [A, A]
    monkeypatch.setattr(reservations, "TRANSITION_SECONDS", -1)
    with pytest.raises(VmUnavailableError, match="have been in transition"):
        survey(in_transition(a), 0)


def test_the_wwid_is_the_best_name_of_the_lun_and_none_of_a_port():
    def page(*designators):
        body = b"".join(bytes([1, kind, 0, len(name)]) + name for kind, name in designators)
        return bytes([0, 0x83, 0, len(body)]) + body

    vendor, short, long, port = (
        (1, b"LIO"),
        (3, b"\x50" * 8),
        (3, b"\x60" * 16),
        (0x13, b"\x61" * 16),
    )
    assert parse_wwid(page(vendor, port, short, long)) == "naa." + "60" * 16
    assert parse_wwid(page(port, vendor)) == "t10.4c494f"
    assert parse_wwid(page(port)) == parse_wwid(page(long)[:-1]) == ""


@given(strategies.binary())
def test_any_page_of_designators_is_read(page):
    assert re.fullmatch(r"(\w+\.[0-9a-f]+)?", parse_wwid(page))


def test_both_formats_of_sense_data_are_read():
    assert parse_sense(bytes.fromhex("700006000000000a000000002a05")) == (6, 0x2A05)
    assert parse_sense(bytes.fromhex("72052400")) == (5, 0x2400)
    assert parse_sense(b"") == (0, 0)


def test_a_path_has_the_state_that_the_kernel_gives_it(tmp_path):
    path = KernelPath("sda", tmp_path / "none", tmp_path / "sda")
    assert path.fault() == "it has vanished"
    (path.sysfs / "device" / "scsi_device").mkdir(parents=True)
    for state, fault in (("running", ""), ("blocked", "its state is blocked")):
        (path.sysfs / "device" / "state").write_text(state + "\n")
        assert (path.is_scsi(), path.fault()) == (True, fault)


@pytest.mark.slow
async def test_the_service_sends_no_command_to_a_device_that_is_no_scsi_disk(lvm_host, lvm_group):
    array = ArrayClient(lvm_host.client(), lvm_group)
    view = await array.survey(0xA)
    assert (len(view.working_paths), bool(view.no_reservations)) == (1, True)
    assert not any(await array.unfinished())
    with pytest.raises(VmUnavailableError, match="no SCSI path"):
        await array.register(A, [])
    with pytest.raises(VmInvalidError):
        await array.register(2**64, [])
    with pytest.raises(VmInvalidError):
        await array.preempt(A, [0])
    with pytest.raises(VmInvalidError):
        await array.replace_key(0, A, view.paths[0].name)
