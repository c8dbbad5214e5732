"""The launcher and its client, with real processes."""

from __future__ import annotations

import os
import shutil
import signal
import uuid
from pathlib import Path

import pytest
import trio

from novacron.config.vm import VmSettings
from novacron.data_directory import DataDirectory
from novacron.pacing import clock
from novacron.vm.errors import (
    VmConflictError,
    VmInvalidError,
    VmNotFoundError,
    VmUnavailableError,
)
from novacron.vm.qemu import local_processes
from novacron.vm.qemu.launcher import MAX_LOG_BYTES, PROGRAM, Child, Launch, Launcher
from novacron.vm.qemu.processes import Process
from tests.waiting import DEADLINE

MIB = 1024**2


@pytest.fixture
def place(launcher_data: DataDirectory) -> Path:
    """Where a machine runs."""
    path = launcher_data.root / "vm" / "run" / "machine"
    path.mkdir(parents=True)
    return path


def shell(place: Path, script: str, id: str = "machine", **more: object) -> Launch:
    log = str(place / "log")
    return Launch(id=id, argv=("/bin/sh", "-c", script), directory=str(place), log=log, **more)


async def launcher_pid(launcher: Launcher) -> int:
    answer, _ = await launcher._request("hello")
    return int(answer[1])


async def test_a_process_has_its_memory_its_log_and_nothing_else(
    launcher: Launcher, place: Path
) -> None:
    child = await launcher.start(
        shell(place, "ls -1 /proc/$$/fd; umask; env; readlink /proc/$$/fd/3", memory_bytes=MIB)
    )
    await local_processes.wait_for_exit(child.pid, child.started)
    said = (place / "log").read_text().splitlines()
    assert said[:5] == ["0", "1", "2", "3", "0007"]
    assert sorted(line.partition("=")[0] for line in said[5:-1]) == ["LANG", "PATH", "PWD"]
    assert said[-1] == "/memfd:guest-machine (deleted)"


async def test_the_memory_of_a_large_guest_is_freed_after_its_end(
    launcher: Launcher, place: Path
) -> None:
    script = f"head -c {100 * MIB} /dev/zero >&3"
    child = await launcher.start(shell(place, script, memory_bytes=100 * MIB))
    await local_processes.wait_for_exit(child.pid, child.started)
    process = Path(f"/proc/{await launcher_pid(launcher)}")

    def holds_memory() -> bool:
        return any("memfd:guest" in os.path.realpath(one) for one in (process / "fd").iterdir())

    with trio.fail_after(DEADLINE):
        while holds_memory() or len(os.listdir(process / "task")) > 1:
            await trio.sleep(0.02)
    assert [one.status for one in await launcher.children()] == ["exit 0"]


async def test_a_descriptor_that_is_passed_is_the_fourth(launcher: Launcher, place: Path) -> None:
    ours, its = os.pipe()
    try:
        child = await launcher.start(shell(place, "echo hello >&4", descriptors=(its,)))
        await local_processes.wait_for_exit(child.pid, child.started)
        assert os.read(ours, 100) == b"hello\n"
    finally:
        os.close(ours)
        os.close(its)


async def test_it_tells_how_a_process_ended_until_that_is_forgotten(
    launcher: Launcher, place: Path
) -> None:
    for script, status in (("exit 3", "exit 3"), ("kill -9 $$", "signal 9")):
        child = await launcher.start(shell(place, script))
        await local_processes.wait_for_exit(child.pid, child.started)
        [found] = await launcher.children()
        assert (found.pid, found.ended, found.status) == (child.pid, True, status)
    await launcher.forget("machine")
    assert await launcher.children() == []
    with pytest.raises(VmNotFoundError):
        await launcher.forget("machine")


async def test_more_processes_than_fit_an_answer_are_all_listed(
    launcher: Launcher, place: Path
) -> None:
    names = [f"machine-{number}" for number in range(600)]
    for name in names:
        await launcher.start(Launch(id=name, argv=("/bin/true",), directory=str(place)))
    assert [child.id for child in await launcher.children()] == names


async def test_the_guests_memory_is_shared_with_whoever_asks_for_it(
    launcher: Launcher, place: Path
) -> None:
    await launcher.start(
        shell(place, "printf hello 1<>/proc/self/fd/3; sleep 1000", memory_bytes=MIB)
    )
    memory = await launcher.open_memory("machine")
    try:
        assert os.fstat(memory).st_size == MIB
        with trio.fail_after(DEADLINE):
            while os.pread(memory, 5, 0) != b"hello":
                await trio.sleep(0.01)
    finally:
        os.close(memory)


