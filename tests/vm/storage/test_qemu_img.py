"""Calls of qemu-img, and what people are told when one fails."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import psutil
import pytest
import trio
from trio.testing import MockClock

from novacron.units import GIB, MIB
from novacron.vm.errors import (
    VmCapacityError,
    VmConflictError,
    VmError,
    VmInvalidError,
    VmUnavailableError,
    VmUnresponsiveError,
)
from novacron.vm.storage import qcow2, qemu_img
from tests.vm.disk_files import qcow2_disk
from tests.vm.lockstep import advance_after_work, hide_ticks


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Stands where qemu-img would be found; the test writes it."""
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return tmp_path / "qemu-img"


def _script(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


async def test_a_host_without_it_is_told_what_to_install(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(VmUnavailableError, match="apt install qemu-utils"):
        await qemu_img.run("info", "x", what="look", sandbox=None)


async def test_progress_is_told(tmp_path: Path) -> None:
    source = qcow2_disk(tmp_path / "a.qcow2", 64 * MIB)
    parts: list[float] = []
    await qemu_img.convert(
        source,
        tmp_path / "b.qcow2",
        format="qcow2",
        what="copy",
        progress=parts.append,
        sandbox=None,
    )
    assert parts[-1] == 1
    assert parts == sorted(parts)


async def test_tables_that_are_lost_at_the_close_fail_the_copy(tmp_path: Path) -> None:
    source, target = qcow2_disk(tmp_path / "a.qcow2"), tmp_path / "b.qcow2"
    await qemu_img.create(target, qcow2.read_header(source).size_bytes, what="create")
    # The first update writes the new, empty table.
    file = {
        "driver": "blkdebug",
        "image": {"driver": "file", "filename": str(target)},
        "set-state": [{"event": "write_aio", "state": 1, "new_state": 2}],
        "inject-error": [{"event": "l2_update", "state": 2, "errno": errno.ENOSPC}],
    }
    name = "json:" + json.dumps({"file": file})
    with pytest.raises(VmCapacityError):
        await qemu_img.copy_into(str(source), "qcow2", name, "qcow2", None, "unsafe", sandbox=None)


async def test_one_that_hangs_ends_at_its_deadline(program: Path, no_leaks: None) -> None:
    _script(program, "exec sleep 60")
    with pytest.raises(VmUnresponsiveError, match=r"look: .*I/O .*0\.1 s"):
        await qemu_img.run("info", "x", what="look", sandbox=None, stall_seconds=0.1)


async def test_one_that_keeps_writing_outlasts_its_deadline(
    program: Path, mock_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hide_ticks(monkeypatch)
    written, enough = program.with_name("written"), program.with_name("enough")
    _script(program, f"until [ -e {enough} ]; do echo >>{written}; sleep 0.01; done; echo done")
    written.touch()

    async def let_it_write() -> None:
        while trio.current_time() < 10:
            await advance_after_work(mock_clock, 1, lambda: written.stat().st_size)
        enough.touch()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(let_it_write)
        output = await qemu_img.run("map", "x", what="look", sandbox=None, stall_seconds=4)
    assert output.split() == ["done"]


async def test_the_cpu_limit_blames_the_image_and_a_kill_does_not(
    program: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _script(program, "while :; do :; done")
    with pytest.raises(VmInvalidError):
        await qemu_img.run(
            "info", "x", what="look", sandbox=None, limits=qemu_img.ResourceLimits(2**30, 1)
        )
    _script(program, "kill -9 $$")
    monkeypatch.setattr(qemu_img.Sandbox, "wrap", lambda _, command: command)  # It refuses kill.
    with pytest.raises(VmUnavailableError):
        await qemu_img.find_corruption(Path("x"), what="check")


async def test_a_strangers_file_cannot_take_all_memory(program: Path) -> None:
    _script(program, "ulimit -v; ulimit -t; ulimit -c")
    while True:  # the bounds come right after the start, and a shell is quick
        said = await qemu_img.run(
            "info", "x", what="look", sandbox=None, limits=qemu_img.ResourceLimits(2**30, 7)
        )
        if "unlimited" not in said:
            break
        _script(program, "sleep 0.1; ulimit -v; ulimit -t; ulimit -c")
    assert said.split() == [str(2**20), "7", "0"]


async def test_the_limits_of_a_check_grow_with_the_space_that_the_file_takes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(qemu_img, "run", run := AsyncMock(return_value="{}"))
    (path := tmp_path / "sparse").touch()
    os.truncate(path, 1024 * GIB)
    await qemu_img.find_corruption(path, what="check")
    assert run.call_args.kwargs["limits"] == qemu_img.UNTRUSTED_LIMITS
    monkeypatch.setattr(
        qemu_img, "run_or_abandon", AsyncMock(return_value=Mock(st_blocks=2**46 // 512))
    )
    await qemu_img.find_corruption(path, what="check")
    limits = run.call_args.kwargs["limits"]
    assert limits.memory_bytes >= 8 * qemu_img.UNTRUSTED_LIMITS.memory_bytes
    assert limits.cpu_seconds >= 8 * qemu_img.UNTRUSTED_LIMITS.cpu_seconds


@pytest.fixture
def in_use(tmp_path: Path) -> Iterator[Path]:
    """A disk that another program has open as a running machine has."""
    path = qcow2_disk(tmp_path / "a.qcow2")
    with subprocess.Popen(
        ["qemu-io", "-f", "qcow2", str(path)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.read(len("qemu-io> "))
        yield path
        process.terminate()


async def test_a_disk_in_use_is_left_alone(in_use: Path) -> None:
    with pytest.raises(VmConflictError, match=r"running VM\. Stop"):
        await qemu_img.resize_disk_file(
            in_use, 16 * MIB, format="qcow2", what="resize", sandbox=qemu_img.Sandbox([], [in_use])
        )
    assert qcow2.read_header(in_use).size_bytes == 8 * MIB
    layer = in_use.with_name("b.qcow2")
    await qemu_img.create(layer, 8 * MIB, backing=in_use.name, format="qcow2", what="snapshot")


@pytest.mark.parametrize(
    ("code", "complaint", "error", "text"),
    [
        (1, "qemu-img: error while writing: No space left on device\n", VmCapacityError, "full"),
        (1, "qemu-img: Could not open 'x': Cannot allocate memory", VmInvalidError, "more memory"),
        (-24, "", VmInvalidError, "CPU time"),
        (-9, "", VmUnavailableError, "killed by SIGKILL"),
        (-15, "", VmUnavailableError, "killed by SIGTERM"),
        (-3, "", VmUnavailableError, "killed by SIGQUIT"),
        (-11, "", VmInvalidError, "crashed with signal 11"),
        (1, "first\nqemu-img: Could not open 'x': odd\n", VmError, "Could not open 'x': odd"),
        (3, "", VmError, "exited with 3"),
    ],
)
def test_a_failure_is_said_in_words(
    code: int, complaint: str, error: type[VmError], text: str
) -> None:
    found = qemu_img.error_from_exit("look", code, complaint)
    assert type(found) is error
    assert text in str(found)


async def test_it_ends_with_its_caller(program: Path, no_leaks: None) -> None:
    _script(program, "exec sleep 60")
    with trio.move_on_after(0.05) as scope:
        await qemu_img.run("info", "x", what="look", sandbox=None)
    assert scope.cancelled_caught


CALL = """
import trio
from novacron.vm.storage import qemu_img
trio.run(lambda: qemu_img.run("info", "x", what="look", sandbox=None))
"""


def _caller(*wrapper: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen([*wrapper, sys.executable, "-c", CALL])


@pytest.mark.parametrize("wrapper", ["", "unshare --map-root-user --time --boottime 86400"])
async def test_a_killed_nodes_calls_end_with_the_next_node_and_no_others(
    program: Path, wrapper: str
) -> None:
    os.mkfifo(f"{program}.fifo")
    _script(program, 'echo $$ >"$0.$PPID"; read x <"$0.fifo"')
    callers = [_caller(), _caller(*wrapper.split())]
    try:
        said = [program.with_name(f"qemu-img.{caller.pid}") for caller in callers]
        while not all(path.exists() and path.read_text().endswith("\n") for path in said):
            await trio.sleep(0.02)
        killed, other = (psutil.Process(int(path.read_text())) for path in said)
        callers[0].kill()
        callers[0].wait()
        assert killed.is_running()
        qemu_img.kill_orphans()
        while killed.is_running() and killed.status() != psutil.STATUS_ZOMBIE:
            await trio.sleep(0.02)
        assert not qemu_img._is_orphan(str(other.pid))
        assert other.is_running()
        other.kill()
    finally:
        for caller in callers:
            caller.kill()
            caller.wait()


async def test_the_call_of_a_node_in_a_container_is_no_orphan(program: Path) -> None:
    os.mkfifo(f"{program}.fifo")
    _script(program, 'touch "$0.began"; read x <"$0.fifo"')
    container = _caller("unshare", "--map-root-user", "--pid", "--mount-proc", "--kill-child")
    try:
        while not program.with_name("qemu-img.began").exists():
            assert container.poll() is None
            await trio.sleep(0.02)
        inside = psutil.Process(container.pid).children()[0].children()[0]
        assert inside.name() == "qemu-img"
        assert not qemu_img._is_orphan(str(inside.pid))
    finally:
        container.kill()
        container.wait()
