"""The service's SCSI commands against the kernel's target, from two hosts with two paths each."""

from pathlib import Path

import pytest

from novacron.orchestration.storage.lvm.fence_core import notice_of
from novacron.orchestration.storage.lvm.path_watch import PathWatch
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.lvm.service.devices import Device
from novacron.vm.storage.lvm.service.messages import LockedOutError
from novacron.vm.storage.lvm.service.paths import Paths
from novacron.vm.storage.lvm.service.reservations import (
    preempt,
    register,
    replace_key,
    survey,
    try_write,
)
from tests.lab.guest.iscsi import PATHS, open_san

TAG_A, TAG_B = 0x4E00000000A0, 0x4E00000000B0
A, NEW_A, PROBE, B = TAG_A << 16 | 2, TAG_A << 16 | 4, TAG_A << 16 | 7, TAG_B << 16 | 2
OFFSET = 2**20


@pytest.fixture(scope="module")
def array():
    with open_san() as san:
        yield san


@pytest.fixture
def san(array):
    """Both hosts are registered, and the first holds the reservation."""
    register(paths(array.a), A, [])
    register(paths(array.b), B, [])
    preempt(paths(array.a), A, [])
    yield array
    array.reset()


def paths(host):
    return Paths().of(Device(Path("/sys/class/block", host.device.resolve().name)))


def writes(host):
    return [host.write(OFFSET, host.name.encode(), path) for path in PATHS]


def test_a_preempted_host_writes_on_no_path_until_it_registers_again(san):
    view = survey(paths(san.a), TAG_A)
    assert [path.key for path in view.paths] == [A, A]
    assert (sorted(view.keys), view.reservation_type) == ([A, A, B, B], 5)
    assert view.is_persistent
    preempt(paths(san.b), B, [A])
    assert [path.key for path in survey(paths(san.a), TAG_A).paths] == [0, 0]
    assert (writes(san.b), writes(san.a)) == ([True, True], [False, False])
    assert not san.a.write(OFFSET, b"a")
    assert san.read(OFFSET, 1) == b"b"
    with pytest.raises(LockedOutError):
        preempt(paths(san.a), A, [B])
    register(paths(san.a), NEW_A, [])
    assert writes(san.a) == [True, True]
    assert san.keys() == [NEW_A, NEW_A, B, B]


def test_each_path_can_be_preempted_through_the_other_and_the_test_write_changes_nothing(san):
    assert san.a.write(0, b"label")
    for path in paths(san.a):
        register([path], PROBE, [A])
        preempt(paths(san.a), A, [PROBE])
        assert try_write(path) == "refused"
        register(paths(san.a), A, [PROBE])
        assert try_write(path) == "written"
    assert (san.read(0, 5), san.keys()) == (b"label", [A, A, B, B])
    with pytest.raises(VmUnavailableError, match="has another key"):
        register(paths(san.a), B, [])


def test_a_failed_path_keeps_its_key_and_a_new_session_needs_one(san):
    san.a.cut(0)
    assert [path.key for path in survey(paths(san.a), TAG_A).working_paths] == [A]
    san.a.mend(0)
    assert writes(san.a) == [True, True]
    san.a.log_out(1)
    san.a.log_in(1)
    keys = sorted(path.key for path in survey(paths(san.a), TAG_A).paths)
    # This target accepts the new session's writes for as long as the former one has its key.
    assert keys == [0, A]
    register(paths(san.a), A, [])
    assert writes(san.a) == [True, True]
    preempt(paths(san.b), B, [A])
    assert (san.keys(), writes(san.a)) == ([B, B], [False, False])


def test_each_path_names_the_lun_as_the_kernel_does(san):
    wwid = Device(paths(san.a)[0].sysfs).wwid
    assert survey(paths(san.a), 0).wwids == survey(paths(san.b), 0).wwids == {wwid}


def test_a_notice_outlasts_a_preemption_and_cannot_follow_one(san):
    notice, watch = notice_of(TAG_A), PathWatch()
    multipath = san.a.device.resolve().name
    watch.has_changed(multipath)
    sessions = {path.session() for path in paths(san.a)}
    san.a.log_out(1)
    san.a.log_in(1)
    assert watch.has_changed(multipath)
    new, anchor = sorted(paths(san.a), key=lambda path: path.session() in sessions)
    assert (new.session() in sessions, anchor.session() in sessions) == (False, True)

    assert replace_key(anchor, A, notice)
    preempt(paths(san.b), B, [A])
    assert san.keys() == [notice, B, B]
    register([new], A, [])
    assert replace_key(anchor, notice, A)
    assert writes(san.a) == [True, True]

    preempt(paths(san.b), B, [A])
    assert not any(replace_key(path, A, notice) for path in paths(san.a))
    assert (san.keys(), writes(san.a)) == ([B, B], [False, False])
