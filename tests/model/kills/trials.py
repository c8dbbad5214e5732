"""One node with a local LVM pool, which returns to a saved state before each kill.

Each run of the node is a fork of this process, which has everything imported, and dies by SIGKILL.
"""

from __future__ import annotations

import contextlib
import json
import os
import pickle
import shutil
import signal
import subprocess
import time
import traceback
from pathlib import Path

import trio

from novacron.errors import NovaCronError
from tests.model.kills import changes, moments
from tests.model.kills.changes import Change, State
from tests.model.kills.moments import Moment, NodeMoments
from tests.model.kills.recovery import recover
from tests.orchestration.qemu_host import Host, ended
from tests.orchestration.storage.lvm.nodes import add_pool, reserve_all_free_space
from tests.vm.storage.lvm.lun_reader import LunReader
from tests.vm.storage.lvm.service.hosts import San
from tests.waiting import DEADLINE, wait_until


def _copy(*paths: Path) -> None:
    subprocess.run(["cp", "--archive", "--sparse=always", *paths], check=True)


class Trials:
    def __init__(self, root: Path, san: San, library: Path) -> None:
        """*library* is dying_lvm.c, compiled."""
        self._root, self._san, self._library = root, san, library
        self._service = san.add_host(f"{moments.__name__}:install")
        self._host = Host(root / "node")
        self._host.root.mkdir()
        self._host.vm["lvm_service"] = str(self._service.socket)
        self._letters = root / "moments"

    def populate(self) -> None:
        async def add_and_fill(parts) -> State:
            await add_pool(parts, self._service)
            self._san.grow(2 * changes.LUN_BYTES)
            await changes.populate(parts, self._root / "image")
            return (await recover(parts, self._san))[0]

        state = trio.run(self._with_node, add_and_fill)
        assert state == changes.populated() | {"pool": state["pool"]}, state
        self._save("populated")

    def prepare(self, change: Change) -> tuple[State, list[Moment]]:
        """Run the change without a kill. Return the state before it, and its moments."""
        self._load("populated")
        if change.prepare:
            self._fork(lambda parts: self._finish(parts, change.prepare))
        self._save("prepared")
        before, _ = self._fork(lambda parts: recover(parts, self._san))
        found, _ = self._attempt(change, None)
        letters = self._letters.read_text() if self._letters.exists() else ""
        after, findings = self._fork(lambda parts: recover(parts, self._san))
        assert (after, findings) == (change.result(before), []), (after, findings)
        return before, found + (moments.lvm_moments(letters) if letters else [])

    def kill(self, change: Change, moment: Moment) -> tuple[State, list[str], bool] | None:
        """Return the state after the recovery, what was repaired, and whether the node had reported
        the change as done; None if nothing was killed."""
        survived = (outcome := self._attempt(change, moment)) is not None
        if moment.victim != "node":
            survived = self._letters.stat().st_size <= moment.number
        if survived:
            return None
        return *self._fork(lambda parts: recover(parts, self._san)), bool(outcome and outcome[1])

    def close(self) -> None:
        self._host.end()

    def _attempt(self, change: Change, moment: Moment | None) -> tuple[list[Moment], bool] | None:
        victim, number, _ = moment or Moment("", -1)
        environment = {"LD_PRELOAD": str(self._library), "MOMENTS": str(self._letters)}
        environment["DIE_AT"] = str(-1 if victim == "node" else number)
        environment["DIE_PARENT"] = "yes" * (victim == "service")
        armed = self._service.directory / moments.LVM_ENVIRONMENT

        async def run(parts) -> tuple[list[Moment], bool]:
            if change.is_live:
                await changes.start(parts)
            if change.is_full:
                await reserve_all_free_space(parts)
            own = NodeMoments([self._host.root, self._san.extents], moment and number)
            if victim in ("", "node"):
                own.arm()
            armed.write_text(json.dumps(environment))
            is_done = False
            # The change may fail if another process dies.
            with contextlib.suppress(*[NovaCronError] * (victim in ("service", "lvm"))):
                if task := await change.run(parts):
                    await (parts.tasks.wait_ended(task.id) if moment else ended(parts, task))
                is_done = not task or (await parts.tasks.wait_ended(task.id)).state == "done"
            await changes.idle(parts)
            return own.found, is_done

        self._load("prepared")
        self._letters.unlink(missing_ok=True)
        try:
            return self._fork(run, may_die=victim == "node")
        finally:
            armed.unlink(missing_ok=True)

    async def _finish(self, parts, step) -> None:
        await ended(parts, await step(parts))
        await changes.idle(parts)

    async def _with_node(self, work):
        async with self._host.running() as parts:
            return await work(parts)

    def _fork(self, work, may_die: bool = False):
        """Return what *work* does, in a run of the node that also ends without any clean-up."""
        result = self._root / "result"
        result.unlink(missing_ok=True)

        def report(failure: str, value: object = None) -> None:
            result.write_bytes(pickle.dumps((failure, value)))
            os._exit(0)

        async def work_and_exit(parts) -> None:
            try:
                report("", await work(parts))
            except Exception:
                report(traceback.format_exc(limit=-4))

        if not (pid := os.fork()):
            try:
                trio.run(self._with_node, work_and_exit)
            finally:
                report(traceback.format_exc())
        status = self._wait_for_node(pid)
        if may_die and status == -signal.SIGKILL:
            return None
        failure, value = pickle.loads(result.read_bytes())
        assert not failure, failure
        return value

    def _wait_for_node(self, pid: int) -> int:
        """Meanwhile, restart the service as systemd would."""
        give_up, ended_pid = time.monotonic() + 4 * DEADLINE, 0
        try:
            while not ended_pid:
                assert time.monotonic() < give_up, "the node hangs"
                time.sleep(0.01)
                ended_pid, status = os.waitpid(pid, os.WNOHANG)
                if self._service.process.poll() is not None:
                    self._service.start()
        finally:
            if not ended_pid:
                os.kill(pid, signal.SIGKILL)
        return os.waitstatus_to_exitcode(status)

    def _quiesce(self) -> None:
        self._host.end()
        client, uuid = self._service.client(), LunReader(self._san).metadata.uuid
        wait_until(lambda: not any(trio.run(client.activity, uuid)), "the service to be idle")
        wait_until(lambda: not trio.run(client.unmap, uuid), "all volumes to be closed")

    def _save(self, name: str) -> None:
        self._quiesce()
        shutil.rmtree(saved := self._root / name, ignore_errors=True)
        saved.mkdir()
        _copy(self._host.root, self._san.extents, self._san.file, saved)

    def _load(self, name: str) -> None:
        self._quiesce()
        saved = self._root / name
        shutil.rmtree(self._service.directory / "wiped", ignore_errors=True)
        for directory in (self._host.root, self._san.extents):
            shutil.rmtree(directory)
            _copy(saved / directory.name, directory)
        # In place, because the loop device has it open.
        subprocess.run(["cp", "--sparse=always", saved / "lun", self._san.file], check=True)