async def test_one_that_runs_is_neither_started_again_nor_forgotten(
    launcher: Launcher, place: Path
) -> None:
    child = await launcher.start(shell(place, "sleep 1000"))
    with pytest.raises(VmConflictError, match=f"pid {child.pid}"):
        await launcher.start(shell(place, "sleep 1000"))
    with pytest.raises(VmConflictError):
        await launcher.forget("machine")


async def test_what_cannot_be_started_is_said(launcher: Launcher, place: Path) -> None:
    with pytest.raises(VmUnavailableError, match="run /no/qemu: No such file"):
        await launcher.start(Launch(id="machine", argv=("/no/qemu",), directory=str(place)))
    with pytest.raises(VmUnavailableError, match="enter /no/place: No such file"):
        await launcher.start(Launch(id="machine", argv=("/bin/true",), directory="/no/place"))
    with pytest.raises(VmInvalidError, match="dashes"):
        await launcher.start(Launch(id="../x", argv=("/bin/true",), directory=str(place)))
    with pytest.raises(VmInvalidError, match="Shorten"):
        await launcher.start(Launch(id="x", argv=("/bin/true", "x" * 200_000), directory="/"))
    assert await launcher.children() == []


async def test_another_node_finds_what_one_before_it_started(
    launcher: Launcher, place: Path, launcher_data: DataDirectory
) -> None:
    child = await launcher.start(shell(place, "sleep 1000", memory_bytes=MIB))
    after = Launcher(VmSettings(), launcher_data, local_processes)
    assert await after.children() == [child]
    os.close(await after.open_memory("machine"))


async def test_nodes_that_start_at_once_share_one_launcher(launcher_data: DataDirectory) -> None:
    pids: set[int] = set()

    async def start() -> None:
        launcher = Launcher(VmSettings(), launcher_data, local_processes)
        await launcher.ensure()
        pids.add(await launcher_pid(launcher))

    async with trio.open_nursery() as nursery:
        for _ in range(8):
            nursery.start_soon(start)
    assert len(pids) == 1


async def test_a_second_launcher_leaves_the_socket_to_the_first(
    launcher: Launcher, launcher_data: DataDirectory
) -> None:
    await launcher.ensure()
    pid = await launcher_pid(launcher)
    second = await trio.run_process(
        [str(PROGRAM), "serve", "launcher.sock"],
        cwd=launcher_data.root / "vm",
        check=False,
        capture_stderr=True,
    )
    assert second.returncode == 3
    assert b"cannot listen on launcher.sock" in second.stderr
    assert await launcher_pid(launcher) == pid


async def test_an_upgrade_keeps_processes_memory_and_their_ends(
    launcher: Launcher, place: Path
) -> None:
    ended = await launcher.start(shell(place, "exit 5", id="ended"))
    await local_processes.wait_for_exit(ended.pid, ended.started)
    child = await launcher.start(shell(place, "sleep 1000", memory_bytes=MIB))
    pid, before = await launcher_pid(launcher), await launcher.children()
    memory = await launcher.open_memory("machine")
    os.pwrite(memory, b"kept", 0)
    os.close(memory)
    for _ in range(3):
        await launcher.upgrade()
    assert await launcher_pid(launcher) == pid
    assert await launcher.children() == before
    memory = await launcher.open_memory("machine")
    assert os.pread(memory, 4, 0) == b"kept"
    os.close(memory)
    os.kill(child.pid, signal.SIGKILL)
    await local_processes.wait_for_exit(child.pid, child.started)
    assert (await launcher.children())[1].status == "signal 9"


async def test_an_upgrade_to_what_cannot_run_changes_nothing(
    launcher: Launcher, place: Path
) -> None:
    child = await launcher.start(shell(place, "sleep 1000"))
    with pytest.raises(VmUnavailableError, match="/no/launcher"):
        await launcher._request("upgrade", "/no/launcher")
    assert await launcher.children() == [child]


