"""When the launcher feeds the host's watchdog, and when it withholds that."""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from novacron.orchestration.checks.doctor.host_watchdog import check_host_watchdog, is_applicable
from novacron.pacing import clock
from novacron.vm.qemu import host_watchdog
from novacron.vm.qemu.host_watchdog import HostWatchdog, WatchdogDevice
from novacron.vm.qemu.launcher import Child
from tests.vm.qemu.guarded import Guarded, helpers_of, hung, until_true, wait_ended
from tests.vm.qemu.watchdog_device import Device, open_device
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.slow


@pytest.fixture
def device(launcher_data) -> Iterator[Device]:
    with open_device(launcher_data) as device:
        yield device


@pytest.fixture
def watchdog(device) -> WatchdogDevice:
    return WatchdogDevice(str(device.path), device.launcher)


@pytest.fixture
def guarded(device) -> Guarded:
    guarded = Guarded(device.launcher)
    (guarded.pool / "machines" / "vm").mkdir(parents=True)
    (guarded.pool / "machines" / "vm" / "root.qcow2").touch()
    return guarded


async def arm(device: Device, watchdog: WatchdogDevice, driver: str = "") -> None:
    device.start_launcher(driver)
    assert await watchdog.reconcile() == HostWatchdog(22)


async def assert_withheld(device: Device, times: int = 1) -> None:
    await until(lambda: device.log.read_text().count("will reset this host") == times)
    device.read()
    await trio.sleep(1.5)  # More than the time between two feeds.
    assert device.read() == ""


async def writers(device: Device) -> int:
    return (await device.launcher.device("keep")).writers


async def until_no_writers(device: Device) -> None:
    async def has_none() -> bool:
        return await writers(device) == 0

    await until_true(has_none)


async def kill_from_outside(child: Child) -> None:
    os.kill(child.pid, signal.SIGKILL)
    await wait_ended(child)


@pytest.mark.parametrize(("driver", "seconds"), [("", 22), ("tco", 42), ("fixed", 122)])
async def test_the_promised_time_follows_the_drivers_real_timeout(
    device, watchdog, guarded, driver, seconds
):
    device.start_launcher(driver)
    await guarded.start()
    assert await watchdog.cover("vm") == watchdog.state.seconds == seconds
    assert f"within {seconds} s" in (await check_host_watchdog(watchdog)).summary


async def test_only_a_guarded_process_with_threads_and_a_lease_is_covered(
    device, watchdog, guarded
):
    await arm(device, watchdog)
    await guarded.start("unguarded", guard=None)
    await guarded.start("native", argv=("/bin/sh", "-c", "sleep 1000; :", '{"aio":"native"}'))
    await guarded.freeze(await guarded.start("lapsed"))
    for id in ("unguarded", "native", "lapsed", "unknown"):
        assert await watchdog.cover(id) == 0
    await guarded.freeze(await guarded.start_hanging("never-asked"))
    assert await writers(device) == 0
    assert await device.next_feed() == await device.next_feed() == "V"


async def test_a_lapsed_lease_without_a_hanging_write_resets_nobody(device, watchdog, guarded):
    await arm(device, watchdog)
    await guarded.freeze(await guarded.start(cover=True))
    assert await device.next_feed() == await device.next_feed() == "."
    await device.launcher.kill("vm", signal.SIGKILL)
    await until_no_writers(device)
    assert await device.next_feed() == "V"


async def test_the_feed_is_withheld_while_a_lapsed_process_is_in_a_call(device, watchdog, guarded):
    await arm(device, watchdog)
    child = await guarded.start_hanging(cover=True, deadline=clock.boot() + 1000)
    assert await device.next_feed() == "."
    await guarded.freeze(child)
    device.read()
    await until(lambda: "the lease of VM vm has lapsed" in device.log.read_text())
    # Nothing that the node or an upgrade does feeds it or stops it.
    await device.launcher.upgrade()
    await watchdog.reconcile()
    await WatchdogDevice(None, device.launcher).reconcile()
    await device.launcher._request("retire")
    await device.launcher.kill("vm", signal.SIGKILL)
    assert device.read() == ""
    await assert_withheld(device, 2)

    await device.launcher.set_watchdog(["vm"], clock.boot() + 1000)
    assert await device.next_feed() == "."
    await guarded.freeze(child)
    await assert_withheld(device, 3)
    guarded.end_request(child)
    await until(lambda: device.processes[0].poll() == 0)
    assert device.read().endswith("SV")


async def test_a_crashed_process_is_no_writer_once_its_files_were_read(device, watchdog, guarded):
    await arm(device, watchdog)
    for id in ("vm", "deleted"):
        await kill_from_outside(await guarded.start(id, cover=True))
    await until_no_writers(device)
    await until(lambda: not Path(f"{device.socket}.writers").exists())


async def test_a_missing_pool_passes_no_barrier_and_a_clean_exit_needs_none(
    device, watchdog, guarded
):
    await arm(device, watchdog)
    guarded.pool.rename(away := guarded.pool.with_name("away"))
    await wait_ended(await guarded.start("clean", argv=("/bin/true",), cover=True))
    await guarded.start("killed", cover=True)
    await device.launcher.kill("killed", signal.SIGKILL)
    await until_no_writers(device)
    await kill_from_outside(await guarded.start(cover=True))
    await device.launcher.set_watchdog(["vm"], clock.boot())
    await assert_withheld(device)
    away.rename(guarded.pool)
    await until_no_writers(device)


