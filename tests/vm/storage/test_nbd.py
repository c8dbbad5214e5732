"""What a qemu-nbd that never serves is reported as."""

import pytest
import trio
import trio.testing

from novacron.vm.errors import VmUnavailableError
from novacron.vm.storage import nbd, qemu_img
from tests.clocks import advance

WITHOUT_SOCKET = f'shift 3; exec {qemu_img.LAUNCHER} sandbox landlock=optional "$@"'


async def serve_through(script, tmp_path, monkeypatch):
    """Open a disk with the shell *script* for a launcher, or with none."""
    launcher = tmp_path / "launcher"
    if script:
        launcher.write_text(f"#!/bin/sh\n{script}\n")
        launcher.chmod(0o755)
    monkeypatch.setattr(qemu_img, "LAUNCHER", launcher)
    async with nbd.serve_file(str(tmp_path / "disk"), [], "read", qemu_img.Sandbox([], [])):
        pass


@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("", "cannot confine qemu-nbd: .*launcher: No such file"),
        (WITHOUT_SOCKET, "cannot confine qemu-nbd: .*launcher needs to be rebuilt"),
        ("echo seccomp: refused >&2; exit 125", "cannot confine qemu-nbd: seccomp: refused"),
        ("exit 3", "qemu-nbd exited with status 3"),
    ],
    ids=["missing", "earlier", "refused", "silent"],
)
async def test_a_broken_sandbox_is_explained(script, why, tmp_path, monkeypatch):
    with pytest.raises(VmUnavailableError, match=why):
        await serve_through(script, tmp_path, monkeypatch)


def test_opening_a_disk_may_take_longer_than_a_request(tmp_path, monkeypatch):
    clock, is_greeted = trio.testing.MockClock(), nbd._is_greeted
    outlasted = trio.Event()

    async def is_greeted_late(server):
        await advance(clock, nbd.REQUEST_TIMEOUT_SECONDS + 1)
        outlasted.set()
        await advance(clock, nbd.OPEN_TIMEOUT_SECONDS)
        return await is_greeted(server)

    monkeypatch.setattr(nbd, "_is_greeted", is_greeted_late)
    with pytest.raises(VmUnavailableError, match="did not open the disk in 150 s"):
        trio.run(serve_through, "exec sleep 600", tmp_path, monkeypatch, clock=clock)
    assert outlasted.is_set()
