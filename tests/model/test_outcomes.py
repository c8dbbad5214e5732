"""The model's verdicts on queues that chance makes rarely: it accepts what is right, and no loss."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace

import pytest

from novacron.units import MIB
from tests.model.counts import Counts
from tests.model.disk_bytes import Content
from tests.model.model import Disk, Model, State, Vm, differences
from tests.model.operations.copies import Clone
from tests.model.operations.disks import MoveDisk, RemoveDisk, Resize
from tests.model.operations.snapshots import Restore
from tests.model.operations.vms import Delete, Migrate
from tests.model.outcomes import Outcome, possible_copies, possible_states

ROOT = Disk("local", Content(MIB, ((0, 1),)))
DATA = Disk("small", Content(MIB, ((0, 2),)))
REMOVED = Outcome(RemoveDisk("a", "vm", "data"), "done")


def with_data_disk() -> Model:
    return Model({"vm": Vm("a", "local", State({"root": ROOT, "data": DATA}))})


def deleted_with(*disks: Disk) -> Model:
    trash = {f"entry{number}": State({"data": disk}) for number, disk in enumerate(disks)}
    return Model(deleted={"vm": Vm("a", "local", State({}), trash=trash)} if disks else {})


def test_a_disk_removed_just_before_the_vm_is_deleted_has_to_be_in_the_trash() -> None:
    queue = [REMOVED, Outcome(Delete("a", "vm", True), "done")]
    [expected] = possible_states(with_data_disk(), queue, "")
    assert not differences(expected, deleted_with(DATA))
    assert differences(expected, deleted_with())
    assert differences(expected, deleted_with(replace(DATA, content=ROOT.content)))
    assert differences(expected, deleted_with(DATA, ROOT))


def test_a_cancelled_deletion_may_leave_the_vm_stopped_but_whole() -> None:
    running = with_data_disk()
    running.vms["vm"].boot()
    possible = possible_states(running, [Outcome(Delete("a", "vm", True), "cancelled")], "cancel")
    assert with_data_disk() in possible
    assert all(len(one.vms["vm"].state.disks) == 2 for one in possible if one.vms)


def test_the_trash_of_a_deleted_vm_has_to_keep_its_bytes() -> None:
    assert not differences(deleted_with(DATA), deleted_with(DATA))
    assert differences(deleted_with(DATA), deleted_with())
    assert differences(deleted_with(DATA), deleted_with(replace(DATA, content=Content(MIB))))


def test_a_disk_that_has_just_gone_to_the_trash_still_needs_its_pool() -> None:
    model = with_data_disk()
    queue = [REMOVED, Outcome(Migrate("a", "vm", "b"), "failed")]
    with pytest.raises(AssertionError, match="has to succeed"):
        possible_states(model, queue, "")
    model.full.add("b")
    assert possible_states(model, queue, "")


def test_a_task_may_miss_its_disk_only_behind_one_that_can_replace_it() -> None:
    model = with_data_disk()
    model.vms["vm"].snapshots["s"] = deepcopy(model.vms["vm"].state)
    restored = Outcome(Restore("a", "vm", "s"), "done")

    def missed(disk: str) -> Outcome:
        return Outcome(Resize("a", "vm", disk, 2, False), "failed", code="vm.not_found")

    [after] = possible_states(model, [restored, missed("data")], "")
    assert after.vms["vm"].state.disks["data"] == DATA
    for queue in ([missed("data")], [restored, missed("root")]):
        with pytest.raises(AssertionError, match="has to succeed"):
            possible_states(model, queue, "")


def test_a_copy_of_a_writing_guest_has_to_hold_one_moment_of_all_disks() -> None:
    root, data = ROOT.written(1, 3), DATA.written(1, 4)
    moments = [{"root": a, "data": b} for a, b in ((ROOT, DATA), (root, DATA), (root, data))]
    written = Model({"vm": Vm("a", "local", State(moments[-1]))})
    cloned = Outcome(Clone("a", "vm", "copy", None, False), "done")
    possible = possible_copies(written, cloned, moments)
    assert [one.vms["copy"].state.disks for one in possible] == moments
    assert all(one.vms["vm"] == written.vms["vm"] for one in possible)


def test_an_operation_counts_as_large_only_if_it_succeeded_on_a_large_disk() -> None:
    model, counts = with_data_disk(), Counts(large_bytes=2 * MIB)
    model.vms["vm"].state.disks["data"] = Disk("local", Content(2 * MIB))
    model.vms["vm"].boot()
    for disk, state in ("root", "done"), ("data", "failed"), ("data", "done"):
        counts.add([Outcome(Resize("a", "vm", disk, 1, True), state)], model, model, wrote=False)
    rows = [row.split() for row in str(counts).splitlines()]
    assert ["Resize", "2", "1", "1", "0"] in rows
    assert ["Migrate", "0", "0", "0", "0"] in rows


def test_a_move_may_refuse_to_switch_only_after_a_write_in_its_pause() -> None:
    refusal = Outcome(MoveDisk("a", "vm", "data", "local"), "failed", "the guest was resumed")
    with pytest.raises(AssertionError, match="has to succeed"):
        possible_states(with_data_disk(), [refusal], "")
    excused = replace(refusal, met_write_in_pause=True)
    assert possible_states(with_data_disk(), [excused], "") == [with_data_disk()]