async def test_processes_outlive_a_launcher_that_is_killed(launcher: Launcher, place: Path) -> None:
    id = str(uuid.uuid4())
    child = await launcher.start(
        Launch(
            id=id,
            argv=("qemu-system-x86_64", "-uuid", id, "-M", "none", "-display", "none"),
            directory=str(place),
        )
    )
    pid = await launcher_pid(launcher)
    started = local_processes.start_time(pid)
    assert started is not None
    os.kill(pid, signal.SIGKILL)
    await local_processes.wait_for_exit(pid, started)
    await launcher.ensure()
    assert await launcher_pid(launcher) != pid
    assert await launcher.children() == []
    found = Process(id, child.pid, child.started)
    assert found in await local_processes.list_running()
    os.kill(child.pid, signal.SIGKILL)
    await local_processes.wait_for_exit(child.pid, child.started)
    assert not local_processes.is_running(child.pid, child.started)
    assert found not in await local_processes.list_running()


async def test_a_launcher_of_a_service_manager_that_is_missing_is_named(
    launcher_data: DataDirectory, tmp_path: Path
) -> None:
    settings = VmSettings(launcher=str(tmp_path / "nowhere" / "socket"))
    with pytest.raises(VmUnavailableError) as caught:
        await Launcher(settings, launcher_data, local_processes).ensure()
    assert "systemctl enable --now novacron-launcher.service" in str(caught.value)
    assert caught.value.key == "vm.launcher"


async def test_an_older_launcher_becomes_the_program_of_the_node_that_finds_it(
    launcher: Launcher, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = Path(shutil.copy(PROGRAM, place))
    monkeypatch.setattr("novacron.vm.qemu.launcher.PROGRAM", older)
    child = await launcher.start(shell(place, "sleep 1000"))
    pid = await launcher_pid(launcher)
    assert os.readlink(f"/proc/{pid}/exe") == str(older)
    monkeypatch.undo()

    async def newer(*_: str) -> str:
        return "1000000"

    monkeypatch.setattr(launcher, "_run", newer)
    await launcher.ensure()
    assert await launcher_pid(launcher) == pid
    assert os.readlink(f"/proc/{pid}/exe") == str(PROGRAM)
    assert await launcher.children() == [child]


async def test_a_log_that_grew_long_is_put_aside(launcher: Launcher, place: Path) -> None:
    (place / "log").write_bytes(b"x" * (MAX_LOG_BYTES + 1))
    child = await launcher.start(shell(place, "echo short"))
    await local_processes.wait_for_exit(child.pid, child.started)
    assert (place / "log").read_text() == "short\n"
    assert (place / "log.1").stat().st_size == MAX_LOG_BYTES + 1


# --- The watchdog ------------------------------------------------------------------------------------


def _state(child: Child) -> str:
    """As the kernel says: T for a process that was stopped."""
    text = Path(f"/proc/{child.pid}/stat").read_text()
    return text[text.rindex(")") + 2]


async def _until_state(child: Child, *, stopped: bool) -> None:
    with trio.fail_after(DEADLINE):
        while (_state(child) == "T") != stopped:
            await trio.sleep(0.005)


async def test_a_process_stands_still_from_its_deadline_until_that_is_renewed(
    launcher: Launcher, place: Path
) -> None:
    bound = await launcher.start(
        shell(place, "sleep 1000", bound=True, deadline=clock.boot() + 0.1)
    )
    free = await launcher.start(shell(place, "sleep 1000", id="free"))
    await _until_state(bound, stopped=True)
    assert await launcher.set_watchdog(["machine", "free", "none"], clock.boot() + 1000) == {
        "machine"
    }
    assert _state(bound) != "T"
    # Another launcher in its place knows as much.
    await launcher.set_watchdog(["machine"], clock.boot() + 0.2)
    await launcher.upgrade()
    await _until_state(bound, stopped=True)
    await launcher.upgrade()
    assert await launcher.set_watchdog(["machine"], None) == {"machine"}
    assert _state(bound) != "T"
    assert _state(free) != "T"


async def test_what_has_a_watchdog_dies_with_it(launcher: Launcher, place: Path) -> None:
    bound = await launcher.start(shell(place, "sleep 1000", bound=True))
    free = await launcher.start(shell(place, "sleep 1000", id="free"))
    os.kill(await launcher_pid(launcher), signal.SIGKILL)
    with trio.fail_after(DEADLINE):
        await local_processes.wait_for_exit(bound.pid, bound.started)
    assert local_processes.is_running(free.pid, free.started)