@pytest.mark.root("mounts a file system that hangs")
async def test_the_feed_is_withheld_until_a_crashed_processs_barrier_passes(
    device, watchdog, guarded
):
    await arm(device, watchdog)
    child, pid = await guarded.start(cover=True), await device.launcher.pid()
    await guarded.freeze(child)
    with hung(guarded.pool / "machines"):
        await kill_from_outside(child)
        await device.launcher.forget("vm")
        await until(lambda: "will reset" in device.log.read_text())
        await device.launcher.upgrade()
        await assert_withheld(device, 2)
        [helper] = helpers_of(pid, "novacron-wait")
        assert os.listdir(f"/proc/{helper}/fd") == ["3"]
    assert await device.next_feed() == "V"


async def test_after_a_crash_of_the_launcher_the_device_is_opened_only_after_the_barriers(
    device, watchdog, guarded
):
    await arm(device, watchdog)
    child = await guarded.start(cover=True)
    guarded.pool.rename(away := guarded.pool.with_name("away"))
    for _ in range(2):
        device.processes[-1].kill()
        device.processes[-1].wait()
        await wait_ended(child)
        assert not device.read().endswith("V")
        device.start_launcher()
        assert "the last writes of its VMs have not ended" in (await watchdog.reconcile()).problem
        assert device.read() == ""
    away.rename(guarded.pool)
    await until_no_writers(device)
    assert await watchdog.reconcile() == HostWatchdog(22)


async def test_the_writers_of_an_earlier_boot_are_ignored(device, watchdog):
    Path(f"{device.socket}.writers").write_text("earlier boot\npool 0 0 2f78\nbarrier vm 1 1 1 1\n")
    await arm(device, watchdog)


async def test_a_device_that_is_turned_off_stays_armed_for_the_vms_that_it_covers(
    device, watchdog, guarded
):
    await arm(device, watchdog)
    await guarded.start(cover=True)
    off = WatchdogDevice(None, device.launcher)
    assert (await off.reconcile()).seconds == 0
    assert is_applicable(off)
    assert "(1 left)" in (await check_host_watchdog(off)).summary
    await guarded.start("later", cover=True)
    assert (await off.cover("vm"), await off.cover("later")) == (22, 0)
    assert await device.next_feed() == "."
    await device.launcher.set_guard("vm", None)
    with trio.fail_after(DEADLINE):
        await off.run()
    assert device.read().endswith("SV")
    assert not is_applicable(off)


@pytest.mark.parametrize("how", ["retire", "terminate", "linger"])
async def test_a_launcher_that_exits_stops_the_device(device, watchdog, guarded, how):
    process = device.start_launcher("", *(["--linger", "2"] if how == "linger" else []))
    await watchdog.reconcile()
    if how == "terminate":
        await guarded.start(cover=True)
        process.terminate()
    elif how == "retire":
        await device.launcher._request("retire")
    await until(lambda: process.poll() == 0)
    assert device.read().endswith("SV")


async def test_a_device_that_cannot_stop_is_fed_until_the_host_shuts_down(device, watchdog):
    await arm(device, watchdog, "nowayout")
    assert "nowayout" in (await WatchdogDevice(None, device.launcher).reconcile()).leftover
    await device.launcher._request("retire")
    await device.next_feed()
    await device.next_feed()
    assert await watchdog.reconcile() == HostWatchdog(22)
    device.processes[0].terminate()
    await until(lambda: device.processes[0].poll() == 0)
    assert device.read().endswith("L")


@pytest.mark.parametrize(
    ("driver", "why"),
    [("no-magic", "after a crash"), ("alarm", "does not reset"), ("unknown", "timeout is unknown")],
)
async def test_a_device_that_is_no_fence_is_refused_and_stopped(device, watchdog, driver, why):
    device.start_launcher(driver)
    finding = await check_host_watchdog(watchdog)
    assert (finding.code, watchdog.state.seconds) == ("host_watchdog.not_armed", 0)
    assert why in finding.summary
    assert device.read() == "VSV"


async def test_a_refused_device_that_cannot_stop_is_still_fed(device, watchdog, guarded):
    device.start_launcher("unknown nowayout")
    await watchdog.reconcile()
    assert "cannot stop it" in (await watchdog.reconcile()).problem
    await guarded.start(cover=True)
    assert await watchdog.cover("vm") == 0
    await device.next_feed()


async def test_no_child_inherits_the_device(device, watchdog, guarded):
    await arm(device, watchdog)
    await device.launcher.upgrade()
    child = await guarded.start(cover=True)
    opened = Path(f"/proc/{child.pid}/fd").iterdir()
    assert str(device.path) not in map(os.path.realpath, opened)


async def test_a_path_that_is_no_watchdog_is_named_and_left_untouched(launcher, tmp_path):
    (file := tmp_path / "file").write_text("kept")
    for path, why in ((file, "not a watchdog"), ("/dev/null", "not a watchdog")):
        assert why in (await WatchdogDevice(str(path), launcher).reconcile()).problem
    assert file.read_text() == "kept"
    missing = await WatchdogDevice(str(tmp_path / "missing"), launcher).reconcile()
    assert "modprobe softdog" in missing.remedy


@pytest.mark.parametrize(
    ("number", "remedy"), [(errno.EBUSY, "RuntimeWatchdogSec"), (errno.EPERM, "udevadm trigger")]
)
def test_a_device_that_is_taken_or_forbidden_has_its_remedy(number, remedy):
    assert remedy in host_watchdog._open_error("device", OSError(number, "no")).remedy
