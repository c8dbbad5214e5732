"""A pool promises fail-over only while its array can lock a host out."""

import pytest
import trio

from novacron.orchestration.storage.lvm import fencing, metrics
from novacron.orchestration.storage.lvm.records import LVM_POOLS, LvmPool
from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage.writers import FormerHosts
from tests.orchestration.qemu_host import until
from tests.orchestration.storage.lvm.nodes import add_pool, san_cluster
from tests.orchestration.storage.lvm.test_fence_stories import BOTH, NEITHER, run, story
from tests.orchestration.storage.lvm.test_fencing import is_proved, protected_vm
from tests.orchestration.storage.lvm.test_pools import findings
from tests.vm.storage.lvm.service.scsi_array import Target, target_of

FORGOTTEN = {"holder": "", "kind": 0}
OTHER_LUN = "60014050000000000000000000000002"


@pytest.mark.parametrize(
    ("fault", "why"),
    [
        ({"has_reservations": False}, "has no SCSI-3 persistent reservations; enable"),
        ({"lacking": ["bp1"]}, "reservations on path bp1; enable"),
        ({"wwid": OTHER_LUN}, "not the one whose reservations were tested"),
        ({"kind": 7}, "another program has reserved"),
        ({"can_reserve": False, **FORGOTTEN}, "not reserved .cannot reserve the device"),
        ({"max_keys": 0, "keys": {}, **FORGOTTEN}, "not reserved .cannot register this host"),
    ],
)
def test_fail_over_is_refused_while_the_reservations_are_gone_and_returns_with_them(fault, why):
    async def lose_and_regain(world, a, b, c):
        target = world.target
        before = {name: getattr(target, name) for name in fault}
        vars(target).update(fault)
        await trio.sleep(5)
        with pytest.raises(VmUnavailableError, match=why):
            b.group.former_writers.check(is_off=False)
        vars(target).update(before)
        await trio.sleep(30)
        a.is_cut_off = True
        await b.take_over("vm0")
        assert target.may_write("a") == NEITHER

    assert run(lose_and_regain, vms=1).violations == []


@story()
async def test_a_host_that_loses_its_paths_keeps_what_it_knew_of_the_reservations(world, a, b, c):
    world.target.down += world.target.paths_of("a")
    await trio.sleep(5)
    world.target.has_reservations = False
    await trio.sleep(5)
    world.target.down += world.target.paths_of("b")
    await trio.sleep(5)
    assert [bool(host.group.own.no_lock_out) for host in (a, b)] == [False, True]


@story()
async def test_a_lock_out_asks_the_array_itself_which_lun_it_is(world, a, b, c):
    b.kill()
    world.target.wwid = OTHER_LUN
    with pytest.raises(VmUnavailableError, match="not the one whose reservations were tested"):
        await b.group.lock_outs.lock_out("a")
    assert world.target.may_write("a") == BOTH


@story(vms=1)
async def test_the_mark_of_a_failed_lock_out_does_not_pass_for_an_operators_word(world, a, b, c):
    async def recover():
        former = FormerHosts("c", "stay", owner="a", is_off=True)
        async with b.group.former_writers.as_only_writer("vm0", 2, former, lambda: None):
            pass

    a.is_cut_off = True
    b.kill()
    world.target.has_reservations = False
    with pytest.raises(VmUnavailableError, match="no SCSI-3"):
        await b.group.lock_outs.lock_out("a")
    b.boot(is_busy=False)
    world.removed.append("a")
    await trio.sleep(5)
    assert not b.group.left
    with pytest.raises(VmUnavailableError, match="cannot lock a out"):
        await recover()
    await b.group.turns.confirm_off("a")
    await recover()
    await trio.sleep(5)
    assert b.group.left == {"a"}


@pytest.mark.slow
async def test_the_vm_the_doctor_and_the_metric_follow_the_array(
    new_data_directory, tmp_path, monkeypatch
):
    monkeypatch.setattr(fencing, "POLL_SECONDS", 1.0)
    monkeypatch.setattr(metrics, "POLL_INTERVAL_SECONDS", 1.0)

    def change_array(**fields):
        with target_of(cluster.san.directory) as target:
            vars(target).update(fields)

    async def is_reported(why, remedy):
        await until(lambda: why in b.parts.fence.exposed(db), "the VM's exposure")
        assert remedy in b.parts.fence.exposed(db)
        # Until the host has its forgotten key again, the doctor rightly reports that instead.
        await until(lambda: not b.parts.lvm.fencing.own("san").why_not_writable, "its registration")
        found = (await findings(b.parts))["reservations san"]
        assert (found.code, why in found.summary) == ("lvm.reservations_lost", True)
        assert remedy in found.remedy
        await until(lambda: metrics._UNPROTECTED.values["san",] == 1, "the metric")

    async def is_protected():
        await until(lambda: not b.parts.fence.exposed(db), "the VM's fail-over")
        await until(lambda: metrics._UNPROTECTED.values["san",] == 0, "the metric")

    async with san_cluster("ab", new_data_directory, tmp_path, failover=True) as cluster:
        a, b = cluster.members
        await is_proved(a, b)
        db = await protected_vm(b)
        change_array(has_reservations=False, keys={}, **FORGOTTEN)
        await is_reported("no SCSI-3 persistent reservations", "enable reservations")
        change_array(has_reservations=True)
        await is_protected()

        # As an earlier release has stored it.
        saved = b.parts.lvm.saved.settings
        untied = LvmPool(settings=saved["san"].model_copy(update={"proved_wwid": ""}))
        records = await b.parts.lvm.fencing._context.cluster.start()
        await records.update(LVM_POOLS, "san", lambda _: untied)
        await until(lambda: records.view(LVM_POOLS)["san"].settings.proved_wwid, "the tie")
        await until(lambda: saved["san"].proved_wwid == f"naa.{Target.wwid}", "its adoption")

        change_array(wwid=OTHER_LUN)
        await is_reported("not the one whose reservations were tested", "novacron pool add")
        assert (await add_pool(a.parts, a.lvm_host))["failover"]
        await is_protected()
